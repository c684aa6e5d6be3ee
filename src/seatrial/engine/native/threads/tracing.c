/* The ptrace mechanics: running a thread up to its next call, and letting the kernel execute a call.
 *
 * A request fails only if its thread has just been killed. The next wait reports that, so results are not checked here.
 */
#include "threads/threads.h"
#include "calls/calls.h"
#include "files/files.h"
#include "guest/control.h"
#include "holds/holds.h"
#include "inspection/debugger.h"
#include "inspection/inspection.h"
#include "sandbox/sandbox.h"

static pid_t early_child; /* A new thread whose first stop was reported before its parent's. */

static int event_of(int stop) {
    return stop < 0 ? 0 : stop >> 8;
}

/* A thread that calls exec takes over the ID of the main thread, which vanishes without a report. */
static void replace_leader(Thread *t) {
    Thread *leader = find_thread(t->process->pid);
    leader->tid = t->tid;
    leader->clear_tid = 0;
    note_exit(leader->tid, 0);
    t->tid = t->process->pid;
}

static bool is_ordinary(const Thread *t) {
    return !t->in_call || (t->call.executed && t->call.number != SYS_exit_group && t->call.number != SYS_execve);
}

/* A debugger starts shortly before a crash, but not before the program that crashed. */
void report_error(const Process *process, int code) {
    if (process->node) report("error_exit %d %d %lu %lu", process->node, code, process->exec_time, NOW);
}

static void report_error_exit(pid_t pid, int status) {
    const Thread *t = find_thread(pid);
    if (!t || pid != t->process->pid) return;
    int code = WIFEXITED(status) ? WEXITSTATUS(status) : -WTERMSIG(status);
    if (code && code != -SIGKILL) report_error(t->process, code);
}

/* Return the thread's next stop, or EXITED. With `may_be_overdue`, return OVERDUE if it runs for a whole tick. */
int next_stop(Thread *t, bool may_be_overdue) {
    if (t->tid == early_child) {
        early_child = 0;
        return SIGTRAP | PTRACE_EVENT_STOP << 8;
    }
    charge_stop();
    /* Waiting for any thread takes time in proportion to their number, but a death or exec may be reported only so. */
    pid_t awaited = is_ordinary(t) ? t->tid : -1;
    for (u64 ticks = 0; !t->dead;) {
        int status;
        pid_t tid = waitpid(awaited, &status, __WALL);
        if (tid < 0) {
            MUST(errno == EINTR || awaited > 0);
            awaited = -1;
            if (stop_requested) finish("interrupted", 0);
            ticks++;
            if (ticks > 1 && may_be_overdue) return OVERDUE;
            if (t->in_call) check_progress(t, ticks);
        } else if (!WIFSTOPPED(status)) {
            show_exit(tid, status);
            report_error_exit(tid, status);
            note_exit(tid, status);
        } else if (tid == t->tid) {
            return status >> 8;
        } else if (event_of(status >> 8) == PTRACE_EVENT_EXEC) {
            replace_leader(t);
            return status >> 8;
        } else {
            early_child = tid;
        }
    }
    return EXITED;
}

u64 swap_signal_mask(Thread *t, u64 mask) {
    u64 before = 0;
    ptrace(PTRACE_GETSIGMASK, t->tid, sizeof before, &before);
    ptrace(PTRACE_SETSIGMASK, t->tid, sizeof mask, &mask);
    return before;
}

/* Prepare a thread for single steps, and return its previous mask. If SIGTRAP were blocked, the kernel would reset its
 * handler at the first step. */
u64 allow_only_faults(Thread *t) {
    return swap_signal_mask(t, ~SIGNAL_BIT(SIGTRAP) & ~SIGNAL_BIT(SIGSEGV) & ~SIGNAL_BIT(SIGBUS) & ~SIGNAL_BIT(SIGFPE) &
                                   ~SIGNAL_BIT(SIGILL));
}

/* Bring the thread back to the stop before its call. It runs no code of its own, and no signal handler. */
void rewind_call(Thread *t) {
    Regs regs = t->regs;
    CALL_NUMBER(regs) = t->call.number;
    PC(regs) -= SYSCALL_BYTES;
    u64 mask = swap_signal_mask(t, ~0ul);
    replace_call(t->tid, &regs, NO_CALL);
    do ptrace(PTRACE_CONT, t->tid, 0, 0);
    while (event_of(next_stop(t, false)) != PTRACE_EVENT_SECCOMP && !t->dead);
    swap_signal_mask(t, mask);
    t->call.executed = false;
}

/* Return the signal to deliver when the thread continues from this stop. */
static int signal_to_deliver(Thread *t, int stop) {
    if (!stop || event_of(stop)) return 0;
    show_signal(t, stop);
    report_fatal_signal(t, stop);
    siginfo_t info;
    if (stop == SIGCHLD && !ptrace(PTRACE_GETSIGINFO, t->tid, 0, &info)) {
        hide_cpu_times(&info);
        ptrace(PTRACE_SETSIGINFO, t->tid, 0, &info);
    }
    return stop;
}

static void begin_call(Thread *t) {
    get_registers(t->tid, &t->regs);
    t->call = (Call){.number = entered_call(&t->regs), .deadline = NEVER};
    if (t->call.number == SYS_control_by_name) t->call.number = SYS_control;
    for (size_t i = 0; i < LENGTH(t->call.args); i++) t->call.args[i] = *call_argument(&t->regs, i);
    t->call.began = NOW;
    t->in_call = true;
}

