/* Lets the other threads of a command use a hold that only changes the order, although the clock must not jump.
 *
 * When no thread can run during such a hold, the first of these happens:
 *
 * 1. A thread that is waking up does so at once.
 * 2. A Python thread stops waiting for the interpreter's lock, and asks for it.
 * 3. A nap ends.
 * 4. A spinning thread looks again, if another thread has run since it last did.
 * 5. The hold of the highest rank, or else the one that would end first, does so now. The spinning threads then look
 *    before the next one ends.
 */
#include "holds/holds.h"
#include "calls/calls.h"
#include "inspection/inspection.h"

#define NAP_NS_MAX (160 * MICROSECOND)       /* A shorter wait does not measure time: it lets other threads run. */
#define RANKED_NAP_NS_MAX (10 * MICROSECOND) /* Ranked holds are many, so they do not wait for Go's monitor thread. */
#define NAPS_PER_HOLD 4                      /* Go takes a goroutine from a held thread only after a nap. */
#define SPIN_NS (20 * MICROSECOND)
#define SPIN_NS_MAX (5 * MILLISECOND)

static u64 working_turns; /* Those that did not end in a spin. */

/* Called when a hold begins. */
void allow_hurrying(void) {
    EACH_THREAD(t) t->hurried_naps = 0;
}

void note_end_of_turn(Thread *t) {
    if (is_delayed(t, SPINNING_IDLY)) {
        t->seen_turns = working_turns;
        return;
    }
    t->spinning_since = 0;
    working_turns++;
}

/* Called at a `pause`. Return whether a thread is held. This one then sleeps if it has paused often in its turn. */
bool await_planned_holds(Thread *t, const Block *pause) {
    if (!is_any_thread_held()) return false;
    if (!has_spun_enough(t, pause)) return true;
    u64 until = NOW + SPIN_NS_MAX;
    EACH_THREAD(other) {
        if (other->hold && !other->dead) until = MIN(until, other->delayed_until);
    }
    delay_thread(t, SPINNING_IDLY, MAX(until, NOW) + SPIN_NS);
    return true;
}

static bool hurry_waking_thread(void) {
    Thread *first = NULL;
    EACH_THREAD(t) {
        bool is_waking = !t->blocked && is_delayed(t, WAKING_UP);
        if (is_waking && (!first || t->delayed_until < first->delayed_until)) first = t;
    }
    if (first) end_delay(first);
    return first;
}

/* A Python thread asks for the interpreter's lock only after it has waited for a whole interval. Computation takes no
 * time and these holds are shorter, so the interpreter would never switch threads. */
static bool awaits_interpreter(const Thread *t) {
    const Call *call = &t->call;
    if (!t->blocked || t->dead || t->process->paused || !call->futex || call->deadline == NEVER) return false;
    return is_in_python_runtime(t, call->futex);
}

static bool hurry_python_thread(void) {
    EACH_THREAD(t) {
        if (t->hurried_naps || !awaits_interpreter(t)) continue;
        t->hurried_naps++;
        t->call.expires_early = true;
        t->blocked = false;
        return true;
    }
    return false;
}

/* Return the earliest time at which the thread's call may end if it is only a nap, and otherwise NEVER. */
static u64 end_of_nap(const Thread *t, u64 longest) {
    const Call *call = &t->call;
    if (!t->blocked || t->dead || t->process->paused || t->hurried_naps == NAPS_PER_HOLD) return NEVER;
    u64 duration = call->deadline - call->began;
    if (call->number == SYS_nanosleep) peek_time(t, call->args[0], 1, &duration); /* The engine prolongs this one. */
    return duration <= longest ? call->began + duration : NEVER;
}

static bool hurry_napping_thread(const Hold *hold) {
    Thread *first = NULL;
    u64 first_end = NEVER;
    EACH_THREAD(t) {
        u64 end = end_of_nap(t, hold->rank ? RANKED_NAP_NS_MAX : NAP_NS_MAX);
        if (end < first_end) first = t;
        first_end = MIN(first_end, end);
    }
    if (!first) return false;
    first->hurried_naps++;
    first->call.deadline = NOW = MAX(NOW, first_end);
    return true;
}

static bool hurry_spinning_thread(void) {
    EACH_THREAD(t) {
        if (!is_delayed(t, SPINNING_IDLY) || t->process->paused || t->seen_turns == working_turns) continue;
        end_delay(t);
        return true;
    }
    return false;
}

static bool goes_before(const Thread *t, const Thread *other) {
    if (t->hold->rank != other->hold->rank) return t->hold->rank > other->hold->rank;
    return t->delayed_until < other->delayed_until;
}

static Thread *first_held_for_order(void) {
    Thread *first = NULL;
    EACH_THREAD(t) {
        if (!t->hold || t->hold->is_slow || !is_delayed(t, PLANNED_HOLD)) continue;
        if (!first || goes_before(t, first)) first = t;
    }
    return first;
}

/* Called when no thread can run. Return whether one can now, in which case the clock must not jump. */
bool advance_without_waiting(void) {
    Thread *held = first_held_for_order();
    if (!held) return false;
    if (hurry_waking_thread() || hurry_python_thread() || hurry_napping_thread(held->hold) || hurry_spinning_thread())
        return true;
    end_delay(held);
    EACH_THREAD(t) {
        if (is_delayed(t, SPINNING_IDLY)) delay_thread(t, SPINNING_IDLY, MIN(t->delayed_until, NOW + SPIN_NS));
    }
    return true;
}
