/* Chooses the blocks at which a thread loses the CPU while the other threads of its node run on. The policy:
 *
 * 1. A new block holds a thread with a small chance. It is then armed once more, to learn whether it recurs.
 * 2. At a steady pace, one recurring block is armed, and holds the next thread of each process that reaches it. It
 *    waits for that thread however long it takes, so a rare block holds at most visits, and a frequent one at few.
 * 3. Blocks next to a lock or an atomic instruction are preferred, and so is the program's own code.
 * 4. A process has at most one held thread, for at most a third of the time. Without a second thread, it has none.
 * 5. While the fault `preempt` is active on a node, blocks are armed as fast as its threads take turns, and any number
 *    of them can be held, also before a call. Most holds are short, so a thread that is held for long is overtaken.
 * 6. While a thread is held, the `pause` instructions have breakpoints, at which a thread that spins waits for it.
 */
#include "holds/holds.h"

#define HOLD_NS_MAX (50 * MILLISECOND)
#define HOLD_HALVINGS 4
#define TIME_PER_HELD_TIME 3
#define DEBT_NS_MAX (200 * MILLISECOND)
#define NEW_BLOCK_NS (2 * MILLISECOND)
#define NEW_BLOCKS_PER_TURN 8
#define VISITS_WHILE_NEW 2
#define RANKS 4
#define SPIN_NS_MIN (20 * MICROSECOND)
#define SPIN_NS_MAX (5 * MILLISECOND)
#define DENSE_HALVINGS 5
#define DENSE_DEBT_NS_MAX (100 * MILLISECOND)
#define BLOCKS_PER_CALL 4 /* Holds at blocks are this many times as frequent as holds before calls. */

typedef struct {
    Block **blocks;
    size_t count, capacity;
} Queue;

/* The settings of a node's fault `preempt`. `rarity` is 0 if it has none. */
typedef struct {
    u64 rarity, longest, holds;
} Dense;

/* Both are indexed by the traits NEAR_SYNC and OWN_CODE. */
static const u64 weights[RANKS] = {1, [NEAR_SYNC] = 2, [OWN_CODE] = 3, [OWN_CODE | NEAR_SYNC] = 8};
static const u64 new_rarities[RANKS] = {512, [NEAR_SYNC] = 32, [OWN_CODE] = 64, [OWN_CODE | NEAR_SYNC] = 4};
static const u64 paces[] = {40 * MILLISECOND, 60 * MILLISECOND, 100 * MILLISECOND};

static Queue visited_once[RANKS], recurring[RANKS], passed_pauses;
static Dense dense[NODES];
static u64 pace, next_new, next_recurring; /* The pace is 0 until preemption starts. */

void start_preemption(void) {
    pace = paces[draw(PREEMPTION, LENGTH(paces))];
}

bool has_preemption_started(void) {
    return pace;
}

/* Hold a thread once in about `rarity` turns. Return the number of the node's holds so far. */
long preempt_densely(int node, u64 rarity, u64 longest) {
    dense[node].rarity = rarity;
    dense[node].longest = longest;
    return dense[node].holds;
}

static size_t rank_of(const Block *block) {
    return entry_of(block)->traits & (NEAR_SYNC | OWN_CODE);
}

/* Make a block that has lost its breakpoint a candidate for another. */
void queue_block(Block *block) {
    if (block->stalls_others) return;
    Queue *queue = &(block->visits < VISITS_WHILE_NEW ? visited_once : recurring)[rank_of(block)];
    if (entry_of(block)->traits & PAUSE) queue = &passed_pauses;
    if (queue->count == queue->capacity) {
        queue->capacity = 2 * queue->capacity + 64;
        queue->blocks = resize(queue->blocks, queue->capacity, sizeof *queue->blocks);
    }
    queue->blocks[queue->count] = block;
    queue->count++;
}

static Queue *draw_queue(Queue *queues) {
    u64 total = 0;
    for (size_t rank = 0; rank < RANKS; rank++) total += queues[rank].count ? weights[rank] : 0;
    u64 ticket = draw(PREEMPTION, total);
    for (size_t rank = 0; rank < RANKS; rank++) {
        if (!queues[rank].count) continue;
        if (ticket < weights[rank]) return &queues[rank];
        ticket -= weights[rank];
    }
    return NULL;
}

static void arm_queued(Queue *queue, size_t index) {
    rearm(queue->blocks[index]);
    queue->count--;
    queue->blocks[index] = queue->blocks[queue->count];
}

static void arm_one(Queue *queues) {
    Queue *queue = draw_queue(queues);
    if (queue) arm_queued(queue, draw(PREEMPTION, queue->count));
}

static uint32_t key_of(const Block *block) {
    return mix(mix(0, block->program->count), entry_of(block)->offset) | 1;
}

static void arm_matching(Queue *queue, uint32_t key) {
    for (size_t index = queue->count; index > 0; index--)
        if (key_of(queue->blocks[index - 1]) == key) arm_queued(queue, index - 1);
}

void arm_by_key(uint32_t key) {
    for (size_t rank = 0; rank < RANKS; rank++) {
        arm_matching(&visited_once[rank], key);
        arm_matching(&recurring[rank], key);
    }
}

