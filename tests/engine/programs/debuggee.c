/* A node with several threads, a child process, a spin lock and a signal handler, for the debugger's tests. */
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <unistd.h>
#include "processor.h"

enum { WORKERS = 3, ROUNDS = 20 };
static long total = 1000;
static volatile int ticks, finished;

static void add(long amount, double weight) {
    total += amount;
    dprintf(1, "%ld %g %d %llu\n", total, weight, ticks, read_counter());
}

static void tick(int number) {
    ticks += number;
}

static void *work(void *amount) {
    for (int round = 0; round < ROUNDS; round++) {
        usleep(100000);
        add((long)amount, 0.5);
        free(malloc(64 << 20));
    }
    finished++;
    return NULL;
}

/* No test stops in this thread. A thread that is stepped keeps its turn, so `next` would never leave the loop. */
static void *spin(void *result) {
    while (finished < WORKERS) continue;
    return result;
}

int main(int argc, char **argv) {
    pthread_t workers[WORKERS];
    for (long i = 0; i < WORKERS; i++) pthread_create(&workers[i], NULL, work, (void *)(i + 1));
    usleep(500000);
    signal(SIGALRM, tick);
    setitimer(ITIMER_REAL, &(struct itimerval){{0, 30000}, {0, 30000}}, NULL);
    if (!fork()) {
        add(0, 0);
        _exit(7);
    }
    int status;
    wait(&status);
    dprintf(1, "child %d\n", status);
    pthread_join(workers[0], NULL);
    setitimer(ITIMER_REAL, &(struct itimerval){0}, NULL);
    pthread_create(&workers[0], NULL, spin, NULL);
    pthread_join(workers[0], NULL);
    if (argc > 1) *(volatile char *)NULL = *argv[1];
    return 3;
}
