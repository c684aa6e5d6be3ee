/* Holds the threads of a command at the places that the caller has listed (schedules.py). The rules:
 *
 * 1. A hold names a basic block or a system call, and the number of the visit. A visit counts only if another thread
 *    could take advantage of it.
 * 2. Counting changes nothing. A run is therefore the same with or without the holds that it does not reach, and with
 *    or without a survey, which counts the first visits to every block.
 * 3. A slow hold lasts for its duration, and timers expire meanwhile.
 * 4. Any other hold only changes the order. It ends before the clock would jump to a timer (hurrying.c), or when the
 *    other threads have worked for its duration.
 * 5. A slow hold on loopback stops no thread. From the message with its number on, data arrives late.
 */
#include "holds/holds.h"
#include "calls/calls.h"
#include "inspection/inspection.h"

#define CALLS 512
#define SURVEYED_NEAR_SYNC 6
#define SURVEYED_IN_OWN_CODE 2
#define SURVEYED_BRIEFLY 3
#define SURVEYED_PYTHON_LOCKS 1000 /* Two blocks stand for all locks of the program. */

typedef enum { NO_SURVEY, SURVEY_OF_ALL, SURVEY_OF_LOCKS } Survey;

typedef struct {
    Block **blocks;
    size_t count;
} Blocks;

static Hold *holds;
static size_t hold_count, begun_count;
static Blocks dormant, visited; /* A dormant block gets its breakpoint back before the next turn that counts. */
static u64 call_visits[AFTER_CALL + 1][CALLS];
static u64 message_count;
static bool is_concurrent;
static pid_t inspected, latest_caller;

/* Parse "WHERE NAME OFFSET VISIT DURATION IS_SLOW". */
bool add_planned_hold(const char *text) {
    Hold hold = {0};
    unsigned where, is_slow;
    int fields =
        sscanf(text, "%u %31s %lu %lu %lu %u", &where, hold.name, &hold.offset, &hold.visit, &hold.duration, &is_slow);
    if (fields != 6 || where > ON_LOOPBACK) return false;
    hold.where = where;
    hold.is_slow = is_slow;
    holds = resize(holds, hold_count + 1, sizeof *holds);
    holds[hold_count++] = hold;
    return true;
}

static void append(Blocks *list, Block *block) {
    if (!(list->count & (list->count + 1))) list->blocks = resize(list->blocks, 2 * list->count + 2, sizeof block);
    list->blocks[list->count++] = block;
}

static uint32_t surveyed_visits(uint32_t traits) {
    if (options.surveys == NO_SURVEY) return traits & STARTS_GOROUTINE ? 1 : 0; /* It shows concurrency. */
    if (traits & PYTHON_LOCK) return SURVEYED_PYTHON_LOCKS;
    if (options.surveys == SURVEY_OF_LOCKS) return traits & (NEAR_SYNC | STARTS_GOROUTINE) ? SURVEYED_BRIEFLY : 0;
    if (traits & NEAR_SYNC) return SURVEYED_NEAR_SYNC;
    return traits & OWN_CODE ? SURVEYED_IN_OWN_CODE : 1;
}

/* Called before a program gets its first breakpoints. Only the blocks whose visits matter get one. */
void plan_blocks(Program *program, u64 hash) {
    for (size_t i = 0; i < program->count; i++) {
        uint32_t traits = program->table->entries[i].traits;
        Block *block = &program->blocks[i];
        block->last_visit = surveyed_visits(traits);
        block->disarmed = !block->last_visit && !(traits & (EMULATED | PAUSE));
    }
    for (Hold *hold = holds; hold < holds + hold_count; hold++) {
        if (hold->where != AT_BLOCK || strtoull(hold->name, NULL, 16) != hash) continue;
        Block *block = block_with_offset(program, hold->offset);
        if (!block) continue;
        block->last_visit = MAX(block->last_visit, hold->visit);
        block->disarmed = false;
        hold->block = block;
    }
    mark_spin_places(program, hash);
}

/* A parent that waits for its child, such as a shell, gains nothing if the child is held. */
static bool could_overtake(const Thread *other, const Thread *t) {
    if (other == t || other->dead || other->retired || other->vfork_child) return false;
    bool awaits_child = other->in_call && (other->call.number == SYS_wait4 || other->call.number == SYS_waitid);
    return !awaits_child || other->process == t->process;
}

