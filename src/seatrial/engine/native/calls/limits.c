/* The resource limits that the engine must know. The limit on open files is the same on every host, although a
 * process cannot open more files than the host allows. */
#include "calls/calls.h"

#define OPEN_FILES_SOFT 4096
#define OPEN_FILES_HARD 65536

const Limits first_limits = {.files = {OPEN_FILES_SOFT, OPEN_FILES_HARD}, .file_size = {RLIM_INFINITY, RLIM_INFINITY}};

/* Give a process as many open files as the host allows, up to `soft`. The `pid` 0 is the caller. */
bool allow_open_files(pid_t pid, rlim_t soft) {
    struct rlimit host;
    if (getrlimit(RLIMIT_NOFILE, &host)) return false;
    host.rlim_cur = MIN(soft, host.rlim_max);
    return !prlimit(pid, RLIMIT_NOFILE, &host, NULL);
}

static long change_limit(Thread *t, Process *process, int resource, u64 new_address, u64 old_address) {
    struct rlimit *limit = resource == RLIMIT_NOFILE ? &process->limits.files : &process->limits.file_size;
    struct rlimit old = *limit, wanted = old;
    if (new_address && !peek(t, new_address, &wanted, sizeof wanted)) return -EFAULT;
    if (wanted.rlim_cur > wanted.rlim_max) return -EINVAL;
    if (wanted.rlim_max > old.rlim_max) return -EPERM;
    *limit = wanted;
    if (new_address && resource == RLIMIT_NOFILE) MUST(allow_open_files(process->pid, wanted.rlim_cur));
    else if (new_address) prlimit(process->pid, resource, &wanted, NULL); /* The kernel checks truncations. */
    return give(t, old_address, &old, sizeof old);
}

/* getrlimit, setrlimit and prlimit64 */
long call_limit(Thread *t) {
    const u64 *args = t->call.args;
    long number = t->call.number;
    int resource = args[number == SYS_prlimit64];
    if (resource != RLIMIT_NOFILE && resource != RLIMIT_FSIZE) return native(t);
    if (number == SYS_getrlimit) return change_limit(t, t->process, resource, 0, args[1]);
    if (number == SYS_setrlimit) return change_limit(t, t->process, resource, args[1], 0);
    const Thread *target = (pid_t)args[0] ? find_thread(args[0]) : t;
    return target ? change_limit(t, target->process, resource, args[2], args[3]) : -ESRCH;
}

/* Shorten a write to the limit on a file's size, or return its error if it starts beyond that. */
long limit_write(Thread *t, u64 start, size_t *size) {
    u64 limit = t->process->limits.file_size.rlim_cur;
    if (start < limit || !*size) {
        *size = MIN(*size, limit - start);
        return 0;
    }
    send_signal(t->process, t->tid, &(siginfo_t){.si_signo = SIGXFSZ, .si_code = SI_QUEUE});
    return -EFBIG;
}
