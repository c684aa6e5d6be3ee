/* Runs a command in the sandbox with Linux's own scheduler, clocks and network. */
#include "sandbox/sandbox.h"

#include <glob.h>
#include <linux/futex.h>

#define STOP_POLL_NS (50 * MILLISECOND)
#define DEADLOCK_POLLS 10
#define CANNOT_EXECUTE 126

/* Return whether only another thread can end the call that a thread's file in /proc shows. */
static bool waits_for_others(const char *path) {
    long number = -1;
    u64 operation = 0, timeout = 0;
    FILE *file = fopen(path, "r");
    if (!file) return false;
    int fields = fscanf(file, "%ld %*x %lx %*x %lx", &number, &operation, &timeout);
    fclose(file);
    if (fields != 3) return false;
    bool is_wait = (operation & 0x7f) == FUTEX_WAIT || (operation & 0x7f) == FUTEX_WAIT_BITSET;
    return number == SYS_futex ? is_wait && !timeout : number == SYS_wait4 || number == SYS_waitid;
}

/* Return how often the command's threads have begun to wait, or 0 unless each of them waits for the others. */
static u64 count_waits(void) {
    glob_t threads;
    u64 total = 0;
    if (glob("/proc/[0-9]*/task/*", 0, NULL, &threads)) return 0;
    for (size_t i = 0; i < threads.gl_pathc; i++) {
        char path[128], status[4096];
        pid_t tid = atoi(strrchr(threads.gl_pathv[i], '/') + 1);
        if (tid == getpid()) continue;
        snprintf(path, sizeof path, "%s/syscall", threads.gl_pathv[i]);
        bool waits = waits_for_others(path) && read_proc(tid, "status", status, sizeof status);
        const char *switches = waits ? strstr(status, "\nvoluntary_ctxt_switches:") : NULL;
        total = switches ? total + 1 + atol(strchr(switches, ':') + 1) : 0;
        if (!total) break;
    }
    globfree(&threads);
    return total;
}

/* The threads are read one after another, so they must be seen in the very same waits several times. */
static bool is_deadlocked(void) {
    static u64 last, polls;
    u64 waits = count_waits();
    polls = waits && waits == last ? polls + 1 : 0;
    last = waits;
    return polls == DEADLOCK_POLLS;
}

static _Noreturn void become_unscheduled(void) {
    sigset_t none;
    sigemptyset(&none);
    for (int number = 1; number < NSIG; number++) signal(number, SIG_DFL);
    if (!sigprocmask(SIG_SETMASK, &none, NULL) && !setpgid(0, 0) && !syscall(SYS_close_range, 3, ~0u, 0))
        execv(options.program, options.command);
    dprintf(2, "cannot execute %s: %s\n", options.program, strerror(errno));
    _exit(CANNOT_EXECUTE);
}

_Noreturn void run_unscheduled(void) {
    sigset_t exits;
    sigemptyset(&exits);
    sigaddset(&exits, SIGCHLD);
    MUST(!sigprocmask(SIG_BLOCK, &exits, NULL));
    if (!mkdir("/dev/pts", 0755) && !syscall(SYS_mount, "devpts", "/dev/pts", "devpts", 0, "ptmxmode=666"))
        MUST(!symlink("pts/ptmx", "/dev/ptmx"));
    pid_t command = fork();
    MUST(command >= 0);
    if (!command) become_unscheduled();
    while (!stop_requested) {
        int status;
        pid_t ended = waitpid(-1, &status, WNOHANG);
        if (ended == command) finish_with(status);
        if (options.ends_at_deadlock && is_deadlocked()) finish("deadlock", 0);
        if (ended <= 0) sigtimedwait(&exits, NULL, &(struct timespec){0, STOP_POLL_NS});
    }
    finish("interrupted", 0);
}
