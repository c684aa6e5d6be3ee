/* Prints the results of a robust mutex with priority inheritance, which the kernel locks if it is contended. */
#include <pthread.h>
#include <stdio.h>
#include <time.h>
#include <unistd.h>

static pthread_mutex_t mutex;
static int count;

static void *add(void *unused) {
    for (int round = 0; round < 5; round++) {
        pthread_mutex_lock(&mutex);
        int seen = count;
        usleep(100);
        count = seen + 1;
        pthread_mutex_unlock(&mutex);
    }
    return unused;
}

static void *give_up(void *unused) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    printf("try %d\n", pthread_mutex_trylock(&mutex));
    printf("timed %d\n", pthread_mutex_timedlock(&mutex, &now));
    return unused;
}

static void *abandon(void *barrier) {
    pthread_mutex_lock(&mutex);
    pthread_barrier_wait(barrier);
    usleep(1000);
    return NULL;
}

int main(void) {
    pthread_mutexattr_t attributes;
    pthread_barrier_t barrier;
    pthread_t threads[3];
    pthread_mutexattr_init(&attributes);
    pthread_mutexattr_setprotocol(&attributes, PTHREAD_PRIO_INHERIT);
    pthread_mutexattr_setrobust(&attributes, PTHREAD_MUTEX_ROBUST);
    pthread_mutex_init(&mutex, &attributes);
    for (int i = 0; i < 3; i++) pthread_create(&threads[i], NULL, add, NULL);
    for (int i = 0; i < 3; i++) pthread_join(threads[i], NULL);
    printf("count %d\n", count);
    pthread_mutex_lock(&mutex);
    pthread_create(threads, NULL, give_up, NULL);
    pthread_join(*threads, NULL);
    pthread_mutex_unlock(&mutex);
    pthread_barrier_init(&barrier, NULL, 2);
    pthread_create(threads, NULL, abandon, &barrier);
    pthread_barrier_wait(&barrier);
    printf("abandoned %d\n", pthread_mutex_lock(&mutex));
}
