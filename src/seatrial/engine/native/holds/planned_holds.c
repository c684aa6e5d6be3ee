/* Holds the threads of a command as its schedule says (schedules.py). The rules:
 *
 * 1. A hold names a place and the number of the visit. A visit counts only if another thread could take advantage of
 *    it. Each kind of place counts its own visits (block_places.c, call_places.c, line_places.c), and passes them
 *    to `choose_hold`.
 * 2. Counting changes nothing. A run is therefore the same with or without the holds that it does not reach, and with
 *    or without a survey, which counts the first visits to every block.
 * 3. A slow hold lasts for its duration, and timers expire meanwhile.
 * 4. Any other hold only changes the order. It ends before the clock would jump to a timer (hurrying.c), or when the
 *    other threads have worked for its duration.
 * 5. A slow hold on loopback stops no thread. From the message with its number on, data arrives late.
 * 6. Besides its list of holds, a schedule can have a ranking, which draws holds during the run (ranks.c).
 */
#include "holds/holds.h"
#include "inspection/inspection.h"

#define HOLDS_WITH_CALLERS 16 /* Ranked holds are many, and to unwind a stack costs more than a hold. */

Hold *listed_holds;
size_t listed_count;
static size_t drawn_count, begun_count;
static u64 message_count;
static bool is_concurrent;
static pid_t inspected, latest_caller;

/* Parse "WHERE NAME OFFSET VISIT DURATION IS_SLOW RANK". */
bool add_planned_hold(const char *text) {
    Hold hold = {.number = listed_count};
    unsigned where, is_slow;
    int fields = sscanf(text, "%u %31s %lu %lu %lu %u %lu", &where, hold.place.name, &hold.place.offset, &hold.visit,
                        &hold.duration, &is_slow, &hold.rank);
    if (fields != 7 || where > AT_LINE) return false;
    hold.place.where = where;
    hold.is_slow = is_slow;
    listed_holds = resize(listed_holds, listed_count + 1, sizeof hold);
    listed_holds[listed_count++] = hold;
    return true;
}

/* A parent that waits for its child, such as a shell, gains nothing if the child is held. */
static bool could_overtake(const Thread *other, const Thread *t) {
    if (other == t || other->dead || other->retired || other->vfork_child) return false;
    if (other->process == t->process && t->process->is_alone) return false;
    bool awaits_child = other->in_call && (other->call.number == SYS_wait4 || other->call.number == SYS_waitid);
    return !awaits_child || other->process == t->process;
}

static bool could_be_overtaken(const Thread *t) {
    EACH_THREAD(other) {
        if (could_overtake(other, t)) return true;
    }
    return false;
}

bool has_sibling(const Thread *t) {
    EACH_THREAD(other) {
        if (other->process == t->process && could_overtake(other, t)) return true;
    }
    return false;
}

bool counts_visits_of(const Thread *t) {
    return !is_other_subtest_running() && could_be_overtaken(t);
}

/* Some threads exist in every test. Go's count only if it starts a goroutine, or accepts a connection in one. */
static bool shows_concurrency(const Thread *t) {
    size_t siblings = 0;
    EACH_THREAD(other) {
        if (!could_overtake(other, t)) continue;
        if (other->process != t->process) return true;
        siblings++;
    }
    const Program *image = t->process->image;
    switch (image ? image->table->spare_threads : NO_SPARE_THREADS) {
    case THREADS_OF_GO: return t->call.number == SYS_accept4;
    case THREAD_OF_RUST_TESTS: return siblings > 1;
    default: return siblings > 0;
    }
}

/* Return whether the thread could be waiting for another one of the test's own. */
bool may_await_another(const Thread *t) {
    return could_be_overtaken(t) && (is_concurrent || shows_concurrency(t));
}

void note_concurrency(void) {
    is_concurrent = true;
}

void note_caller(const Thread *t) {
    latest_caller = t->tid;
}

static void announce(const Thread *t, const Hold *hold) {
    report("held %zu %d %d %lu", hold->number, t->process->pid, t->tid, NOW);
    report_stack_of(t, "hold", !hold->rank || begun_count < HOLDS_WITH_CALLERS);
    if (++begun_count == options.stop_at_hold) inspected = t->tid;
}