static bool could_be_overtaken(const Thread *t) {
    EACH_THREAD(other) {
        if (could_overtake(other, t)) return true;
    }
    return false;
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

/* Called before each turn of a thread. */
void wake_dormant_blocks(const Thread *t) {
    if (!dormant.count || !t->process->code || !could_be_overtaken(t)) return;
    while (dormant.count) rearm(dormant.blocks[--dormant.count]);
}

static void make_dormant(Block *block) {
    block->disarmed = true;
    append(&dormant, block);
}

static void announce(const Thread *t, const Hold *hold) {
    report("held %zu %d %d %lu", (size_t)(hold - holds), t->process->pid, t->tid, NOW);
    report_stack_of(t, "hold");
    if (++begun_count == options.stop_at_hold) inspected = t->tid;
}

static void begin(Thread *t, const Hold *hold) {
    t->hold = hold;
    delay_thread(t, PLANNED_HOLD, NOW + hold->duration);
    arm_pauses();
    allow_hurrying();
    announce(t, hold);
}

/* Return how late the next message arrives. A busy Linux leaves that work to a kernel thread, which takes several at
 * once, so the delays vary. */
u64 delay_on_loopback(void) {
    u64 longest = 0;
    message_count++;
    for (const Hold *hold = holds; hold < holds + hold_count; hold++) {
        if (hold->where != ON_LOOPBACK || !hold->is_slow || hold->visit > message_count) continue;
        if (hold->visit == message_count) announce(find_thread(latest_caller) ?: threads, hold);
        longest = MAX(longest, hold->duration);
    }
    return longest ? longest - draw(NETWORK, longest / 2) : 0;
}

/* Return whether the thread could be waiting for another one of the test's own. */
bool may_await_another(const Thread *t) {
    return could_be_overtaken(t) && (is_concurrent || shows_concurrency(t));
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
        if (t->hold && !t->dead) report("polled_for %zu", (size_t)(t->hold - holds));
    }
    finish("polling", 0);
}

static const Hold *find_at_block(const Block *block) {
    for (const Hold *hold = holds; hold < holds + hold_count; hold++)
        if (hold->block == block && hold->visit == block->visits) return hold;
    return NULL;
}

/* Called when the thread stands at a block, and its process has lost that breakpoint. Return whether it is held. */
bool visit_planned_block(Thread *t, Block *block) {
    bool is_resuming = t->resumes_at == block;
    if (is_resuming) t->resumes_at = NULL;
    if (block->disarmed) return false;
    if (!is_resuming && !could_be_overtaken(t)) {
        make_dormant(block);
        return false;
    }
    if (!is_resuming && !block->visits++) append(&visited, block);
    is_concurrent |= entry_of(block)->traits & STARTS_GOROUTINE;
    const Hold *hold = is_resuming ? NULL : find_at_block(block);
    if (block->visits >= block->last_visit) block->disarmed = true;
    else if (hold || step_instruction(t)) rearm(block);
    else make_dormant(block);
    if (!hold) return false;
    t->resumes_at = block;
    t->held_at = block;
    begin(t, hold);
    return true;
}

/* Called when a thread has arrived at a call, and when that has returned. Return whether the thread is held. */
bool hold_at_call(Thread *t, bool has_returned) {
    long number = t->call.number;
    latest_caller = t->tid;
    if (!is_command() || number < 0 || number >= CALLS || !could_be_overtaken(t)) return false;
    is_concurrent = is_concurrent || shows_concurrency(t);
    Where where = has_returned ? AFTER_CALL : BEFORE_CALL;
    u64 visit = ++call_visits[where][number];
    for (const Hold *hold = holds; hold < holds + hold_count; hold++) {
        if (hold->where != where || hold->visit != visit || strcmp(hold->name, call_name(number))) continue;
        begin(t, hold);
        return true;
    }
    return false;
}

/* Called between two steps. */
void stop_at_chosen_hold(void) {
    if (!inspected) return;
    const Thread *t = find_thread(inspected);
    inspected = 0;
    reach_stop(t);
}

/* A count that has reached the last visit that mattered is only a lower bound. */
void report_visits(void) {
    for (size_t i = 0; i < visited.count; i++) {
        const Block *block = visited.blocks[i];
        report("block_visits %d %u %u %u %d", block->program->number, entry_of(block)->offset, entry_of(block)->traits,
               block->visits, block->visits >= block->last_visit);
    }
    for (long number = 0; number < CALLS; number++) {
        u64 count = call_visits[BEFORE_CALL][number];
        if (count) report("call_visits %s %lu", call_name(number), count);
    }
    if (message_count) report("messages %lu", message_count);
    if (is_concurrent) report("concurrent");
}
