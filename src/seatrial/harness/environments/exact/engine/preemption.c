/* Chooses the blocks at which a thread loses the CPU while the other threads of its node run on. The policy:
 *
 * 1. A new block holds a thread with a small chance. It is then armed once more, to learn whether it recurs.
 * 2. At a steady pace, one recurring block is armed, and holds the next thread of each process that reaches it. It
 *    waits for that thread however long it takes, so a rare block holds at most visits, and a frequent one at few.
 * 3. Blocks next to a lock or an atomic instruction are preferred, and so is the program's own code.
 * 4. A process has at most one held thread, for at most a third of the time. Without a second thread, it has none.
 */
#include "blocks.h"
#include "holds.h"

#define HOLD_NS_MAX (50 * MILLISECOND)
#define HOLD_HALVINGS 4
#define TIME_PER_HELD_TIME 3
#define DEBT_NS_MAX (200 * MILLISECOND)
#define NEW_BLOCK_NS (2 * MILLISECOND)
#define NEW_BLOCKS_PER_TURN 8
#define VISITS_WHILE_NEW 2
#define RANKS 4

typedef struct {
    Block **blocks;
    size_t count, capacity;
} Queue;

/* Both are indexed by the traits NEAR_SYNC and OWN_CODE. */
static const u64 weights[RANKS] = {1, [NEAR_SYNC] = 2, [OWN_CODE] = 3, [OWN_CODE | NEAR_SYNC] = 8};
static const u64 new_rarities[RANKS] = {512, [NEAR_SYNC] = 32, [OWN_CODE] = 64, [OWN_CODE | NEAR_SYNC] = 4};
static const u64 paces[] = {40 * MILLISECOND, 60 * MILLISECOND, 100 * MILLISECOND};

static Queue visited_once[RANKS], recurring[RANKS];
static u64 pace, next_new, next_recurring; /* The pace is 0 until preemption starts. */

void start_preemption(void) {
    pace = paces[draw(PREEMPTION, LENGTH(paces))];
}

static size_t rank_of(const Block *block) {
    return entry_of(block)->traits & (NEAR_SYNC | OWN_CODE);
}

/* Make a block that has lost its breakpoint a candidate for another. */
void queue_block(Block *block) {
    if (block->stalls_others) return;
    Queue *queue = &(block->visits < VISITS_WHILE_NEW ? visited_once : recurring)[rank_of(block)];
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
static bool has_rival(const Thread *t) {
    EACH_THREAD(other) {
        if (other == t || other->dead || other->retired) continue;
        if (other->process->node == t->process->node && other->process->image == t->process->image) return true;
    }
    return false;
}

/* Called before each turn of a thread. */
void choose_blocks(const Thread *t) {
    if (!pace || !t->process->image || NOW < MIN(next_new, next_recurring)) return;
    if (!has_rival(t) && !watches_code(t->process->node)) return;
    u64 backlog_max = NEW_BLOCKS_PER_TURN * NEW_BLOCK_NS;
    if (next_new + backlog_max < NOW) next_new = NOW - backlog_max;
    for (; next_new <= NOW; next_new += NEW_BLOCK_NS) arm_one(visited_once);
    if (NOW < next_recurring) return;
    arm_one(recurring);
    next_recurring = NOW + draw(PREEMPTION, 2 * pace);
}

static bool is_held(const Thread *t) {
    return t->held_at && t->stalled_until > NOW && !t->in_call;
}

static bool may_hold(const Thread *t) {
    if (t->process->hold_debt_until > NOW + DEBT_NS_MAX) return false;
    EACH_THREAD(other) {
        if (other->process == t->process && is_held(other)) return false;
    }
    return has_rival(t);
}

/* Return whether the thread, which has reached a block, is now held. */
bool preempt(Thread *t, Block *block) {
    if (!pace || block->stalls_others) return false;
    bool is_chosen = block->visits > VISITS_WHILE_NEW || !draw(PREEMPTION, new_rarities[rank_of(block)]);
    if (hold_in_code(t, key_of(block), entry_of(block)->offset, is_chosen)) return true;
    if (!is_chosen || !may_hold(t)) return false;
    u64 longest = HOLD_NS_MAX >> draw(PREEMPTION, HOLD_HALVINGS);
    u64 duration = longest - draw(PREEMPTION, longest / 2);
    Process *process = t->process;
    process->hold_debt_until = MAX(process->hold_debt_until, NOW) + TIME_PER_HELD_TIME * duration;
    t->stalled_until = NOW + duration;
    t->held_at = block;
    report("hold %d %d %d %u %lu %lu", process->node, t->tid, block->program->number, entry_of(block)->offset, NOW,
           duration);
    return true;
}

/* Called when a thread spins, probably on a lock of a held thread. To detect that is slow, so it must not recur. */
void end_preemptions(int node) {
    EACH_THREAD(t) {
        if (t->process->node != node || !is_held(t)) continue;
        t->held_at->stalls_others = true;
        t->stalled_until = NOW;
    }
}
