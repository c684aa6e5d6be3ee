/* Two threads increment a counter without a lock. The race is inside one basic block, where no hold can be. */
#include <assert.h>
#include <pthread.h>

static volatile long applied;

static void *apply(void *unused) {
    for (int i = 0; i < 100000; i++) applied++;
    return unused;
}

int main(void) {
    pthread_t thread;
    pthread_create(&thread, NULL, apply, NULL);
    apply(NULL);
    pthread_join(thread, NULL);
    assert(applied == 200000);
    return 0;
}
