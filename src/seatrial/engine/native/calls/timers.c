/* Alarms, POSIX timers and timerfds in virtual time. Timers on CPU clocks, which profilers use, never fire. */
#include "calls/calls.h"
#include "files/files.h"

#include <sys/time.h>
#include <sys/timerfd.h>

#define ALARM_ID (-1)

struct Timer {
    Timer *next;
    Process *process; /* NULL for a timerfd. */
    int id, node, clock, signal;
    pid_t tid;
    union sigval value;
    Bell bell;
    u64 due, interval, expirations, overrun;
};

u64 next_timer = NEVER;
static Timer *timers;

static Timer *add_timer(Timer settings) {
    Timer *timer = allocate(sizeof *timer);
    *timer = settings;
    timer->due = NEVER;
    timer->next = timers;
    timers = timer;
    return timer;
}

static void remove_timer(Timer *timer) {
    Timer **link = &timers;
    while (*link != timer) link = &(*link)->next;
    *link = timer->next;
    if (!timer->process) close(timer->bell.fd);
    free(timer);
}

void drop_timers(const Process *process, bool keep_alarm) {
    for (Timer *timer = timers, *next; timer; timer = next) {
        next = timer->next;
        if (timer->process == process && !(keep_alarm && timer->id == ALARM_ID)) remove_timer(timer);
    }
}

/* A timer has one signal under way at most. Further expirations count as overruns. */
static bool is_still_pending(const Timer *timer) {
    if (!timer->expirations) return false;
    for (const Timer *other = timers; other; other = other->next) /* The pending signal could be another timer's. */
        if (other != timer && other->process == timer->process && other->signal == timer->signal) return false;
    const Thread *receiver = find_thread(timer->tid ? timer->tid : timer->process->pid);
    return receiver && pending_signals(receiver, false) & SIGNAL_BIT(timer->signal);
}

static void fire(Timer *timer) {
    u64 count = timer->interval ? 1 + (NOW - timer->due) / timer->interval : 1;
    bool overruns = timer->signal && is_still_pending(timer);
    timer->overrun = overruns ? timer->overrun + count : count - 1;
    timer->expirations += count;
    timer->due = timer->interval ? timer->due + count * timer->interval : NEVER;
    if (!timer->process) {
        ring(&timer->bell);
    } else if (timer->signal && !overruns) {
        siginfo_t info = {.si_signo = timer->signal, .si_code = SI_TIMER};
        info.si_timerid = timer->id;
        info.si_value = timer->value;
        send_signal(timer->process, timer->tid, &info);
    }
}

void fire_timers(void) {
    next_timer = NEVER;
    for (Timer *timer = timers, *next; timer; timer = next) {
        next = timer->next;
        if (!timer->process && is_abandoned(&timer->bell)) {
            remove_timer(timer);
            continue;
        }
        if (timer->due <= NOW) fire(timer);
        next_timer = MIN(next_timer, timer->due);
    }
}

static void arm(Timer *timer, u64 value, u64 interval, bool absolute) {
    u64 origin = absolute ? 0 : time_of(timer->node, timer->clock);
    if (!value || value == NEVER || is_cpu_clock(timer->clock)) timer->due = NEVER;
    else timer->due = virtual_deadline(timer->node, timer->clock, origin + value);
    if (!value && timer->process) interval = 0;
    interval = virtual_duration(timer->node, interval);
    timer->interval = interval == NEVER ? 0 : interval;
    timer->expirations = 0;
    next_timer = MIN(next_timer, timer->due);
}

/* An itimerspec or an itimerval holds the interval, and then the value. */
static long give_setting(const Thread *t, const Timer *timer, u64 address, u64 unit) {
    if (!address) return 0;
    TRY(give_time(t, address, timer->interval, unit));
    return give_time(t, address + 16, time_left(timer->due), unit);
}

static long change_setting(Thread *t, Timer *timer, u64 new_address, u64 old_address, u64 unit, bool absolute) {
    u64 interval = 0, value = 0;
    if (new_address) {
        TRY(peek_time(t, new_address, unit, &interval));
        TRY(peek_time(t, new_address + 16, unit, &value));
    }
    TRY(give_setting(t, timer, old_address, unit));
    if (value && is_cpu_clock(timer->clock)) lack(t, "a CPU clock", 0);
    arm(timer, value, interval, absolute);
    return 0;
}

static Timer *find_timer(const Process *process, int id) {
    for (Timer *timer = timers; timer; timer = timer->next)
        if (timer->process == process && timer->id == id) return timer;
    return NULL;
}

/* `which` is ITIMER_REAL or one of the two profiling timers. */
static Timer *interval_timer(Process *process, int which) {
    int id = ALARM_ID - which, clock = which == ITIMER_REAL ? CLOCK_MONOTONIC : CLOCK_PROCESS_CPUTIME_ID;
    Timer *timer = find_timer(process, id);
    if (timer) return timer;
    return add_timer((Timer){.process = process, .id = id, .node = process->node, .clock = clock, .signal = SIGALRM});
}

