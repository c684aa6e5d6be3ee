/* The counter and the pause instruction, on x86-64 and on arm64. */
#ifdef __x86_64__
#include <x86intrin.h>
#define read_counter __rdtsc
#define pause_cpu _mm_pause
#else
#define pause_cpu() __asm__ volatile("isb")
static inline unsigned long long read_counter(void) {
    unsigned long long count;
    __asm__ volatile("mrs %0, cntvct_el0" : "=r"(count));
    return count;
}
#endif
