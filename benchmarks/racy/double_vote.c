/* A voter checks and records its vote in two steps. The test first waits for an election timeout, as such tests do. */
#include <assert.h>
#include <pthread.h>
#include <stdatomic.h>
#include <unistd.h>

static atomic_int voted_for, votes;

static void grant(int candidate) {
    voted_for = candidate;
    votes++;
}

static void *campaign(void *candidate) {
    usleep(150000);
    if (!voted_for) grant(*(int *)candidate);
    return NULL;
}

int main(void) {
    int candidates[] = {1, 2};
    pthread_t threads[2];
    for (int i = 0; i < 2; i++) pthread_create(&threads[i], NULL, campaign, &candidates[i]);
    for (int i = 0; i < 2; i++) pthread_join(threads[i], NULL);
    assert(votes == 1);
    return 0;
}
