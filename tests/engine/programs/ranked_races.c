/* Races among many unrelated locks or calls: ranked_races CASE. A failure exits with status 1. -DFIXED has none. */
#include <fcntl.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#ifndef FIXED
#define FIXED 0
#endif
#define PASS(lock) pthread_mutex_lock(&lock), pthread_mutex_unlock(&lock);
#define FOUR(x) x x x x
#define ROUNDS 25

static pthread_mutex_t registry = PTHREAD_MUTEX_INITIALIZER, meter = PTHREAD_MUTEX_INITIALIZER;
static sem_t announced, checked;
static int registered;

/* Every round passes the same places. */
static void announce(int is_early) {
    pthread_mutex_lock(&registry);
    registered += !is_early;
    pthread_mutex_unlock(&registry);
    sem_post(&announced);
    pthread_mutex_lock(&registry);
    registered += is_early;
    pthread_mutex_unlock(&registry);
}

/* Only the last round announces too early. */
static void *peer(void *rounds) {
    for (long round = 1; round <= (long)rounds; round++) {
        announce(!FIXED && round == (long)rounds);
        sem_wait(&checked);
    }
    return NULL;
}

static int check_rounds(long rounds) {
    pthread_t thread;
    pthread_create(&thread, NULL, peer, (void *)rounds);
    for (long round = 1; round <= rounds; round++) {
        sem_wait(&announced);
        if (round == 1) {
            FOUR(FOUR(PASS(meter)))
        }
        pthread_mutex_lock(&registry);
        if (registered != round) return 1;
        pthread_mutex_unlock(&registry);
        sem_post(&checked);
    }
    return pthread_join(thread, NULL);
}

/* The page exists, and is empty, before its text arrives. Many other calls follow. */
static void *use_page(void *unused) {
    struct stat status;
    if (!stat("page", &status)) return status.st_size ? NULL : "empty";
    char draft[] = "draft-XXXXXX", byte;
    write(FIXED ? mkstemp(draft) : open("page", O_WRONLY | O_CREAT, 0644), "text", 4);
    if (FIXED) link(draft, "page");
    for (int i = 0, noise = open("/dev/null", O_RDONLY); i < 100; i++) read(noise, &byte, 1);
    return unused;
}

static int share_page(void) {
    pthread_t thread;
    void *theirs;
    pthread_create(&thread, NULL, use_page, NULL);
    void *ours = use_page(NULL);
    return pthread_join(thread, &theirs) || ours || theirs;
}

/* It stays busy until the other thread has passed all of its locks. */
static void *churn(void *unused) {
    while (sem_trywait(&checked)) getpgid(0);
    return unused;
}

static int outlast_churn(void) {
    pthread_t thread;
    pthread_create(&thread, NULL, churn, NULL);
    FOUR(FOUR(FOUR(PASS(meter))))
    sem_post(&checked);
    return pthread_join(thread, NULL);
}

int main(int argc, char **argv) {
    sem_init(&announced, 0, 0);
    sem_init(&checked, 0, 0);
    if (argc != 2) return 2;
    if (!strcmp(argv[1], "churn")) return outlast_churn();
    if (!strcmp(argv[1], "page")) return share_page();
    return check_rounds(strcmp(argv[1], "late_round") ? 1 : ROUNDS);
}
