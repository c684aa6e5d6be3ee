/* Creating, replacing, ending and waiting for processes. */
#include "calls/calls.h"
#include "files/files.h"

#include <sys/prctl.h>
#include <sys/resource.h>

#define CONTINUED_STATUS 0xffff
#define NEW_NAMESPACES (CLONE_NEWUSER | CLONE_NEWPID | CLONE_NEWNS | CLONE_NEWNET | CLONE_NEWIPC)

long call_clone(Thread *t) {
    u64 flags = t->call.args[0];
    if (flags & (NEW_NAMESPACES | CLONE_UNTRACED)) unsupported(t, "a new namespace or CLONE_UNTRACED");
    if (flags & CLONE_THREAD && !(flags & CLONE_FILES)) unsupported(t, "a thread that has its own descriptors");
    return native(t);
}

/* A script is an input even if its interpreter never opens it. */
long call_execve(Thread *t) {
    char path[PATH_BYTES];
    struct stat status;
    if (resolve_path(t, AT_FDCWD, t->call.args[0], path) && !stat(path, &status)) note_input(path, &status);
    return native(t);
}

/* The kernel reports the exit of a main thread only after all others, so it stays in its call until then. */
long call_exit(Thread *t) {
    bool has_others = false;
    EACH_THREAD(other) has_others |= other != t && other->process == t->process;
    if (t->tid != t->process->pid || !has_others) return native(t);
    if (t->clear_tid && poke(t, t->clear_tid, &(int){0}, sizeof(int)))
        wake_futex(t->process, t->clear_tid, INT32_MAX, ~0u, false);
    t->retired = true;
    t->call.on_signal = WAITS;
    return BLOCK;
}

static bool is_awaited(const Thread *t, pid_t child) {
    const u64 *args = t->call.args;
    pid_t wanted = args[0]; /* As for wait4. */
    if (t->call.number == SYS_waitid) {
        if (args[0] != P_PGID) return args[0] == P_ALL || (args[0] == P_PID && (pid_t)args[1] == child);
        wanted = -(pid_t)args[1];
    }
    if (wanted > 0 || wanted == -1) return wanted == -1 || wanted == child;
    return getpgid(child) == (wanted ? -wanted : getpgid(t->tid));
}

/* The kernel does not know that the engine has stopped or continued a child. */
static Process *find_changed_job(const Thread *t, int flags) {
    EACH_THREAD(other) {
        Process *child = other->process;
        if (!child->job_signal || !(flags & (child->paused ? WSTOPPED : WCONTINUED))) continue;
        if (parent_of(child) == t->process->pid && is_awaited(t, child->pid)) return child;
    }
    return NULL;
}

static long report_job(const Thread *t, Process *child, int flags) {
    siginfo_t info;
    memset(&info, 0, sizeof info);
    info.si_signo = SIGCHLD;
    info.si_code = child->paused ? CLD_STOPPED : CLD_CONTINUED;
    info.si_pid = child->pid;
    info.si_uid = getuid();
    info.si_status = child->job_signal;
    if (!(flags & WNOWAIT)) child->job_signal = 0;
    if (t->call.number == SYS_waitid) return give(t, t->call.args[2], &info, sizeof info);
    int status = child->paused ? W_STOPCODE(SIGSTOP) : CONTINUED_STATUS;
    TRY(give(t, t->call.args[1], &status, sizeof status));
    return child->pid;
}

/* wait4 and waitid. The death of a process wakes its relatives, which then try again. */
long call_wait(Thread *t) {
    u64 *args = t->call.args;
    bool is_waitid = t->call.number == SYS_waitid, found;
    int flags = args[is_waitid ? 3 : 2];
    Process *job = find_changed_job(t, flags);
    if (job) return report_job(t, job, flags);
    long result;
    if (is_waitid) {
        siginfo_t info;
        result = native_as(t, SYS_waitid, args[0], args[1], SCRATCH_ADDRESS, args[3] | WNOHANG);
        memset(&info, 0, sizeof info);
        memcpy(&info, shared->scratch, offsetof(siginfo_t, si_status) + sizeof info.si_status);
        found = !result && info.si_pid;
        if (!result) result = give(t, args[2], &info, sizeof info);
    } else {
        result = native_as(t, SYS_wait4, args[0], args[1], args[2] | WNOHANG, 0);
        found = result > 0;
    }
    if (found) give(t, args[is_waitid ? 4 : 3], &(struct rusage){0}, sizeof(struct rusage));
    if (found || result < 0 || flags & WNOHANG) return result;
    rewind_call(t);
    t->call.on_signal = RESTARTS;
    return BLOCK;
}

long call_set_tid_address(Thread *t) {
    t->clear_tid = t->call.args[0];
    return native(t);
}

long call_prctl(Thread *t) {
    int option = t->call.args[0];
    if (option == PR_SET_TSC) unsupported(t, "PR_SET_TSC");
    if (option == 0x53564d41) return -EINVAL; /* PR_SET_VMA, which only some kernels have. */
    if (option == 0x41555856) return -EINVAL; /* PR_GET_AUXV, which is newer than Linux 6.1, names the kernel's vDSO. */
    if (option == PR_SET_SECCOMP || option == PR_GET_SECCOMP) return lack(t, "seccomp", -EINVAL);
    return option == PR_SET_DUMPABLE ? 0 : native(t); /* The engine must keep its access to the process. */
}
