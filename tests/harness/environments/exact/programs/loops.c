/* loops MODE: loops in one way until an alarm ends the process. */
#include <pthread.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

static volatile int is_ready;

static void read_again(int fd, useconds_t pause, time_t until) {
    char byte;
    while (read(fd, &byte, 1) <= 0 && time(NULL) < until)
        if (pause) usleep(pause);
}

/* The C library saves this register on the stack, where it looks like a return address in code that has never run. */
static void read_through_library(FILE *file, void *(*never_called)(void *)) {
    for (;;) {
        clearerr(file);
        asm volatile("" : : "b"((char *)never_called + 1));
        fgetc(file);
    }
}

static void *await_flag(void *unused) {
    while (!is_ready) continue;
    return unused;
}

int main(int argc, char **argv) {
    int ends[2];
    pthread_t thread;
    socketpair(AF_UNIX, SOCK_STREAM, 0, ends);
    close(ends[1]);
    if (!strcmp(argv[1], "rereads")) {
        alarm(5);
        read_again(ends[0], 0, time(NULL) + 99);
    }
    if (!strcmp(argv[1], "rereads-with-stale-word")) {
        alarm(5);
        read_through_library(fdopen(ends[0], "r"), await_flag);
    }
    if (!strcmp(argv[1], "polls")) {
        alarm(5);
        read_again(ends[0], 1000, time(NULL) + 99);
    }
    if (!strcmp(argv[1], "gives-up")) read_again(ends[0], 0, time(NULL) + 4);
    if (!strcmp(argv[1], "computes"))
        for (volatile long count = 0; count < 300000000; count++) continue;
    if (strstr(argv[1], "spins")) pthread_create(&thread, NULL, await_flag, NULL);
    if (!strcmp(argv[1], "spins-briefly")) {
        usleep(20000);
        is_ready = 1;
    }
    sleep(3);
    return 0;
}
