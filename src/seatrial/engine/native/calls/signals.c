/* Signals. The kernel keeps masks, handlers and pending signals, and delivers a signal when its thread is resumed.
 *
 * The engine interrupts blocked calls. It also stops and continues processes, so SIGSTOP never reaches the kernel.
 */
#include "calls/calls.h"

#define ERESTARTSYS 512 /* The kernel turns this result into EINTR, or restarts the call for SA_RESTART. */
#define IGNORED_BY_DEFAULT (SIGNAL_BIT(SIGCHLD) | SIGNAL_BIT(SIGURG) | SIGNAL_BIT(SIGWINCH) | SIGNAL_BIT(SIGCONT))

typedef struct {
    u64 own, common, blocked, ignored, caught;
    pid_t parent;
} SignalState;

static SignalState signal_state(pid_t tid) {
    char text[1 << 14];
    SignalState state;
    MUST(read_proc(tid, "status", text, sizeof text));
    const char *fields = strstr(text, "\nSigPnd:"), *parent = strstr(text, "\nPPid:");
    MUST(fields && parent);
    int count = sscanf(fields, " SigPnd: %lx ShdPnd: %lx SigBlk: %lx SigIgn: %lx SigCgt: %lx", &state.own,
                       &state.common, &state.blocked, &state.ignored, &state.caught);
    MUST(count == 5);
    state.parent = atoi(parent + strlen("\nPPid:"));
    return state;
}

pid_t parent_of(const Process *process) {
    return signal_state(process->pid).parent;
}

/* Return the thread's pending signals. With `deliverable`, omit those that are blocked or ignored. */
u64 pending_signals(const Thread *t, bool deliverable) {
    SignalState state = signal_state(t->tid);
    if (!deliverable) return state.own | state.common;
    if (t->call.mask_address) peek(t, t->call.mask_address, &state.blocked, sizeof state.blocked);
    u64 ignored = state.ignored | (IGNORED_BY_DEFAULT & ~state.caught);
    return (state.own | state.common) & ~state.blocked & ~ignored;
}

/* Make one thread, or all threads of the process if `tid` is 0, look for a new signal. */
void notify(Process *process, pid_t tid) {
    EACH_THREAD(t) {
        if (t->process != process || t->dead || t->retired || (tid && t->tid != tid)) continue;
        t->signalled = true;
        t->blocked = false;
        if (!tid && t->tid == process->pid && !t->vfork_child) process->leader_first = true;
    }
    update_signalfds(process);
}

void hide_cpu_times(siginfo_t *info) {
    if (info->si_signo == SIGCHLD && info->si_code > 0) info->si_utime = info->si_stime = 0;
}

/* Return the result of a blocked call if a signal interrupts it, or else BLOCK. */
long interrupt_call(Thread *t) {
    Call *call = &t->call;
    if (t->dead || call->on_signal == WAITS || !(t->signalled || (call->mask_address && !call->retrying))) return BLOCK;
    t->signalled = false;
    if (!pending_signals(t, true)) return BLOCK;
    if (call->mask_address) return native_as(t, SYS_rt_sigsuspend, call->mask_address, sizeof(u64), 0, 0);
    if (call->number == SYS_sendmmsg || call->number == SYS_recvmmsg) TRY(count_messages(t));
    if (call->transferred) return call->transferred;
    give_time(t, call->remainder_address, time_left(call->deadline), 1);
    if (call->on_signal == INTERRUPTS) return -EINTR;
    /* The kernel restarts only a call that it has executed. On arm64, it then restores the first argument itself. */
    native_as(t, SYS_getpid, call->args[0], 0, 0, 0);
    return -ERESTARTSYS;
}

/* Apply what a signal does to the scheduling of its target, after the kernel has accepted it. */
static void after_signal(Process *process, pid_t tid, int number) {
    Thread *leader = find_thread(process->pid);
    if (!leader) return;
    if (number == SIGKILL) next_stop(leader, false);
    else notify(process, tid);
}

static void apply_job_control(Process *process, int number) {
    if (number != (process->paused ? SIGCONT : SIGSTOP)) return;
    process->paused = number == SIGSTOP;
    process->job_signal = number;
    pid_t parent = parent_of(process);
    EACH_THREAD(t) {
        bool waits = t->call.number == SYS_wait4 || t->call.number == SYS_waitid;
        if (waits && t->process->pid == parent) t->blocked = false;
    }
}

