/* Short tests in which each block runs once or a few times: short_races CASE. A failure exits with status 1. */
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

static pthread_mutex_t first = PTHREAD_MUTEX_INITIALIZER, second = PTHREAD_MUTEX_INITIALIZER;
static int count, *volatile published = &count;

static void add(int has_gap) {
    pthread_mutex_lock(&first);
    int seen = count;
    if (has_gap) {
        pthread_mutex_unlock(&first);
        pthread_mutex_lock(&first); /* the gap */
    }
    count = seen + 1;
    pthread_mutex_unlock(&first);
}

static void *gap(void *who) {
#ifdef FIXED
    add(0);
#else
    add(1);
#endif
    return who;
}

/* Only the third round of a loop without system calls is open to the race. */
static void *third_round(void *who) {
    for (int round = 1; round <= 4; round++) {
        pthread_mutex_lock(&first);
        if (who && count == 3) exit(1);
        if (!who) count = round;
        pthread_mutex_unlock(&first);
    }
    return who;
}

static void *inversion(void *who) {
    pthread_mutex_lock(who ? &first : &second);
    pthread_mutex_lock(who ? &second : &first); /* the inner lock */
    count++;
    pthread_mutex_unlock(&first);
    pthread_mutex_unlock(&second);
    return who;
}

static void *withdrawal(void *who) {
    if (who) published = NULL;
    else if (published) *published += 2; /* the late use */
    return who;
}

/* This is correct, but has a timeout that a hold must not outlast. */
static void *deadline(void *who) {
    struct timespec limit;
    clock_gettime(CLOCK_REALTIME, &limit);
    limit.tv_sec += (limit.tv_nsec + 3000000) / 1000000000;
    limit.tv_nsec = (limit.tv_nsec + 3000000) % 1000000000;
    if (pthread_mutex_timedlock(&first, &limit)) exit(1);
    count++;
    pthread_mutex_unlock(&first);
    return who;
}

static void *ticker(void *who) {
    for (;;) sleep(1); /* the endless wait */
    return who;
}

int main(int argc, char **argv) {
    static const struct {
        const char *name;
        void *(*run)(void *);
        int count;
    } cases[] = {{"gap", gap, 2},           {"third_round", third_round, 4}, {"inversion", inversion, 2},
                 {"deadline", deadline, 2}, {"withdrawal", withdrawal, -1},  {"ticker", ticker, 0}};
    for (size_t i = 0; argc == 2 && i < sizeof cases / sizeof *cases; i++) {
        if (strcmp(argv[1], cases[i].name)) continue;
        pthread_t threads[2];
        for (long who = 0; who < 2; who++) pthread_create(&threads[who], NULL, cases[i].run, (void *)who);
        for (long who = 0; who < 2; who++) pthread_join(threads[who], NULL);
        printf("count %d\n", count);
        return cases[i].count >= 0 && count != cases[i].count;
    }
    return 2;
}
