/* The parts that every other folder uses. They call nothing outside this folder. */
#pragma once
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <sched.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ptrace.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#include "arch/arch.h"
#include "guest/shared.h"

#define NEVER UINT64_MAX
#define NODES 256 /* Node 0 is the harness. */
#define CPUS 2
#define MEMORY_BYTES (8ul << 30)
#define TICK_NS (10 * MILLISECOND)
#define PATH_BYTES 4096
#define ENGINE_FAILED 125

#define MIN(a, b) ((a) < (b) ? (a) : (b))
#define MAX(a, b) ((a) > (b) ? (a) : (b))
#define LENGTH(array) (sizeof(array) / sizeof *(array))
#define SIGNAL_BIT(number) (1ul << ((number) - 1))
#define MUST(ok) ((ok) ? (void)0 : fail("internal error at %s:%d: %s: %s", __FILE__, __LINE__, #ok, strerror(errno)))

/* Return from the calling function with the result of a step, unless that is 0. */
#define TRY(step)                                                                                                      \
    do {                                                                                                               \
        long outcome = (step);                                                                                         \
        if (outcome) return outcome;                                                                                   \
    } while (0)

/* The options, which main.c sets. */
typedef enum {
    TRIAL_MODE,   /* The first process is the harness, which starts the nodes. */
    COMMAND_MODE, /* The first process is a user's command (sandbox/command.c). */
} Mode;

typedef struct {
    Mode mode;
    u64 seed, until, branch_at, branch_seed, trace_from, trace_origin, spin_seconds, restless_calls, capture_bytes;
    u64 lag_seconds, flow_from, flow_process, flow_buffer;
    u64 inspector, disassembler, parking; /* Sockets to the caller, or 0. */
    u64 template;                         /* The engine that keeps the template of the harness, or 0. */
    const char *report, *trace, *capture, *flow, *import, *export;
    const char *directory, *program, *tables; /* These and the next line are for a command (sandbox/command.c). */
    u64 date, user, group, surveys, stop_at_hold, is_unscheduled, ends_at_deadlock, omits_paths, finds_spins;
    u64 start;                 /* The virtual time at which the template was parked. */
    const char *selection;     /* The content of SELECTION_FILE. */
    const char *subtest;       /* See holds/subtests.c. */
    u64 work_max, polling_max; /* See pace.c and spin.c. Each is in nanoseconds, or 0. */
    char **shares, **sources, **stand_ins, **known_hashes, **command;
    bool *is_layer; /* For each share. */
    size_t share_count, stand_in_count, known_hash_count;
} Options;
extern Options options;
extern volatile sig_atomic_t stop_requested;

static inline bool is_command(void) {
    return options.mode == COMMAND_MODE;
}

/* containers.c */
typedef struct {
    struct Entry *entries;
    size_t capacity, count;
} Map;
void *allocate(size_t size);
void *resize(void *memory, size_t count, size_t size);
void *map_get(const Map *map, u64 device, u64 inode);
void map_put(Map *map, u64 device, u64 inode, void *value);

/* random.c */
typedef enum { SCHEDULE, ENTROPY, NETWORK, DISK, PREEMPTION, STREAMS } Stream;
u64 mix(u64 hash, u64 word);
void seed_streams(u64 seed);
u64 draw(Stream stream, u64 bound);
void fill_random(void *data, size_t size);

/* report.c */
void open_report(const char *path, void (*end_failed_run)(void));
void report(const char *format, ...) __attribute__((format(printf, 1, 2)));
void flush_report(void);
bool close_report(void);
void report_input(const char *path);
_Noreturn void fail(const char *format, ...) __attribute__((format(printf, 1, 2)));
