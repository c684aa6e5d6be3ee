/* A node announces that it leads before it has set up its term. An observer looks once after each election. */
#include <assert.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdatomic.h>

static atomic_int leading_term, prepared_term;
static sem_t elected, observed;

static void prepare(int term) {
    prepared_term = term;
}

static void *observe(void *unused) {
    for (int term = 1; term <= 5; term++) {
        sem_wait(&elected);
        if (leading_term == term) assert(prepared_term == term);
        sem_post(&observed);
    }
    return unused;
}

int main(void) {
    pthread_t thread;
    sem_init(&elected, 0, 0);
    sem_init(&observed, 0, 0);
    pthread_create(&thread, NULL, observe, NULL);
    for (int term = 1; term <= 5; term++) {
        sem_post(&elected);
        leading_term = term;
        prepare(term);
        sem_wait(&observed);
    }
    pthread_join(thread, NULL);
    return 0;
}
