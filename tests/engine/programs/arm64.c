/* arm64 MODE: uses an instruction that the engine must handle on arm64. */
#include <pthread.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "processor.h"

static int lock = 1;
static long count;

static void *acquire(void *result) {
    while (__atomic_exchange_n(&lock, 1, __ATOMIC_ACQUIRE)) continue;
    return result;
}

static void spin(void) {
    pthread_t thread;
    pthread_create(&thread, NULL, acquire, NULL);
    usleep(1000);
    __atomic_store_n(&lock, 0, __ATOMIC_RELEASE);
    pthread_join(thread, NULL);
    puts("acquired");
}

static void counter(void) {
    unsigned long frequency, before = read_counter();
    __asm__ volatile("mrs %0, cntfrq_el0" : "=r"(frequency));
    sleep(1);
    while (read_counter() - before < frequency + frequency / 100000) continue;
    sleep(2);
    printf("%lu Hz, slept %llu s\n", frequency, (read_counter() - before) / frequency);
}

/* A signature has so few bits that one pointer may get a signature of zeros. */
static void sign(void) {
    unsigned long signatures = 0;
    for (unsigned long pointer = 0; pointer < 64; pointer++) {
        register unsigned long signed_pointer __asm__("x17") = pointer;
        __asm__ volatile("hint #8" : "+r"(signed_pointer)); /* pacia1716 */
        signatures |= signed_pointer ^ pointer;
    }
    puts(signatures ? "signed" : "plain");
}

int main(int argc, char **argv) {
    if (argc != 2) return 2;
    if (!strcmp(argv[1], "spin")) spin();
    if (!strcmp(argv[1], "counter")) counter();
    if (!strcmp(argv[1], "sign")) sign();
    if (!strcmp(argv[1], "count")) {
        while (__atomic_add_fetch(&count, 1, __ATOMIC_RELAXED) < 20000000) continue;
        printf("%ld\n", count);
    }
}
