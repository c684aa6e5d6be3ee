/* The memory that the engine shares with every traced process, and the clock arithmetic that both sides use. */
#pragma once
#include "arch/arch.h"

#define SHARED_ADDRESS (VDSO_ADDRESS + VDSO_SIZE)
#define SHARED_SIZE sizeof(Shared)
#define LINE_COUNTERS (1 << 17)

#define MICROSECOND 1000ul
#define MILLISECOND 1000000ul
#define SECOND 1000000000ul
#define MILLION 1000000ul
#define UPTIME (1000 * SECOND)      /* The monotonic clock at the start of a run. */
#define EPOCH (1800000000 * SECOND) /* The wall clock minus the monotonic clock. */
#define CLOCK_READ_NS 200ul
#define SLOW_CLOCK_READ_NS (2 * MICROSECOND)
#define SLOW_CLOCK_READ_PERIOD 7
#define AT_WALL_CLOCK 0x6b636f6c63ul /* The first argument of a yield by which the vDSO reports a site. */

/* One node's clock. Its monotonic time was `base` at the virtual time `since`. */
typedef struct {
    uint64_t since, base;
    int64_t drift_ppm, wall_offset;
} Clock;

/* The visits to one line of a command (guest/lines.h). */
typedef struct {
    uint64_t key;
    uint32_t visits;
    uint32_t next_stop; /* The number of the next visit that the engine must see. */
} LineCounter;

typedef struct {
    uint64_t now;         /* Virtual nanoseconds since the start of the run. */
    int64_t budget;       /* The clock reads that are left before the running thread must yield. */
    uint64_t reads;       /* The clock reads since the engine last collected them. */
    uint64_t phase;       /* The clock reads since the last slow one. */
    Clock clock;          /* The clock of the running thread's node. */
    uint64_t scratch[64]; /* Arguments of the calls that the engine makes in a thread's name. */
    uint64_t clock_sites; /* Whether the running thread must yield at each read of the wall clock. */
    bool is_command;
    bool counts_lines;  /* Whether the running thread's visits to lines count. */
    int64_t lines_left; /* The number of such visits after which its turn ends. */
    LineCounter lines[LINE_COUNTERS];
} Shared;

/* Computation takes no time, so a loop that doubles its work until that takes a microsecond, as in .NET, needs some
 * slow reads to end. The period is odd, because such a loop reads the clock in pairs. */
static inline void charge_clock_read(Shared *page) {
    page->phase = (page->phase + 1) % SLOW_CLOCK_READ_PERIOD;
    page->now += page->phase ? CLOCK_READ_NS : SLOW_CLOCK_READ_NS;
}

static inline int is_wall_clock(long id) {
    return id == 0 || id == 5 || id == 8 || id == 11; /* CLOCK_REALTIME, its coarse and alarm forms, and CLOCK_TAI */
}

static inline int is_cpu_clock(long id) {
    return id < 0 || id == 2 || id == 3;
}

static inline int is_known_clock(long id) {
    return id < 10 || id == 11;
}

static inline uint64_t clock_value(const Clock *clock, uint64_t now, long id) {
    uint64_t elapsed = now - clock->since, rate = MILLION + clock->drift_ppm;
    uint64_t local = clock->base + elapsed / MILLION * rate + elapsed % MILLION * rate / MILLION;
    if (is_wall_clock(id)) return EPOCH + UPTIME + local + clock->wall_offset;
    return UPTIME + local;
}
