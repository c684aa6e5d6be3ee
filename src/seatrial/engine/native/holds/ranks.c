/* Draws the holds of a ranked schedule, which is PCT (probabilistic concurrency testing) with priorities for tasks.
 *
 * 1. A task is a goroutine, or else a thread. Each has a random rank, which it may change at a place.
 * 2. A task is held at each ranked place, for a range of the visits to that place.
 * 3. When no thread can run, the hold of the highest rank ends (hurrying.c). The task of the lowest rank is therefore
 *    late at all of its places, and the chance of a failure does not depend on the number of places.
 * 4. In lockstep, a hold's rank depends on its age instead, so all tasks check something before any of them acts.
 * 5. Threads can keep each other busy until a hold runs out. That is costly, and brings timers nearer, so the ranking
 *    ends if it happens often.
 * 6. Each hold is reported as it begins. The list of these holds gives the same run without a ranking.
 */
#include "holds/holds.h"

#define DURATION_NS (4 * MILLISECOND)
#define HOLDS_MAX 4000
#define BUSY_PERIODS_MAX 8
#define RANK_MAX UINT32_MAX

/* The fields of Go's `runtime.g`, as indexes of words. Its status is followed by its ID. */
enum { G_SELF = 9, G_FIRST_STATUS = 18, G_LAST_STATUS = 19 /* in Go 1.23 and 1.24 */, G_WORDS = 21 };
enum { G_RUNNING = 2, G_IN_CALL = 3, G_SCANNED = 0x1000 };

static struct {
    u64 seed, is_reversed, period, spread, first_visit, last_visit;
} ranking; /* as in schedules.py */
static u64 drawn_count, busy_periods, busy_until;

/* Parse "SEED IS_REVERSED PERIOD SPREAD FIRST_VISIT LAST_VISIT". */
bool set_ranking(const char *text) {
    return sscanf(text, "%lu %lu %lu %lu %lu %lu", &ranking.seed, &ranking.is_reversed, &ranking.period,
                  &ranking.spread, &ranking.first_visit, &ranking.last_visit) == 6;
}

/* Return the last visit to a ranked place at which a task can still be held, or 0. */
u64 last_ranked_visit(void) {
    return drawn_count < HOLDS_MAX && busy_periods < BUSY_PERIODS_MAX ? ranking.last_visit : 0;
}

/* Return the first visit after this one at which a task can be held, or NEVER. */
u64 next_ranked_visit(u64 visit) {
    return visit < last_ranked_visit() ? MAX(visit + 1, ranking.first_visit) : NEVER;
}

/* Called when a ranked hold has lasted for its whole duration. Holds that overlap count once. */
void note_expired_rank(void) {
    if (NOW < busy_until) return;
    busy_until = NOW + DURATION_NS;
    busy_periods++;
}

/* Return the ID of the goroutine that a thread runs, or 0. Go reuses the record of a goroutine, but not its ID. */
static u64 goroutine_of(const Thread *t) {
    if (!runs_go(t->process)) return 0;
    Regs regs = t->regs;
    if (!t->in_call) get_registers(t->tid, &regs);
    u64 words[G_WORDS];
    if (!peek(t, GOROUTINE(regs), words, sizeof words) || words[G_SELF] != GOROUTINE(regs)) return 0;
    for (int at = G_FIRST_STATUS; at <= G_LAST_STATUS; at++) {
        u64 status = words[at] & ~G_SCANNED;
        if (status == G_RUNNING || status == G_IN_CALL) return words[at + 1];
    }
    return 0;
}

/* These numbers come from no stream, because a replay does not draw them. */
static u64 number_for(u64 first, u64 second) {
    return mix(mix(mix(mix(0, ranking.seed), first), second), 0) >> 16;
}

static u64 rank_of(const Thread *t) {
    static Map changes; /* For each task, the number of the hold at which it last got a new rank. */
    u64 goroutine = goroutine_of(t), thread = goroutine ? t->process->pid : t->tid;
    if (ranking.period && number_for(0, drawn_count) % ranking.period == 0)
        map_put(&changes, thread, goroutine, (void *)drawn_count);
    u64 rank = number_for(mix(thread, 0) + goroutine, (u64)map_get(&changes, thread, goroutine)) % RANK_MAX;
    return ranking.is_reversed ? RANK_MAX - rank : 1 + rank;
}

static u64 rank_in_lockstep(void) {
    return RANK_MAX - drawn_count - number_for(0, drawn_count) % ranking.spread;
}

/* Fill in the hold for a visit to a ranked place. Return false if the task passes freely. */
bool draw_ranked_hold(const Thread *t, const Place *place, u64 visit, Hold *hold) {
    if (visit < ranking.first_visit || visit > last_ranked_visit() || !may_await_another(t)) return false;
    drawn_count++;
    u64 rank = ranking.spread ? rank_in_lockstep() : rank_of(t);
    *hold = (Hold){.place = *place, .visit = visit, .duration = DURATION_NS, .rank = rank};
    return true;
}