/* Run the thread's own code, and return its next stop. A thread at a call is `in_call` afterwards. */
static int run_to_stop(Thread *t, int signal, u64 *ticks) {
    check_work();
    int stop = signal ? 0 : resume_spinning(t);
    if (!stop) {
        continue_thread(t, signal);
        stop = next_stop(t, true);
    }
    if (stop == OVERDUE) stop = probe(t, ticks);
    if (is_debuggers_stop(t, stop) || is_flows_stop(t, stop)) return 0;
    if (event_of(stop) != PTRACE_EVENT_SECCOMP) return stop;
    begin_call(t);
    if (*ticks) rewind_call(t); /* A probe's interrupt that came too late would otherwise disturb the call. */
    return stop;
}

/* The scheduler and the digest do not see these calls. They stop so that a run can be replayed elsewhere, and
 * so that new code gets its breakpoints. */
static bool is_quiet(long number) {
    return number == SYS_access || number == SYS_mmap || number == SYS_mremap;
}

static void run_quietly(Thread *t) {
    Regs regs = t->regs;
    if (t->call.number != SYS_access) place_mapping(t, &regs);
    set_registers(t->tid, &regs);
    long result = native(t);
    if (t->call.number == SYS_mmap && result > 0) instrument_mapping(t, result);
    complete_call(t, result);
    t->in_call = false;
}

static void park(Thread *t) {
    pause_spinner(t);
    end_preemptions(t->process->node);
}

/* Run the thread's own code until it makes a call, exits, is held at a block or a line, or is found to spin. */
void resume(Thread *t) {
    u64 ticks = 0;
    t->signalled = false;
    t->held_at = NULL;
    t->spins = 0;
    for (int signal = 0; !t->dead;) {
        int stop = run_to_stop(t, signal, &ticks);
        if (stop == SPINNING) park(t);
        if (stop == SPINNING || stop == EXITED) return;
        Visit visit = stop == SIGTRAP ? visit_block(t) : NO_BLOCK;
        if (visit == HELD_AT_BLOCK) return;
        if (visit == PASSED_BLOCK) stop = 0;
        if (is_line_request(t) && serve_line_request(t)) return;
        if (t->in_call) note_paths_of_call(t);
        if (t->in_call && is_quiet(t->call.number)) run_quietly(t);
        if (t->in_call) {
            digest_arguments(t);
            log_call_entry(t);
            return;
        }
        Emulated emulated = stop == SIGSEGV ? emulate_instruction(t) : NOT_EMULATED;
        signal = emulated ? 0 : signal_to_deliver(t, stop);
        if (emulated != READ_COUNTER) continue;
        shared->budget--;
        if (shared->budget < 0) return; /* A loop that polls the counter must let others run. */
    }
}

void complete_call(Thread *t, long result) {
    RESULT(t->regs) = result;
    if (t->call.executed) set_registers(t->tid, &t->regs);
    else replace_call(t->tid, &t->regs, NO_CALL);
}

static void adopt_child(Thread *t, int event) {
    unsigned long tid = 0;
    u64 flags = t->call.number == SYS_clone ? t->call.args[0] : 0;
    MUST(!ptrace(PTRACE_GETEVENTMSG, t->tid, 0, &tid));
    Thread *child = add_thread(tid, flags & CLONE_THREAD ? t->process : NULL, t->next_node ?: t->process->node);
    if (!(flags & CLONE_THREAD)) {
        child->process->is_subreaper = t->next_node;
        child->process->subreaper = t->process->is_subreaper ? t->process->pid : t->process->subreaper;
        child->process->is_python = t->process->is_python;
        child->process->runtime = t->process->runtime;
        child->process->image = t->process->image;
        child->process->code = t->process->code;
        child->process->exec_time = t->process->exec_time;
        child->process->limits = t->process->limits;
        t->next_node = 0;
    }
    next_stop(child, false);
    if (flags & CLONE_CHILD_CLEARTID) child->clear_tid = t->call.args[CLONE_CHILD_TID_ARGUMENT];
    if (event == PTRACE_EVENT_VFORK) t->vfork_child = tid;
}

/* Let the kernel execute the call in the thread's registers. */
static long execute_call(Thread *t) {
    bool replaced = false;
    t->call.executed = io_happened = true;
    for (;;) {
        ptrace(PTRACE_SYSCALL, t->tid, 0, 0);
        int stop = next_stop(t, false), event = event_of(stop);
        if (stop == EXITED) return NO_RESULT;
        if (stop == SYSCALL_STOP) break;
        replaced |= event == PTRACE_EVENT_EXEC;
        if (event == PTRACE_EVENT_CLONE || event == PTRACE_EVENT_FORK || event == PTRACE_EVENT_VFORK) {
            adopt_child(t, event);
            return NO_RESULT;
        }
    }
    if (!replaced) return get_result(t->tid);
    get_registers(t->tid, &t->regs);
    if (t->process->node) t->process->exec_time = NOW + 1;
    prepare_image(t);
    show_exec(t);
    note_node_start(t);
    flow_exec(t);
    return 0;
}

/* Let the kernel execute the thread's call, which must not block. */
long native(Thread *t) {
    forget_closed_duplicates(t, t->call.number, t->call.args[0], t->call.args[1]);
    return execute_call(t);
}

/* Let the kernel execute another call in place of the thread's own. The fifth and sixth arguments stay. */
long native_as(Thread *t, long number, u64 a, u64 b, u64 c, u64 d) {
    if (t->call.executed) rewind_call(t);
    Regs regs = t->regs;
    u64 arguments[] = {a, b, c, d};
    for (size_t i = 0; i < LENGTH(arguments); i++) *call_argument(&regs, i) = arguments[i];
    replace_call(t->tid, &regs, number);
    forget_closed_duplicates(t, number, a, b);
    return execute_call(t);
}