static bool is_at(const Hold *hold, const Place *place) {
    bool is_alike = hold->place.offset == place->offset && hold->place.where == place->where;
    return is_alike && !strcmp(hold->place.name, place->name);
}

static const Hold *find_listed(const Place *place, u64 visit) {
    for (const Hold *hold = listed_holds; hold < listed_holds + listed_count; hold++)
        if (hold->visit == visit && is_at(hold, place)) return hold;
    return NULL;
}

/* Return the first later visit to a ranked place that may get a hold, or NEVER. */
u64 next_planned_visit(const Place *place, u64 visit) {
    u64 next = next_ranked_visit(visit);
    for (const Hold *hold = listed_holds; hold < listed_holds + listed_count; hold++)
        if (hold->visit > visit && is_at(hold, place)) next = MIN(next, hold->visit);
    return next;
}

/* The numbers of the drawn holds follow those of the listed ones. */
static const Hold *draw_hold(const Thread *t, const Place *place, u64 visit) {
    Hold drawn;
    if (!draw_ranked_hold(t, place, visit, &drawn)) return NULL;
    drawn.number = listed_count + drawn_count++;
    report("drawn %d %s %lu %lu %lu 0 %lu", place->where, place->name, place->offset, visit, drawn.duration,
           drawn.rank);
    return memcpy(allocate(sizeof drawn), &drawn, sizeof drawn);
}

/* Called at each counted visit to a place, of which the first has the number 1. Report and return its hold, if any. */
const Hold *choose_hold(const Thread *t, const Place *place, u64 visit, bool is_ranked) {
    const Hold *hold = find_listed(place, visit);
    if (!hold && is_ranked) hold = draw_hold(t, place, visit);
    if (hold) announce(t, hold);
    return hold;
}

void begin_hold_of(Thread *t, const Hold *hold) {
    t->hold = hold;
    t->hold_expiry = NOW + hold->duration;
    delay_thread(t, PLANNED_HOLD, t->hold_expiry);
    arm_pauses();
    allow_hurrying();
}

/* Begin the hold of a visit at once, if it has one. Return whether the thread is held. */
bool hold_at(Thread *t, const Place *place, u64 visit, bool is_ranked) {
    const Hold *hold = choose_hold(t, place, visit, is_ranked);
    if (hold) begin_hold_of(t, hold);
    return hold;
}

/* Called when a thread goes on. */
void end_hold(Thread *t) {
    if (t->hold && t->hold->rank && NOW >= t->hold_expiry) note_expired_rank();
    t->hold = NULL;
}

/* Return how late the next message arrives. A busy Linux leaves that work to a kernel thread, which takes several at
 * once, so the delays vary. */
u64 delay_on_loopback(void) {
    u64 longest = 0;
    message_count++;
    for (const Hold *hold = listed_holds; hold < listed_holds + listed_count; hold++) {
        if (hold->place.where != ON_LOOPBACK || !hold->is_slow || hold->visit > message_count) continue;
        if (hold->visit == message_count) announce(find_thread(latest_caller) ?: threads, hold);
        longest = MAX(longest, hold->duration);
    }
    return longest ? longest - draw(NETWORK, longest / 2) : 0;
}

bool is_any_thread_held(void) {
    EACH_THREAD(t) {
        if (t->hold && !t->dead) return true;
    }
    return false;
}

/* End the run, because a thread polls without a call for what a held thread would do (polling.py). */
_Noreturn void abandon_for_polling(void) {
    EACH_THREAD(t) {
        if (t->hold && !t->dead) report("polled_for %zu", t->hold->number);
    }
    finish("polling", 0);
}

/* Called between two steps. */
void stop_at_chosen_hold(void) {
    if (!inspected) return;
    const Thread *t = find_thread(inspected);
    inspected = 0;
    reach_stop(t);
}

void report_visits(void) {
    report_block_visits();
    report_call_visits();
    report_line_visits();
    if (message_count) report("messages %lu", message_count);
    if (is_concurrent) report("concurrent");
}
