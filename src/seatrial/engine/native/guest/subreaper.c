/* The parent of one node: `subreaper DESCRIPTOR PROGRAM ARGUMENT_0 ARGUMENT...`.
 *
 * It does what local/subreaper.py does, without a fork of the harness and without a C library. It first writes the
 * program's ID to the descriptor, or the negated error of exec, in 10 characters.
 */
#include <errno.h>
#include <fcntl.h>
#include <linux/sched.h>
#include <signal.h>
#include <sys/prctl.h>
#include <sys/wait.h>

#include "arch/arch.h"
#include "guest/control.h"

#define ID_WIDTH 10
#define MEMBERS_MAX 64 /* Further ones are killed in the next round. */
#define KILL_AGAIN_NS 10000000
#define BIT(number) (1ul << ((number) - 1))

DEFINE_ENTRY(supervise);

static void format(char *field, long number) {
    char *at = field + ID_WIDTH;
    long rest = number < 0 ? -number : number;
    do *--at = '0' + rest % 10;
    while (rest /= 10);
    if (number < 0) *--at = '-';
    while (at > field) *--at = ' ';
}

/* Report the children that have exited, and return whether any is left. */
static int reap(long report) {
    for (;;) {
        int status = 0;
        long pid = raw_call(SYS_wait4, -1, (long)&status, WNOHANG, 0, 0);
        if (pid <= 0) return !pid;
        char line[2 * ID_WIDTH + 1];
        format(line, pid);
        format(line + ID_WIDTH, WIFEXITED(status) ? WEXITSTATUS(status) : -WTERMSIG(status));
        line[2 * ID_WIDTH] = '\n';
        raw_call(SYS_write, report, (long)line, sizeof line, 0, 0);
    }
}

static void kill_members(void) {
    static Member members[MEMBERS_MAX];
    long count =
        raw_call(SYS_control_by_name, LIST_MEMBERS, 0, raw_call(SYS_getpid, 0, 0, 0, 0, 0), (long)members, MEMBERS_MAX);
    for (long i = 0; i < count && i < MEMBERS_MAX; i++) raw_call(SYS_kill, members[i].pid, SIGKILL, 0, 0, 0);
}

/* Return the program's ID, or the negated error. */
static long start(long report, char **command, char **environment, const unsigned long *mask) {
    static volatile long error;
    long child = raw_call(VFORK_CALL, CLONE_VM | CLONE_VFORK | SIGCHLD, 0, 0, 0, 0);
    if (child) return error ?: child;
    raw_call(SYS_fcntl, report, F_SETFD, FD_CLOEXEC, 0, 0);
    raw_call(SYS_rt_sigprocmask, SIG_SETMASK, (long)mask, 0, sizeof *mask, 0);
    raw_call(SYS_setsid, 0, 0, 0, 0, 0);
    raw_call(SYS_prctl, PR_SET_PDEATHSIG, SIGKILL, 0, 0, 0);
    error = raw_call(SYS_execve, (long)command[0], (long)(command + 1), (long)environment, 0, 0);
    return raw_call(SYS_exit_group, 0, 0, 0, 0, 0);
}

void supervise(long *stack) {
    char **arguments = (char **)(stack + 1), id[ID_WIDTH];
    long report = 0, pause[] = {0, KILL_AGAIN_NS};
    for (const char *digit = arguments[1]; *digit; digit++) report = 10 * report + *digit - '0';
    unsigned long awaited = BIT(SIGCHLD) | BIT(SIGTERM), exits = BIT(SIGCHLD), mask = 0;
    raw_call(SYS_rt_sigprocmask, SIG_BLOCK, (long)&awaited, (long)&mask, sizeof mask, 0);
    raw_call(SYS_prctl, PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0);
    long child = start(report, arguments + 2, arguments + stack[0] + 1, &mask);
    format(id, child);
    raw_call(SYS_write, report, (long)id, sizeof id, 0, 0);
    while (child > 0 && reap(report))
        if (raw_call(SYS_rt_sigtimedwait, (long)&awaited, 0, 0, sizeof awaited, 0) == SIGTERM) break;
    while (child > 0 && reap(report)) {
        kill_members();
        raw_call(SYS_rt_sigtimedwait, (long)&exits, 0, (long)pause, sizeof exits, 0);
    }
    raw_call(SYS_exit_group, 0, 0, 0, 0, 0);
}
