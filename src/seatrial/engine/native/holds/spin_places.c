/* Blocks at which the threads of a command spin although their state never repeats, as in a loop that counts its
 * rounds.
 *
 * spin.c can only name such a block, because it interrupts the loop at a real time. polling.py then repeats the run
 * with a breakpoint there. A thread that passes it often in one turn sleeps, at a point that a replay finds again.
 */
#include "holds/holds.h"

#define PLACES_MAX 16
#define ROUNDS_PER_TURN 16
#define PAUSES_PER_TURN 64 /* A back-off looks only after several of them. */
#define SLEEP_NS_MIN (100 * MICROSECOND)
#define SLEEP_SHARE 4   /* A thread sleeps for this fraction of the time for which it has spun. */
#define SLEEPS_MAX 1000 /* After this many, the threads run freely, because they are probably computing. */

static struct {
    u64 hash, offset;
} places[PLACES_MAX];
static size_t place_count;
static u64 sleeps, first_sleep, last_wake_up;

/* Parse "HASH OFFSET". */
bool add_spin_place(const char *text) {
    if (place_count == PLACES_MAX) return false;
    if (sscanf(text, "%lx %lu", &places[place_count].hash, &places[place_count].offset) != 2) return false;
    place_count++;
    return true;
}

/* Called before a program gets its first breakpoints. */
void mark_spin_places(Program *program, u64 hash) {
    for (size_t i = 0; i < place_count; i++) {
        Block *block = places[i].hash == hash ? block_with_offset(program, places[i].offset) : NULL;
        if (!block) continue;
        block->is_spin_place = true;
        block->disarmed = false;
    }
}

bool counts_spins(void) {
    return sleeps < SLEEPS_MAX;
}

/* Count a visit to a spin place or to a `pause`. Return whether the thread has made enough of them for one turn. */
bool has_spun_enough(Thread *t, const Block *block) {
    t->spins++;
    return t->spins >= (entry_of(block)->traits & PAUSE ? PAUSES_PER_TURN : ROUNDS_PER_TURN);
}

/* Called when a thread is at a spin place. Return whether it now sleeps. */
bool visit_spin_place(Thread *t, const Block *block) {
    if (!has_spun_enough(t, block)) return false;
    t->spinning_since = t->spinning_since ?: NOW;
    delay_thread(t, SPINNING_IDLY, NOW + MAX(SLEEP_NS_MIN, (NOW - t->spinning_since) / SLEEP_SHARE));
    if (!sleeps) first_sleep = NOW;
    sleeps++;
    last_wake_up = MAX(last_wake_up, t->delayed_until);
    return true;
}

static int preference_for(const Block *block) {
    uint32_t traits = entry_of(block)->traits;
    if (traits & (EMULATED | PYTHON_LOCK)) return 0;
    if (traits & PAUSE) return 3;
    return traits & OWN_CODE ? 2 : 1;
}

/* Return the better of two blocks of a loop, either of which may be NULL. The order of the calls does not matter. */
const Block *better_spin_place(const Block *best, const Block *other) {
    if (!other || !preference_for(other)) return best;
    if (!best) return other;
    int advantage = preference_for(other) - preference_for(best);
    if (advantage) return advantage > 0 ? other : best;
    return entry_of(other)->offset < entry_of(best)->offset ? other : best;
}

/* End the run, so that it can be repeated with a further spin place. */
_Noreturn void abandon_for_spin_place(const Block *block) {
    report("spin_place %d %u", block->program->number, entry_of(block)->offset);
    finish("polling", 0);
}

void report_spins(void) {
    if (sleeps) report("spun %lu %d", MIN(last_wake_up, NOW) - first_sleep, !counts_spins());
}
