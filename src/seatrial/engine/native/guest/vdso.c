/* The replacement vDSO. It reads virtual time without a context switch, but a loop that polls the clock still yields.
 */
#include "guest/shared.h"

static uint64_t read_clock(long id) {
    Shared *shared = (Shared *)SHARED_ADDRESS;
    if (--shared->budget < 0) raw_call(SYS_sched_yield, 0, 0, 0, 0, 0);
    shared->reads++;
    charge_clock_read(shared);
    return clock_value(&shared->clock, shared->now, id);
}

/* Let the engine hold the thread here. `frame` is the frame pointer of the vDSO's caller. */
static void report_site(uint64_t frame) {
    raw_call(SYS_sched_yield, AT_WALL_CLOCK, frame, 0, 0, 0);
}

int VDSO_NAME(clock_gettime)(int id, long *out) {
    if (is_cpu_clock(id) || !is_known_clock(id)) return raw_call(SYS_clock_gettime, id, (long)out, 0, 0, 0);
    const Shared *shared = (Shared *)SHARED_ADDRESS;
    if (shared->clock_sites && is_wall_clock(id)) report_site(*(uint64_t *)__builtin_frame_address(0));
    uint64_t time = read_clock(id);
    out[0] = time / SECOND;
    out[1] = time % SECOND;
    return 0;
}

int VDSO_NAME(gettimeofday)(long *out, int *zone) {
    uint64_t time = read_clock(0);
    if (out) {
        out[0] = time / SECOND;
        out[1] = time % SECOND / MICROSECOND;
    }
    if (zone) zone[0] = zone[1] = 0;
    return 0;
}

long VDSO_NAME(time)(long *out) {
    long seconds = read_clock(0) / SECOND;
    if (out) *out = seconds;
    return seconds;
}

int VDSO_NAME(getcpu)(unsigned *cpu, unsigned *node) {
    if (cpu) *cpu = 0;
    if (node) *node = 0;
    return 0;
}
