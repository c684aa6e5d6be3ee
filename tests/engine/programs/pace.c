/* pace MODE: begins a recording, as the harness does, and starts a node that keeps one kind of pace. */
#define _GNU_SOURCE
#include <string.h>
#include <sys/socket.h>
#include <sys/utsname.h>
#include <sys/wait.h>
#include <unistd.h>

static void call(int count) {
    while (count--) uname(&(struct utsname){0});
}

static void compute(void) {
    for (volatile long count = 0; count < 200000000; count++) continue;
}

static void run_node(const char *mode, int client) {
    char byte;
    if (!strcmp(mode, "polls-later")) sleep(1000);
    for (int i = 0; i < 500 && strstr(mode, "polls"); i++) call(100), usleep(10);
    for (int i = 0; i < 50 && !strcmp(mode, "computes"); i++) compute(), usleep(10);
    while (!strcmp(mode, "counts")) for (volatile long count = 0;; count++) continue;
    for (int i = 0; i < 250 && !strcmp(mode, "works"); i++) call(100), usleep(50000);
    while (!strcmp(mode, "serves") && read(client, &byte, 1) == 1) call(100), write(client, &byte, 1);
}

int main(int argc, char **argv) {
    int ends[2];
    char byte = 0;
    if (!strcmp(argv[1], "imports")) call(25000);
    syscall(1000, BEGIN_RECORDING, 0);
    socketpair(AF_UNIX, SOCK_STREAM, 0, ends);
    syscall(1000, SET_NEXT_NODE, 1);
    if (!fork()) return close(ends[0]), run_node(argv[1], ends[1]), 0;
    for (int i = 0; i < 250 && !strcmp(argv[1], "serves"); i++) write(ends[0], &byte, 1), read(ends[0], &byte, 1);
    close(ends[0]);
    wait(NULL);
    return 0;
}
