/* The replacement vDSO. It reads virtual time without a context switch, but a loop that polls the clock still yields.
 */
#include <sys/syscall.h>

#include "shared.h"

static uint64_t read_clock(long id) {
    Shared *shared = (Shared *)SHARED_ADDRESS;
    if (--shared->budget < 0) {
        long call = SYS_sched_yield;
        __asm__ volatile("syscall" : "+a"(call) : : "rcx", "r11", "memory");
    }
    shared->reads++;
    charge_clock_read(shared);
    return clock_value(&shared->clock, shared->now, id);
}

/* Let the engine hold the thread here. `frame` is the frame pointer of the vDSO's caller. */
static void report_site(uint64_t frame) {
    long call = SYS_sched_yield;
    __asm__ volatile("syscall" : "+a"(call) : "D"(AT_WALL_CLOCK), "S"(frame) : "rcx", "r11", "memory");
}

int __vdso_clock_gettime(int id, long *out) {
    if (is_cpu_clock(id) || !is_known_clock(id)) {
        long result = SYS_clock_gettime;
        __asm__ volatile("syscall" : "+a"(result) : "D"((long)id), "S"(out) : "rcx", "r11", "memory");
        return result;
    }
    const Shared *shared = (Shared *)SHARED_ADDRESS;
    if (shared->clock_sites && is_wall_clock(id)) report_site(*(uint64_t *)__builtin_frame_address(0));
    uint64_t time = read_clock(id);
    out[0] = time / SECOND;
    out[1] = time % SECOND;
    return 0;
}

int __vdso_gettimeofday(long *out, int *zone) {
    uint64_t time = read_clock(0);
    if (out) {
        out[0] = time / SECOND;
        out[1] = time % SECOND / MICROSECOND;
    }
    if (zone) zone[0] = zone[1] = 0;
    return 0;
}

long __vdso_time(long *out) {
    long seconds = read_clock(0) / SECOND;
    if (out) *out = seconds;
    return seconds;
}

int __vdso_getcpu(unsigned *cpu, unsigned *node) {
    if (cpu) *cpu = 0;
    if (node) *node = 0;
    return 0;
}
