/* Runs a command as node 1 under the engine: as_node TABLES MODE PROGRAM [ARGUMENT]...
 * The mode is watch, preempt, preempt-briefly, preempt-without-coverage or stacks.
 * With `stacks`, the run ends after two seconds with a report of the stacks. */
#define _GNU_SOURCE
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

static int in_child(void) {
    int status;
    pid_t child = fork();
    if (!child) return 1;
    waitpid(child, &status, 0);
    _exit(WIFEXITED(status) ? WEXITSTATUS(status) : 128 + WTERMSIG(status));
}

int main(int argc, char **argv) {
    syscall(1000, SET_BLOCK_TABLES, 0, argv[1]);
    if (!strcmp(argv[2], "preempt-briefly")) syscall(1000, ALLOW_HOLDS, 0, 300000000l);
    if (!strcmp(argv[2], "preempt-without-coverage")) syscall(1000, OMIT_COVERAGE, 0);
    if (strstr(argv[2], "preempt")) syscall(1000, START_PREEMPTION, 0);
    syscall(1000, SET_NEXT_NODE, 1);
    if (!strcmp(argv[2], "stacks") && fork()) return sleep(2), syscall(1000, REPORT_STACKS, 0);
    if (in_child() && in_child()) execvp(argv[3], argv + 3);
    return 127;
}
