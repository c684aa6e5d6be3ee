/* The interface through which a language's runtime makes the lines of a command's own code places for holds.
 * holds/line_places.c is its other side.
 *
 * 1. A runtime calls `visit_line` before each such line, whatever the schedule, because counting must not change a run.
 * 2. Visits are counted in the memory that the engine shares with all processes. A thread stops only at the first visit
 *    to a line, and at those that may get a hold. A runtime therefore keeps no state that concerns the engine.
 * 3. Lines take virtual time, and a turn has a limited number of them. A loop that waits for another thread thus ends.
 */
#pragma once
#include "guest/control.h"
#include "guest/shared.h"

#define LINE_REQUEST 0x656e696cul /* The first argument of each request. The second is one of these: */
enum { REACH_LINE, AWAIT_HOLD, END_TURN, ANNOUNCE_RUNTIME, ANNOUNCE_ALONE, ANNOUNCE_CALLS };

#define LINE_KEY_BITS 52 /* Keys are stored as numbers in JSON. */

/* A function of the project. The texts are in UTF-8, and `key` is the result of `function_key`. */
typedef struct {
    uint64_t key;
    const char *file, *name;
} Function;

typedef struct {
    const Function *function;
    int line;
} SourceLine;

#define CALLS_MAX 8

/* A thread's calls in the project's code, the innermost first. */
typedef struct {
    int count;
    bool awaits_lock;
    SourceLine lines[CALLS_MAX];
} Calls;

static inline long request_for_lines(long request, long first, long second, long third) {
    return raw_call(SYS_control_by_name, LINE_REQUEST, request, first, second, third);
}

static inline uint64_t hash_text(uint64_t hash, const char *text) {
    do hash = (hash ^ (unsigned char)*text) * 0x100000001b3; /* FNV-1a */
    while (*text++);
    return hash;
}

static inline uint64_t function_key(const char *file, const char *name) {
    return hash_text(hash_text(0xcbf29ce484222325, file), name);
}

/* The result is never 0, which marks a free counter. */
static inline uint64_t line_key(const Function *function, int line) {
    return ((function->key + line) * 0x9e3779b97f4a7c15) >> (64 - LINE_KEY_BITS) ?: 1;
}

/* Return the counter of a line, or else the free one that it would get. */
static inline LineCounter *find_line_counter(Shared *page, uint64_t key) {
    uint64_t index = key % LINE_COUNTERS;
    while (page->lines[index].key && page->lines[index].key != key) index = (index + 1) % LINE_COUNTERS;
    return &page->lines[index];
}

/* Count a visit. If the result is true, release any lock that the runtime's other threads need, and call `await_hold`.
 */
static inline bool visit_line(const Function *function, int line) {
    Shared *page = (Shared *)SHARED_ADDRESS;
    if (page->counts_lines && --page->lines_left < 0) request_for_lines(END_TURN, 0, 0, 0);
    if (!page->counts_lines) return false;
    LineCounter *counter = find_line_counter(page, line_key(function, line));
    counter->visits++;
    return counter->visits >= counter->next_stop && request_for_lines(REACH_LINE, (long)function, line, 0) > 0;
}

static inline void await_hold(void) {
    request_for_lines(AWAIT_HOLD, 0, 0, 0);
}

/* Report that this process's lines will be places, or with a `problem` why they cannot be. */
static inline void announce_runtime(const char *problem) {
    request_for_lines(ANNOUNCE_RUNTIME, (long)problem, 0, 0);
}

/* Report whether all threads of this process but one are the runtime's own. No visit counts because of those. */
static inline void announce_alone(bool is_alone) {
    request_for_lines(ANNOUNCE_ALONE, is_alone, 0, 0);
}

/* Report where the runtime keeps this thread's calls up to date. It does so if the engine cannot read its stacks. */
static inline void announce_calls(const Calls *calls) {
    request_for_lines(ANNOUNCE_CALLS, (long)calls, 0, 0);
}
