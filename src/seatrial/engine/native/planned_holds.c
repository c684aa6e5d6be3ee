/* Holds the threads of a command at the places that the caller has listed (schedules.py). The rules:
 *
 * 1. A hold names a basic block or a system call, and the number of the visit. A visit counts only if another thread
 *    could take advantage of it.
 * 2. Counting changes nothing. A run is therefore the same with or without the holds that it does not reach, and with
 *    or without a survey, which counts the first visits to every block.
 * 3. A slow hold lasts for its duration, and timers expire meanwhile.
 * 4. Any other hold only changes the order. While it lasts, the engine drops its own delays. It ends before the clock
 *    would jump to a timer, or when the other threads have worked for its duration.
 */
#include "blocks.h"
#include "command.h"
#include "stacks.h"

#define CALLS 512
#define SURVEYED_NEAR_SYNC 6
#define SURVEYED_IN_OWN_CODE 2
#define NAP_NS_MAX (160 * MICROSECOND) /* A shorter wait does not measure time: it lets other threads run. */
#define NAPS_PER_HOLD 4                /* Go takes a goroutine from a held thread only after a nap. */
#define AFTER_RELEASE_NS (20 * MICROSECOND)

typedef enum { AT_BLOCK, BEFORE_CALL, AFTER_CALL } Where;

typedef struct Hold {
    Where where;
    char name[32]; /* That of the call, or the hash of the program. */
    u64 offset, visit, duration;
    bool is_slow;
    const Block *block;
} Hold;

typedef struct {
    Block **blocks;
    size_t count;
} Blocks;

static Hold *holds;
static size_t hold_count, begun_count;
static Blocks dormant, visited; /* A dormant block gets its breakpoint back before the next turn that counts. */
static u64 call_visits[AFTER_CALL + 1][CALLS];
static pid_t inspected;

/* Parse "WHERE NAME OFFSET VISIT DURATION IS_SLOW". */
bool add_planned_hold(const char *text) {
    Hold hold = {0};
    unsigned where, is_slow;
    int fields =
        sscanf(text, "%u %31s %lu %lu %lu %u", &where, hold.name, &hold.offset, &hold.visit, &hold.duration, &is_slow);
    if (fields != 6 || where > AFTER_CALL) return false;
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
    if (!options.surveys) return 0;
    if (traits & NEAR_SYNC) return SURVEYED_NEAR_SYNC;
    return traits & OWN_CODE ? SURVEYED_IN_OWN_CODE : 1;
}

/* Called before a program gets its first breakpoints. Only the blocks whose visits matter get one. */
void plan_blocks(Program *program, u64 hash) {
    for (size_t i = 0; i < program->count; i++) {
        uint32_t traits = program->table->entries[i].traits;
        program->blocks[i].last_visit = surveyed_visits(traits);
        program->blocks[i].disarmed = !options.surveys && !(traits & (EMULATED | PAUSE));
    }
    for (Hold *hold = holds; hold < holds + hold_count; hold++) {
        if (hold->where != AT_BLOCK || strtoull(hold->name, NULL, 16) != hash) continue;
        Block *block = block_with_offset(program, hold->offset);
        if (!block) continue;
        block->last_visit = MAX(block->last_visit, hold->visit);
        block->disarmed = false;
        hold->block = block;
    }
}

/* A parent that waits for its child, such as a shell, gains nothing if the child is held. */
static bool could_be_overtaken(const Thread *t) {
    EACH_THREAD(other) {
        if (other == t || other->dead || other->retired || other->vfork_child) continue;
        bool awaits_child = other->in_call && (other->call.number == SYS_wait4 || other->call.number == SYS_waitid);
        if (!awaits_child || other->process == t->process) return true;
    }
    return false;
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

static void begin(Thread *t, const Hold *hold) {
    t->hold = hold;
    delay_thread(t, PLANNED_HOLD, NOW + hold->duration);
    EACH_THREAD(other) other->hurried_naps = 0;
    report("held %zu %d %d %lu", (size_t)(hold - holds), t->process->pid, t->tid, NOW);
    report_stack_of(t, "hold");
    if (++begun_count == options.stop_at_hold) inspected = t->tid;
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
    const Hold *hold = is_resuming ? NULL : find_at_block(block);
    if (block->visits >= block->last_visit) block->disarmed = true;
    else if (hold || step_instruction(t)) rearm(block);
    else make_dormant(block);
    if (!hold) return false;
    t->resumes_at = block;
    begin_hold(t, block);
    begin(t, hold);
    return true;
}

/* Called when a thread has arrived at a call, and when that has returned. Return whether the thread is held. */
bool hold_at_call(Thread *t, bool has_returned) {
    long number = t->call.number;
    if (!is_command() || number < 0 || number >= CALLS || !could_be_overtaken(t)) return false;
    Where where = has_returned ? AFTER_CALL : BEFORE_CALL;
    u64 visit = ++call_visits[where][number];
    for (const Hold *hold = holds; hold < holds + hold_count; hold++) {
        if (hold->where != where || hold->visit != visit || strcmp(hold->name, call_name(number))) continue;
        begin(t, hold);
        return true;
    }
    return false;
}

static bool is_held_for_order(const Thread *t) {
    return t->hold && !t->hold->is_slow && is_delayed(t, PLANNED_HOLD);
}

/* Return the earliest time at which the thread's call may end if it is only a nap, and otherwise NEVER. */
static u64 end_of_nap(const Thread *t) {
    const Call *call = &t->call;
    if (!t->blocked || t->dead || t->process->paused || t->hurried_naps == NAPS_PER_HOLD) return NEVER;
    u64 duration = call->deadline - call->began;
    if (call->number == SYS_nanosleep) peek_time(t, call->args[0], 1, &duration); /* The engine prolongs this one. */
    return duration <= NAP_NS_MAX ? call->began + duration : NEVER;
}

/* Let the thread that is next to wake up, or to end a nap, do so now. Return whether there is one. */
static bool hurry_thread(void) {
    Thread *waking = NULL, *napping = NULL;
    EACH_THREAD(t) {
        bool is_waking = !t->blocked && is_delayed(t, WAKING_UP);
        if (is_waking && (!waking || t->delayed_until < waking->delayed_until)) waking = t;
    }
    if (waking) {
        end_delay(waking);
        return true;
    }
    u64 first = NEVER;
    EACH_THREAD(t) {
        u64 end = end_of_nap(t);
        if (end < first) napping = t;
        first = MIN(first, end);
    }
    if (!napping) return false;
    napping->hurried_naps++;
    napping->call.deadline = NOW = MAX(NOW, first);
    return true;
}

/* Called when no thread can run. Return whether one can now, in which case the clock must not jump. */
bool advance_without_waiting(void) {
    Thread *first = NULL;
    EACH_THREAD(t) {
        if (is_held_for_order(t) && (!first || t->delayed_until < first->delayed_until)) first = t;
    }
    if (!first) return false;
    if (hurry_thread()) return true;
    end_delay(first);
    EACH_THREAD(spinning) {
        if (spinning->in_call || spinning->hold) continue;
        delay_thread(spinning, SPINNING_IDLY, MIN(spinning->delayed_until, NOW + AFTER_RELEASE_NS));
    }
    return true;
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
}
