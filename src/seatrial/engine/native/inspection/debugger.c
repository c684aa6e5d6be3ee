/* Runs the threads of the debugged process, and decides which of their stops gdb sees. */
#include "inspection/inspection.h"
#include "calls/calls.h"
#include "inspection/debugger.h"

static pid_t debugged;
static int debugged_node;
static char program[PATH_BYTES];
static bool awaits_restart, has_new_program;
static int last_status;
static Resumption wanted;
static u64 step_start; /* Where the stepped thread was, or 0 if it was in a system call. */
static u64 step_end;   /* The breakpoint that ends the running thread's step, or 0. */
static bool is_single_step;

static void obey(Resumption resumption) {
    wanted = resumption;
    if (wanted.detached) debugged = 0;
    const Thread *stepped = find_thread(wanted.stepped);
    step_start = stepped && !stepped->in_call ? get_pc(stepped->tid) : 0;
}

static void stop_for_gdb(const Thread *t, int signal, const char *reason) {
    Resumption resumption = report_stop(t, signal, reason);
    obey(resumption);
}

static void read_program(const Thread *t, char *path) {
    char link[64];
    snprintf(link, sizeof link, "/proc/%d/exe", t->tid);
    ssize_t size = readlink(link, path, PATH_BYTES - 1);
    path[MAX(size, 0)] = 0;
}

static void follow(const Thread *t) {
    debugged = t->process->pid;
    debugged_node = t->process->node;
    read_program(t, program);
    open_memory(debugged);
}

void attach_debugger(const Thread *t, int connection) {
    follow(t);
    Resumption resumption = greet_gdb(t, connection);
    obey(resumption);
}

static bool is_observed(const Thread *t) {
    if (t->process->pid != debugged) return false;
    return wanted.only == t->tid || !find_thread(wanted.only);
}

/* Return the address of the breakpoint that ends a step over an instruction that cannot be single-stepped, or 0. */
static u64 breakpoint_for_step(const Thread *t) {
    Regs regs;
    unsigned char code[8] = {0};
    get_registers(t->tid, &regs);
    read_memory(PC(regs), code, sizeof code);
    if (is_system_call(code) && CALL_NUMBER(regs) == SYS_rt_sigreturn) return 0;
    size_t size = unsteppable_size(code);
    return size ? PC(regs) + size : 0;
}

/* Let any thread run its own code. `is_debuggers_stop` must see its next stop. */
void continue_thread(const Thread *t, int signal) {
    if (has_new_program && t->tid == debugged) {
        has_new_program = false;
        obey(report_exec(t, program));
    }
    if (debugged && !has_new_program && gdb_interrupts())
        stop_for_gdb(find_thread(wanted.only) ?: find_thread(debugged), SIGINT, "");
    /* The engine has completed a call or an instruction for the thread. */
    if (t->tid == wanted.stepped && get_pc(t->tid) != step_start) stop_for_gdb(t, SIGTRAP, "");
    bool steps = t->tid == wanted.stepped;
    step_end = steps ? breakpoint_for_step(t) : 0;
    is_single_step = steps && !step_end;
    if (is_observed(t)) arm(t, step_end);
    ptrace(is_single_step ? PTRACE_SINGLESTEP : PTRACE_CONT, t->tid, 0, signal);
}

static bool handle_trap(const Thread *t) {
    Trap cause = cause_of_trap(t->tid);
    u64 position = get_pc(t->tid), watched = triggered_watchpoint(t);
    bool is_breakpoint = cause == TRAP_AT_BREAKPOINT && is_armed_at(position - BREAKPOINT_ADVANCE);
    bool is_programs_own = cause == TRAP_AT_BREAKPOINT || cause == TRAP_SENT;
    disarm(t);
    if (is_breakpoint) {
        set_pc(t->tid, position - BREAKPOINT_ADVANCE);
        stop_for_gdb(t, SIGTRAP, position - BREAKPOINT_ADVANCE == step_end ? "" : "swbreak:;");
        return true;
    }
    if (watched) {
        char reason[32];
        snprintf(reason, sizeof reason, "watch:%lx;", watched);
        stop_for_gdb(t, SIGTRAP, reason);
        return true;
    }
    if (!is_single_step || is_programs_own) return false;
    bool only_left_kernel = cause == TRAP_AFTER_CALL && position == step_start;
    if (!only_left_kernel) stop_for_gdb(t, SIGTRAP, "");
    return true;
}

/* Return whether debugging has caused this stop. If so, gdb has seen it and the thread is to continue. */
bool is_debuggers_stop(const Thread *t, int stop) {
    if (stop == SIGTRAP && is_observed(t)) return handle_trap(t);
    disarm(t);
    return false;
}

/* Return whether an interrupt has overtaken a trap that is meant for gdb. */
bool awaits_debugger(const Thread *t) {
    return is_observed(t) && (is_single_step || pending_signals(t, false) & SIGNAL_BIT(SIGTRAP));
}

/* Stop before a signal that means a crash is delivered. */
void show_signal(const Thread *t, int signal) {
    u64 crashes =
        SIGNAL_BIT(SIGSEGV) | SIGNAL_BIT(SIGBUS) | SIGNAL_BIT(SIGFPE) | SIGNAL_BIT(SIGILL) | SIGNAL_BIT(SIGABRT);
    if (crashes & SIGNAL_BIT(signal) && is_observed(t)) stop_for_gdb(t, signal, "");
}

/* If this is the debugged process, gdb waits for its successor. */
void show_exit(pid_t pid, int status) {
    if (pid != debugged) return;
    obey((Resumption){.detached = true});
    awaits_restart = true;
    last_status = status;
    if (is_command()) end_debugging(); /* Nothing restarts a command. */
    else report_downtime(status);
}

static bool is_restart(const Thread *t) {
    char path[PATH_BYTES];
    if (!awaits_restart || t->process->node != debugged_node || t->process->is_subreaper) return false;
    read_program(t, path);
    return !strcmp(basename(path), basename(program)); /* An upgrade has another directory. */
}

/* Called after each exec. gdb learns of it when the thread is about to run. */
void show_exec(const Thread *t) {
    if (t->process->pid != debugged && !is_restart(t)) return;
    awaits_restart = false;
    has_new_program = true;
    obey((Resumption){0});
    follow(t);
}

/* Called at the end of the run. */
void end_debugging(void) {
    if (!awaits_restart) return;
    awaits_restart = false;
    report_exit(last_status);
}
