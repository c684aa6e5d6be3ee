/* Two threads take two locks in opposite orders. */
#include <pthread.h>

static pthread_mutex_t log_lock = PTHREAD_MUTEX_INITIALIZER, state_lock = PTHREAD_MUTEX_INITIALIZER;

static void *snapshot(void *unused) {
    pthread_mutex_lock(&state_lock);
    pthread_mutex_lock(&log_lock);
    pthread_mutex_unlock(&log_lock);
    pthread_mutex_unlock(&state_lock);
    return unused;
}

int main(void) {
    pthread_t thread;
    pthread_create(&thread, NULL, snapshot, NULL);
    pthread_mutex_lock(&log_lock);
    pthread_mutex_lock(&state_lock);
    pthread_mutex_unlock(&state_lock);
    pthread_mutex_unlock(&log_lock);
    pthread_join(thread, NULL);
    return 0;
}
