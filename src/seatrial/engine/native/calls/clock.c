/* Each node's clock, timeouts, and the calls that tell the time or sleep. */
#include "calls/calls.h"

#include <sys/timex.h>

#define TIMER_SLACK_NS (50 * MICROSECOND)
#define NANOSLEEP_NS_MIN MILLISECOND
#define NAP_NS (100 * MICROSECOND) /* A shorter sleep does not measure time: it lets other threads run. */
#define LATE_NAP_NS_MAX (10 * MILLISECOND)
#define SECONDS_MAX (1ul << 33) /* A later time never comes. */
#define PER_THREAD_CLOCK 4

static Clock clocks[NODES];
static u64 reads[NODES];

u64 time_of(int node, long id) {
    return clock_value(&clocks[node], NOW, id);
}

/* Convert a duration on the node's clock to virtual time, rounding up. */
u64 virtual_duration(int node, u64 duration) {
    u64 rate = MILLION + clocks[node].drift_ppm;
    unsigned __int128 scaled = ((unsigned __int128)duration * MILLION + rate - 1) / rate;
    return duration == NEVER || scaled > SECONDS_MAX * SECOND ? NEVER : (u64)scaled;
}

/* Return the virtual time at which the node's clock `id` shows `time`. */
u64 virtual_deadline(int node, long id, u64 time) {
    u64 now = time_of(node, id);
    if (time <= now) return NOW;
    u64 duration = time == NEVER ? NEVER : virtual_duration(node, time - now);
    return duration == NEVER ? NEVER : NOW + duration;
}

u64 time_left(u64 deadline) {
    return deadline == NEVER || deadline < NOW ? 0 : deadline - NOW;
}

/* Read a timespec (`unit` 1) or a timeval (`unit` MICROSECOND). A null pointer means NEVER. */
long peek_time(const Thread *t, u64 address, u64 unit, u64 *time) {
    int64_t parts[2];
    *time = NEVER;
    if (!address) return 0;
    if (!peek(t, address, parts, sizeof parts)) return -EFAULT;
    if (parts[0] < 0 || parts[1] < 0 || (unit == 1 && (u64)parts[1] >= SECOND)) return -EINVAL;
    if ((u64)parts[0] < SECONDS_MAX) *time = parts[0] * SECOND + parts[1] * unit;
    return 0;
}

long give_time(const Thread *t, u64 address, u64 time, u64 unit) {
    u64 parts[] = {time / SECOND, time % SECOND / unit};
    return give(t, address, parts, sizeof parts);
}

/* Start the call's timeout at its first attempt, and return whether it has passed. */
bool timed_out(Thread *t, u64 timeout) {
    if (!t->call.retrying) {
        u64 duration = virtual_duration(t->process->node, timeout);
        u64 slack = duration ? TIMER_SLACK_NS : 0;
        t->call.deadline = duration == NEVER ? NEVER : NOW + duration + slack;
    }
    return t->call.deadline <= NOW;
}

void show_clock(int node) {
    shared->clock = clocks[node];
}

void count_clock_reads(int node) {
    reads[node] += shared->reads;
    shared->reads = 0;
}

u64 clock_reads(int node) {
    return reads[node];
}

/* The monotonic clock continues from its current value. Threads that wait for an absolute time look again. */
void skew_clock(int node, int64_t offset, int64_t drift_ppm) {
    u64 base = time_of(node, CLOCK_MONOTONIC) - UPTIME;
    int64_t gained = base - NOW; /* Earlier drift no longer shows on the wall clock, as after a correction by NTP. */
    int64_t wall_offset = MAX(offset, -(int64_t)EPOCH) - gained;
    clocks[node] = (Clock){.since = NOW, .base = base, .drift_ppm = drift_ppm, .wall_offset = wall_offset};
    EACH_THREAD(t) {
        if (t->process->node == node) t->blocked = false;
    }
}

