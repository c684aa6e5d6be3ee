/* A leader's commit index, and a test of it that almost always passes. See `seatrial docs stress`. */
#include <assert.h>
#include <pthread.h>

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static long commit_index;

static long get_commit_index(void) {
    pthread_mutex_lock(&lock);
    long index = commit_index;
    pthread_mutex_unlock(&lock);
    return index;
}

/* Called when a follower has stored the entries up to an index. The commit index must never go back. */
static void *on_acknowledged(void *argument) {
    long index = *(long *)argument;
    if (index > get_commit_index()) {
        pthread_mutex_lock(&lock);
        commit_index = index;
        pthread_mutex_unlock(&lock);
    }
    return NULL;
}

int main(void) {
    long indexes[] = {7, 9};
    pthread_t followers[2];
    for (int i = 0; i < 2; i++) pthread_create(&followers[i], NULL, on_acknowledged, &indexes[i]);
    for (int i = 0; i < 2; i++) pthread_join(followers[i], NULL);
    assert(get_commit_index() == 9);
    return 0;
}
