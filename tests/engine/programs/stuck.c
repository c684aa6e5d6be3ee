/* Gets stuck or crashes: stuck MODE IDLE_THREADS QUEUED_THREADS */
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static pthread_mutex_t first = PTHREAD_MUTEX_INITIALIZER, second = PTHREAD_MUTEX_INITIALIZER;
static const char *mode;
int *volatile nowhere;

#define SEPARATE __attribute__((noinline))

SEPARATE static void transfer(pthread_mutex_t *from, pthread_mutex_t *to) {
    pthread_mutex_lock(from);
    usleep(1000);
    pthread_mutex_lock(to);
    exit(0);
}

SEPARATE static void audit(void) {
    usleep(5000);
    pthread_mutex_lock(&first);
    exit(0);
}

SEPARATE static void crash(char *text) {
    if (!strcmp(mode, "segv")) *nowhere = 1;
    if (!strcmp(mode, "segv-in-libc")) *text = strlen((char *)nowhere);
    if (!strcmp(mode, "abort")) abort();
}

static void *forwards(void *unused) { return transfer(&first, &second), unused; }
static void *backwards(void *unused) { return transfer(&second, &first), unused; }
static void *queued(void *unused) { return audit(), unused; }
static void *idle(void *unused) { return pause(), unused; }

int main(int argc, char **argv) {
    pthread_t thread;
    mode = argv[1];
    crash(argv[0]);
    for (int i = 0; i < atoi(argv[2]); i++) pthread_create(&thread, NULL, idle, NULL);
    for (int i = 0; i < atoi(argv[3]); i++) pthread_create(&thread, NULL, queued, NULL);
    if (!strcmp(mode, "deadlock")) {
        pthread_create(&thread, NULL, forwards, NULL);
        pthread_create(&thread, NULL, backwards, NULL);
    }
    sleep(100);
}