static u64 read_clock(const Thread *t, long id) {
    reads[t->process->node]++;
    return time_of(t->process->node, id);
}

/* CPU time is the virtual time that calls and clock reads have taken. A negative ID names a process or a thread. */
static long tell_cpu_time(const Thread *t, int id) {
    pid_t tid = id < 0 ? ~(id >> 3) : 0;
    bool of_thread = id < 0 ? id & PER_THREAD_CLOCK : id == CLOCK_THREAD_CPUTIME_ID;
    const Thread *owner = tid ? find_thread(tid) : t;
    if (!owner) return -EINVAL;
    return give_time(t, t->call.args[1], of_thread ? owner->cpu_time : owner->process->cpu_time, 1);
}

long call_clock_gettime(Thread *t) {
    int id = t->call.args[0];
    if (!is_known_clock(id)) return -EINVAL;
    if (is_cpu_clock(id)) return tell_cpu_time(t, id);
    u64 time = read_clock(t, id);
    return give_time(t, t->call.args[1], time, 1);
}

long call_clock_getres(Thread *t) {
    if (!is_known_clock((int)t->call.args[0])) return -EINVAL;
    return give_time(t, t->call.args[1], 1, 1);
}

long call_gettimeofday(Thread *t) {
    give(t, t->call.args[1], &(u64){0}, sizeof(u64));
    return give_time(t, t->call.args[0], read_clock(t, CLOCK_REALTIME), MICROSECOND);
}

long call_time(Thread *t) {
    u64 seconds = read_clock(t, CLOCK_REALTIME) / SECOND;
    TRY(give(t, t->call.args[0], &seconds, sizeof seconds));
    return (long)seconds;
}

/* adjtimex and clock_adjtime. The clock claims to be synchronized, even if it is skewed. */
long call_adjtimex(Thread *t) {
    u64 address = t->call.args[t->call.number == SYS_clock_adjtime], now = read_clock(t, CLOCK_REALTIME);
    struct timex state;
    if (!peek(t, address, &state, sizeof state)) return -EFAULT;
    if (state.modes && state.modes != ADJ_OFFSET_SS_READ) return -EPERM;
    memset(&state, 0, sizeof state);
    state.time = (struct timeval){now / SECOND, now % SECOND / MICROSECOND};
    state.tolerance = 500 << 16; /* As in Linux. */
    TRY(give(t, address, &state, sizeof state));
    return TIME_OK;
}

/* A thread that only naps is watching others, and wakes ever later. Go's monitor thread, which sleeps for 20 us, would
 * otherwise cause most of an idle node's calls. */
static u64 shortest_sleep(Thread *t, u64 duration) {
    if (duration >= NAP_NS) return NANOSLEEP_NS_MIN;
    t->naps++;
    return MIN(t->naps * NANOSLEEP_NS_MIN, LATE_NAP_NS_MAX);
}

long call_nanosleep(Thread *t) {
    u64 duration;
    if (t->call.retrying) return t->call.deadline <= NOW ? 0 : BLOCK;
    TRY(peek_time(t, t->call.args[0], 1, &duration));
    t->call.remainder_address = t->call.args[1];
    u64 shortest = shortest_sleep(t, duration);
    return timed_out(t, MAX(duration, shortest)) ? 0 : BLOCK;
}

long call_clock_nanosleep(Thread *t) {
    u64 time, *args = t->call.args;
    if (!is_known_clock((int)args[0])) return -EINVAL;
    if (is_cpu_clock((int)args[0])) return refuse(t, "a CPU clock", -EOPNOTSUPP);
    TRY(peek_time(t, args[2], 1, &time));
    if (args[1] & TIMER_ABSTIME) {
        t->call.deadline = virtual_deadline(t->process->node, (int)args[0], time);
        return t->call.deadline <= NOW ? 0 : BLOCK;
    }
    t->call.remainder_address = args[3];
    return timed_out(t, time) ? 0 : BLOCK;
}
