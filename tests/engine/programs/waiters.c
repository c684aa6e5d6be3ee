/* Ways to wait for another thread, or for data on loopback. Each case has a bug, unless a second argument is given. */
#include "processor.h"

#include <arpa/inet.h>
#include <poll.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#define SLOTS_PER_ROUND 100000

static int is_sound;
static atomic_int is_ready, value, announced, queued;
static sem_t work;
static long rounds;

static void *publish(void *unused) {
    usleep(1000);
    if (is_sound) value++;
    is_ready++;
    if (!is_sound) value++; /* the late store */
    return unused;
}

static int spin(int pauses) {
    pthread_t thread;
    pthread_create(&thread, NULL, publish, NULL);
    while (!is_ready)
        for (int i = 0; i < pauses; i++) pause_cpu();
    return !value;
}

static int spin_and_count(int pauses) {
    pthread_t thread;
    pthread_create(&thread, NULL, publish, NULL);
    for (; !is_ready; rounds++)
        if (pauses) pause_cpu();
    printf("%ld rounds\n", rounds);
    return !value;
}

static void *work_until_ready(void *unused) {
    for (unsigned seed = 1; !is_ready;) rounds += rand_r(&seed);
    return unused;
}

static int stop_busy_worker(void) {
    pthread_t thread;
    pthread_create(&thread, NULL, work_until_ready, NULL);
    sleep(2);
    is_ready = 1;
    return pthread_join(thread, NULL);
}

/* It notices the queue so rarely that no sleep in the loop helps. Every block of the loop runs for each slot, which is
 * why it uses `|`. A block that ran once per round would be a good place to sleep, if the engine happened to see it. */
static void *poll_queue(void *unused) {
    sem_wait(&work);
    for (long slot = 0; (slot % SLOTS_PER_ROUND != 0) | (announced > queued); slot++) rounds++;
    return unused;
}

/* The worker polls only if it runs between the two steps. Without the second, it polls forever. */
static int poll_in_long_rounds(void) {
    pthread_t thread;
    sem_init(&work, 0, 1);
    pthread_create(&thread, NULL, poll_queue, NULL);
    announced++;
    if (is_sound) queued++; /* the second step */
    return pthread_join(thread, NULL);
}

static void *compute(void *unused) {
    for (volatile long i = 0; i < 400000000; i++) continue;
    sem_post(&work);
    return unused;
}

static int await_computation(void) {
    pthread_t thread;
    sem_init(&work, 0, 0);
    pthread_create(&thread, NULL, compute, NULL);
    getpgid(0);
    return sem_timedwait(&work, &(struct timespec){.tv_sec = time(NULL) + 5}) != 0;
}

static int poll_beside_computation(void) {
    pthread_t thread;
    sem_init(&work, 0, 0);
    pthread_create(&thread, NULL, compute, NULL);
    while (sem_trywait(&work)) usleep(100);
    return 0;
}

static atomic_int is_locked;

static void *stop_when_unlocked(void *unused) {
    usleep(1000);
    while (is_locked) usleep(5000);
    is_ready = 1;
    return unused;
}

/* It takes and releases the lock in each round. In the least state of its cycle, it has it for one value of `state`. */
static int spin_with_lock(long state) {
    pthread_t thread;
    pthread_create(&thread, NULL, stop_when_unlocked, NULL);
    while (!is_ready) {
        is_locked = state;
        is_locked = !state;
    }
    return pthread_join(thread, NULL);
}

static int loop_back(int type) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t size = sizeof address;
    int receiver = socket(AF_INET, type, 0), sender = socket(AF_INET, type, 0);
    if (bind(receiver, (void *)&address, size) || getsockname(receiver, (void *)&address, &size)) abort();
    if (type == SOCK_STREAM) listen(receiver, 1);
    if (connect(sender, (void *)&address, size)) abort();
    if (type == SOCK_STREAM) receiver = accept(receiver, NULL, NULL);
    for (char sent = 0; sent < 20; sent++) send(sender, &sent, 1, 0);
    for (char expected = 0, received; expected < 20; expected++) {
        poll(&(struct pollfd){receiver, POLLIN, 0}, 1, is_sound ? -1 : 3);
        if (recv(receiver, &received, 1, MSG_DONTWAIT) != 1 || received != expected) return 1;
    }
    return 0;
}

int main(int argc, char **argv) {
    is_sound = argc > 2;
    if (!strcmp(argv[1], "spin")) return spin(0);
    if (!strcmp(argv[1], "back_off")) return spin(40);
    if (!strcmp(argv[1], "long_rounds")) return poll_in_long_rounds();
    if (!strcmp(argv[1], "count")) return spin_and_count(0);
    if (!strcmp(argv[1], "count_pauses")) return spin_and_count(1);
    if (!strcmp(argv[1], "busy_worker")) return stop_busy_worker();
    if (!strcmp(argv[1], "compute")) return await_computation();
    if (!strcmp(argv[1], "compute_and_poll")) return poll_beside_computation();
    if (!strcmp(argv[1], "lock_first")) return spin_with_lock(1);
    if (!strcmp(argv[1], "unlock_first")) return spin_with_lock(0);
    if (!strcmp(argv[1], "udp")) return loop_back(SOCK_DGRAM);
    if (!strcmp(argv[1], "tcp")) return loop_back(SOCK_STREAM);
    while (!strcmp(argv[1], "calls")) getpgid(0);
    return 0;
}