/* Return whether the node runs the thread's program in another thread, or in a process that may share its memory. */
static bool shares_program(const Thread *t) {
    EACH_THREAD(other) {
        if (other == t || other->dead || other->retired) continue;
        if (other->process->node == t->process->node && other->process->image == t->process->image) return true;
    }
    return false;
}

/* Called before each turn of a thread. */
void choose_blocks(const Thread *t) {
    if (!pace || !t->process->image) return;
    u64 rarity = dense[t->process->node].rarity;
    if (rarity && shares_program(t)) {
        arm_one(visited_once);
        if (!draw(PREEMPTION, rarity)) arm_one(recurring);
        return;
    }
    if (NOW < MIN(next_new, next_recurring)) return;
    bool may_be_held = are_random_holds_allowed() && shares_program(t);
    if (!may_be_held && !watches_code(t->process->node)) return;
    u64 backlog_max = NEW_BLOCKS_PER_TURN * NEW_BLOCK_NS;
    if (next_new + backlog_max < NOW) next_new = NOW - backlog_max;
    for (; next_new <= NOW; next_new += NEW_BLOCK_NS) arm_one(visited_once);
    if (NOW < next_recurring) return;
    arm_one(recurring);
    next_recurring = NOW + draw(PREEMPTION, 2 * pace);
}

static u64 draw_duration(u64 longest, u64 halvings) {
    u64 limit = longest >> draw(PREEMPTION, halvings);
    return limit - draw(PREEMPTION, limit / 2);
}

static bool is_preempted(const Thread *t) {
    return t->held_at && t->delayed_until > NOW && !t->in_call;
}

static bool may_hold(const Thread *t) {
    if (!are_random_holds_allowed() || t->process->hold_debt_until > NOW + DEBT_NS_MAX) return false;
    EACH_THREAD(other) {
        if (other->process == t->process && is_preempted(other)) return false;
    }
    return shares_program(t);
}

/* Return the length of a hold, or 0 for none. */
static u64 draw_sparse_hold(Thread *t) {
    if (!may_hold(t)) return 0;
    u64 duration = draw_duration(HOLD_NS_MAX, HOLD_HALVINGS);
    t->process->hold_debt_until = MAX(t->process->hold_debt_until, NOW) + TIME_PER_HELD_TIME * duration;
    return duration;
}

/* The chance falls gradually with the thread's recent holds, so that the end of a long path gets some too. */
static u64 draw_dense_hold(Thread *t) {
    u64 debt = MAX(t->hold_debt_until, NOW) - NOW;
    if (draw(PREEMPTION, DENSE_DEBT_NS_MAX) < debt || !shares_program(t)) return 0;
    Dense *settings = &dense[t->process->node];
    u64 duration = draw_duration(settings->longest, DENSE_HALVINGS);
    t->hold_debt_until = NOW + debt + 2 * duration;
    settings->holds++;
    return duration;
}

/* Called when a thread has arrived at a call. Interpreters and Go's standard library have no other such places. */
void preempt_call(Thread *t) {
    u64 rarity = dense[t->process->node].rarity;
    if (!rarity || t->process->is_subreaper || draw(PREEMPTION, BLOCKS_PER_CALL * rarity)) return;
    u64 duration = draw_dense_hold(t);
    delay_thread(t, STALLED, MAX(t->delayed_until, NOW + duration));
}

void arm_pauses(void) {
    while (passed_pauses.count) arm_queued(&passed_pauses, 0);
}

static void begin_hold(Thread *t, Block *block) {
    t->held_at = block;
    arm_pauses();
}

/* Called at a `pause`. If a thread of the node stands at a block, let this one sleep, and return true.
 *
 * The watchdog would not recognize a loop that counts its rounds, such as the back-off of Rust's channels. */
bool await_held_threads(Thread *t) {
    bool is_any_held = false;
    u64 until = NOW + SPIN_NS_MAX;
    EACH_THREAD(other) {
        if (!other->held_at || other->dead || other->process->node != t->process->node) continue;
        is_any_held = true;
        until = MIN(until, MAX(other->delayed_until, other->call.held_until));
    }
    if (is_any_held) delay_thread(t, SPINNING_IDLY, MAX(until, NOW) + SPIN_NS_MIN);
    return is_any_held;
}

/* Return whether the thread, which has reached a block, is now held. */
bool preempt(Thread *t, Block *block) {
    if (!pace || block->stalls_others || entry_of(block)->traits & PAUSE) return false;
    bool is_chosen = block->visits > VISITS_WHILE_NEW || !draw(PREEMPTION, new_rarities[rank_of(block)]);
    if (hold_in_code(t, key_of(block), entry_of(block)->offset, is_chosen)) {
        begin_hold(t, block);
        return true;
    }
    if (!is_chosen) return false;
    const Process *process = t->process;
    u64 duration = dense[process->node].rarity ? draw_dense_hold(t) : draw_sparse_hold(t);
    if (!duration) return false;
    delay_thread(t, PREEMPTED, NOW + duration);
    begin_hold(t, block);
    report("hold %d %d %d %u %lu %lu", process->node, t->tid, block->program->number, entry_of(block)->offset, NOW,
           duration);
    return true;
}

/* Called when a thread spins, probably on a lock of a held thread. To detect that is slow, so it must not recur. */
void end_preemptions(int node) {
    EACH_THREAD(t) {
        if (t->process->node != node || !is_preempted(t)) continue;
        t->held_at->stalls_others = true;
        end_delay(t);
    }
}
