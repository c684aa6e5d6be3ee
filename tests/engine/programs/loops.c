/* loops MODE: loops in one way until an alarm ends the process. */
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#define DESCRIPTORS 100
#ifdef __x86_64__
#define SAVED_REGISTER "rbx"
#else
#define SAVED_REGISTER "x19"
#endif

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
        register char *stale asm(SAVED_REGISTER) = (char *)never_called + 1;
        asm volatile("" : : "r"(stale));
        fgetc(file);
    }
}

static void *read_copy_again(void *fd) {
    int copy = dup(*(int *)fd);
    sleep(1);
    read_again(copy, 0, time(NULL) + 99);
    return NULL;
}

static void read_all_again(int fd, useconds_t pause) {
    char byte;
    int copies[DESCRIPTORS];
    for (int i = 0; i < DESCRIPTORS; i++) copies[i] = dup(fd);
    for (;;) {
        for (int i = 0; i < DESCRIPTORS; i++) read(copies[i], &byte, 1);
        if (pause) usleep(pause);
    }
}

static void await_file(void) {
    while (open("/missing", O_RDONLY) < 0) write(2, "not yet\n", 8);
}

/* Make many calls in each way that a sound program does. */
static void work(void) {
    char block[4096];
    int zeros = open("/dev/zero", O_RDWR);
    for (int i = 0; i < 1500; i++) read(zeros, block, 1);
    for (int i = 0; i < 1500; i++) write(zeros, block, sizeof block);
    for (int i = 0; i < 1500; i++) close(100 + i);
    for (int i = 0; i < 3000; i++) i % 300 ? write(zeros, block, 1) : usleep(50000);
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
    if (!strcmp(argv[1], "rereads-in-threads")) {
        alarm(5);
        for (int i = 0; i < 20; i++) pthread_create(&thread, NULL, read_copy_again, ends);
        pause();
    }
    if (!strcmp(argv[1], "rereads-many")) {
        alarm(5);
        read_all_again(ends[0], 0);
    }
    if (!strcmp(argv[1], "polls-many")) {
        ualarm(50000, 0);
        read_all_again(ends[0], 1000);
    }
    if (!strcmp(argv[1], "rereads-forever")) read_again(ends[0], 0, time(NULL) + 9999);
    if (!strcmp(argv[1], "reopens")) await_file();
    if (!strcmp(argv[1], "works")) work();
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
