/* Thread bugs that need a switch between two system calls: races BUG buggy|endless|sound.
 * It prints "broken" or "passed". An endless race is buggy, and goes on until the bug shows. */
#define _GNU_SOURCE
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

#ifdef __x86_64__
#define PAUSE "pause"
#else
#define PAUSE "isb"
#endif
#ifndef ROUNDS
#define ROUNDS 400
#endif

static struct {
    pthread_mutex_t first, second;
    pthread_cond_t changed;
    int spinlock, count, turn;
} *s;
static int is_buggy;

static void broken(void) {
    puts("broken");
    fflush(stdout);
    _exit(0);
}

static void gap(long who) {
    pthread_mutex_lock(&s->first);
    int seen = s->count;
    if (is_buggy) {
        pthread_mutex_unlock(&s->first);
        pthread_mutex_lock(&s->first); /* the gap */
    }
    s->count = seen + 1;
    pthread_mutex_unlock(&s->first);
}

static void spin(long who) {
    while (__atomic_exchange_n(&s->spinlock, 1, __ATOMIC_ACQUIRE)) continue;
    s->count++;
    __atomic_store_n(&s->spinlock, 0, __ATOMIC_RELEASE);
}

/* The counter makes every round of the loop differ. */
static void back_off(long who) {
    for (volatile long rounds = 0; __atomic_exchange_n(&s->spinlock, 1, __ATOMIC_ACQUIRE); rounds++) __asm__(PAUSE);
    s->count++;
    __atomic_store_n(&s->spinlock, 0, __ATOMIC_RELEASE);
}

static void order(long who) {
    int swaps = is_buggy && who;
    pthread_mutex_lock(swaps ? &s->second : &s->first);
    if (pthread_mutex_timedlock(swaps ? &s->first : &s->second, &(struct timespec){time(NULL) + 5})) broken();
    s->count++;
    pthread_mutex_unlock(&s->first);
    pthread_mutex_unlock(&s->second);
}

static void wake(long who) {
    int must_wait = s->turn != who;
    pthread_mutex_lock(&s->first);
    if (!is_buggy) must_wait = s->turn != who;
    for (; must_wait; must_wait = s->turn != who)
        if (pthread_cond_timedwait(&s->changed, &s->first, &(struct timespec){time(NULL) + 5})) broken();
    s->count++;
    s->turn = !who;
    pthread_cond_broadcast(&s->changed);
    pthread_mutex_unlock(&s->first);
}

static void (*act)(long who);

static void *work(void *who) {
    for (int round = 0; round < ROUNDS; round++) {
        usleep(random() % 20000);
        act((long)who);
    }
    return NULL;
}

static void work_in_two_processes(void) {
    pthread_mutexattr_t shared;
    pthread_mutexattr_init(&shared);
    pthread_mutexattr_setpshared(&shared, PTHREAD_PROCESS_SHARED);
    pthread_mutex_init(&s->first, &shared);
    pid_t child = fork();
    srandom(child);
    work(NULL);
    if (!child) _exit(0);
    wait(NULL);
}

int race(char **argv) {
    s = mmap(NULL, sizeof *s, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    is_buggy = strcmp(argv[2], "sound");
    act = gap;
    if (!strcmp(argv[1], "order")) act = order;
    if (!strcmp(argv[1], "wake")) act = wake;
    if (!strcmp(argv[1], "spin")) act = spin;
    if (!strcmp(argv[1], "back-off")) act = back_off;
    do {
        s->count = 0;
        if (!strcmp(argv[1], "fork")) {
            work_in_two_processes();
        } else {
            pthread_t other;
            pthread_create(&other, NULL, work, (void *)1);
            work(NULL);
            pthread_join(other, NULL);
        }
        if (s->count != 2 * ROUNDS) broken();
    } while (!strcmp(argv[2], "endless"));
    return puts("passed") < 0;
}

#ifndef LIBRARY
int main(int argc, char **argv) {
    return race(argv);
}
#endif