/* SIGCONT matters to the kernel only if the program handles it or waits for it. */
static bool needs_kernel(const Process *process, int number) {
    if (number != SIGCONT) return number != SIGSTOP;
    SignalState state = signal_state(process->pid);
    return (state.caught | state.blocked) & SIGNAL_BIT(SIGCONT);
}

/* Send a signal in the engine's name. */
void send_signal(Process *process, pid_t tid, siginfo_t *info) {
    apply_job_control(process, info->si_signo);
    if (!needs_kernel(process, info->si_signo)) return;
    if (tid) syscall(SYS_rt_tgsigqueueinfo, process->pid, tid, info->si_signo, info);
    else syscall(SYS_pidfd_send_signal, process->pidfd, info->si_signo, info, 0);
    after_signal(process, tid, info->si_signo);
}

static bool stops_by_default(pid_t target, int number) {
    if (number != SIGTSTP && number != SIGTTIN && number != SIGTTOU) return false;
    SignalState state = signal_state(target);
    return !((state.caught | state.ignored | state.blocked) & SIGNAL_BIT(number));
}

/* Let the kernel execute a call that signals the process of the thread `target`. */
static long signal_one(Thread *t, pid_t target, bool whole_process, int number) {
    if (target == getpid()) return -EPERM;
    Thread *receiver = find_thread(target);
    if (!receiver || !number) return native(t); /* The target is a zombie, or does not exist. */
    if (stops_by_default(target, number)) refuse(t, "a terminal's stop signal", 0);
    apply_job_control(receiver->process, number);
    if (!needs_kernel(receiver->process, number)) return 0;
    long result = native(t);
    if (!result) after_signal(receiver->process, whole_process ? 0 : target, number);
    return result;
}

/* The members are signalled one by one, so that they die in a fixed order. A `group` of 1 means all processes. */
static long signal_group(Thread *t, pid_t group, int number) {
    long result = -ESRCH;
    EACH_THREAD(member) {
        Process *process = member->process;
        if (member->dead || member->tid != process->pid) continue;
        if (group == 1 ? process == t->process : getpgid(process->pid) != group) continue;
        siginfo_t info = {.si_signo = number, .si_code = SI_QUEUE};
        info.si_pid = t->process->pid;
        info.si_uid = getuid();
        if (number) send_signal(process, 0, &info);
        result = 0;
    }
    return result;
}

/* kill and rt_sigqueueinfo */
long call_kill(Thread *t) {
    pid_t pid = t->call.args[0];
    int number = t->call.args[1];
    if (number < 0 || number >= NSIG) return -EINVAL;
    if (pid > 0) return signal_one(t, pid, true, number);
    if (t->call.number != SYS_kill || pid == INT32_MIN) return -ESRCH;
    return signal_group(t, pid ? -pid : getpgid(t->tid), number);
}

/* tkill, tgkill and rt_tgsigqueueinfo */
long call_tgkill(Thread *t) {
    const u64 *args = t->call.args + (t->call.number != SYS_tkill);
    return signal_one(t, args[0], false, args[1]);
}

long call_pidfd_send_signal(Thread *t) {
    char name[32], text[512];
    snprintf(name, sizeof name, "fdinfo/%d", (int)t->call.args[0]);
    if (!read_proc(t->tid, name, text, sizeof text)) return -EBADF;
    const char *field = strstr(text, "Pid:");
    if (!field || t->call.args[3]) unsupported(t, "flags, or a descriptor of a directory");
    return signal_one(t, atoi(field + strlen("Pid:")), true, t->call.args[1]);
}

/* pause and rt_sigsuspend */
long call_pause(Thread *t) {
    if (t->call.number == SYS_rt_sigsuspend) t->call.mask_address = t->call.args[0];
    return BLOCK;
}

long call_sigtimedwait(Thread *t) {
    u64 *args = t->call.args, wanted, timeout;
    if (!peek(t, args[0], &wanted, sizeof wanted)) return -EFAULT;
    TRY(peek_time(t, args[2], 1, &timeout));
    if (!(pending_signals(t, false) & wanted)) return timed_out(t, timeout) ? -EAGAIN : BLOCK;
    siginfo_t info;
    long result = native(t);
    if (result == SIGCHLD && args[1] && peek(t, args[1], &info, sizeof info)) {
        hide_cpu_times(&info);
        poke(t, args[1], &info, sizeof info);
    }
    return result;
}