long call_alarm(Thread *t) {
    Timer *timer = interval_timer(t->process, ITIMER_REAL);
    u64 left = time_left(timer->due);
    arm(timer, (unsigned)t->call.args[0] * SECOND, 0, false);
    return left ? MAX((left + SECOND / 2) / SECOND, 1) : 0;
}

long call_setitimer(Thread *t) {
    u64 *args = t->call.args;
    if ((unsigned)args[0] > ITIMER_PROF) return -EINVAL;
    return change_setting(t, interval_timer(t->process, args[0]), args[1], args[2], MICROSECOND, false);
}

long call_getitimer(Thread *t) {
    u64 *args = t->call.args;
    if ((unsigned)args[0] > ITIMER_PROF) return -EINVAL;
    return give_setting(t, interval_timer(t->process, args[0]), args[1], MICROSECOND);
}

long call_timer_create(Thread *t) {
    u64 *args = t->call.args;
    Timer timer = {.process = t->process, .node = t->process->node, .clock = args[0]};
    if (!is_known_clock(timer.clock)) return -EINVAL;
    while (find_timer(t->process, timer.id)) timer.id++;
    struct {
        union sigval value;
        int signal, notify, tid;
    } event = {{.sival_int = timer.id}, SIGALRM, SIGEV_SIGNAL, 0};
    if ((args[1] && !peek(t, args[1], &event, sizeof event)) || !poke(t, args[2], &timer.id, sizeof timer.id))
        return -EFAULT;
    if (event.notify != SIGEV_NONE && (event.signal < 1 || event.signal >= NSIG)) return -EINVAL;
    timer.value = event.value;
    timer.signal = event.notify == SIGEV_NONE ? 0 : event.signal;
    timer.tid = event.notify == SIGEV_THREAD_ID ? event.tid : 0;
    add_timer(timer);
    return 0;
}

static Timer *posix_timer(const Thread *t) {
    int id = t->call.args[0];
    return id < 0 ? NULL : find_timer(t->process, id);
}

long call_timer_settime(Thread *t) {
    u64 *args = t->call.args;
    Timer *timer = posix_timer(t);
    return timer ? change_setting(t, timer, args[2], args[3], 1, args[1] & TIMER_ABSTIME) : -EINVAL;
}

long call_timer_gettime(Thread *t) {
    Timer *timer = posix_timer(t);
    return timer ? give_setting(t, timer, t->call.args[1], 1) : -EINVAL;
}

long call_timer_getoverrun(Thread *t) {
    const Timer *timer = posix_timer(t);
    return timer ? (long)MIN(timer->overrun, INT32_MAX) : -EINVAL;
}

long call_timer_delete(Thread *t) {
    Timer *timer = posix_timer(t);
    if (!timer) return -EINVAL;
    remove_timer(timer);
    return 0;
}

Timer *find_timerfd(ino_t inode) {
    for (Timer *timer = timers; timer; timer = timer->next)
        if (!timer->process && timer->bell.inode == inode) return timer;
    return NULL;
}

long call_timerfd_create(Thread *t) {
    Timer timer = {.node = t->process->node, .clock = t->call.args[0]};
    if (!is_known_clock(timer.clock) || is_cpu_clock(timer.clock)) return -EINVAL;
    long result = open_bell(t, t->call.args[1], &timer.bell);
    if (result >= 0) add_timer(timer);
    return result;
}

static Timer *timerfd_of(const Thread *t) {
    struct stat status;
    return stat_descriptor(t, t->call.args[0], &status) && S_ISSOCK(status.st_mode) ? find_timerfd(status.st_ino)
                                                                                    : NULL;
}

long call_timerfd_settime(Thread *t) {
    u64 *args = t->call.args;
    Timer *timer = timerfd_of(t);
    if (!timer) return -EINVAL;
    if ((int)args[1] & ~(TFD_TIMER_ABSTIME | TFD_TIMER_CANCEL_ON_SET)) return -EINVAL;
    if (args[1] & TFD_TIMER_CANCEL_ON_SET) refuse(t, "TFD_TIMER_CANCEL_ON_SET", 0);
    TRY(change_setting(t, timer, args[2], args[3], 1, args[1] & TIMER_ABSTIME));
    if (timer->bell.ringing) {
        int fd = borrow(t, args[0]);
        silence(&timer->bell, fd);
        close(fd);
    }
    return 0;
}

long call_timerfd_gettime(Thread *t) {
    Timer *timer = timerfd_of(t);
    return timer ? give_setting(t, timer, t->call.args[1], 1) : -EINVAL;
}

long read_timerfd(Timer *timer, int fd, void *data, size_t size) {
    if (size < sizeof timer->expirations) return -EINVAL;
    if (!timer->expirations) return -EAGAIN;
    memcpy(data, &timer->expirations, sizeof timer->expirations);
    timer->expirations = 0;
    silence(&timer->bell, fd);
    return sizeof timer->expirations;
}
