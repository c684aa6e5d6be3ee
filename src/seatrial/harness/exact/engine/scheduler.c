/* The seeded scheduler. It picks one thread, completes its call, and runs it up to its next call. */
#include "holds.h"
#include "network.h"

#define CALL_NS (2 * MICROSECOND)
#define CLOCK_READS_PER_TURN 500
#define CLOCK_READS_PER_SHORT_TURN 64
#define SHORT_TURN_RARITY 8
#define STALL_RARITY_AT_CALLS 100
#define YIELD_NS_MAX MILLISECOND

bool io_happened; /* A descriptor may have become ready. */
static u64 stall_one_in, stall_longest;

void set_stalls(u64 one_in, u64 longest) {
    stall_one_in = one_in;
    stall_longest = longest;
}

/* A thread that only yields is waiting for something. It sleeps ever longer, so that time can pass. */
long call_sched_yield(Thread *t) {
    if (t->call.retrying) return t->call.deadline <= NOW ? 0 : BLOCK;
    t->call.on_signal = WAITS;
    t->call.deadline = NOW + MIN(t->yields * MICROSECOND, YIELD_NS_MAX);
    return t->yields++ ? BLOCK : 0;
}

/* Attempt the thread's call, and return whether the thread can run on. */
static bool finish_call(Thread *t) {
    unwatch(t);
    long result = t->call.error ? -t->call.error : attempt_call(t);
    if (result == BLOCK) result = interrupt_call(t);
    if (result == BLOCK && !t->dead) {
        t->blocked = t->call.retrying = true;
        return false;
    }
    unwatch(t);
    NOW += CALL_NS;
    record_call(t, &t->call, result);
    if (t->call.number != SYS_sched_yield) t->yields = 0;
    t->in_call = false;
    t->call.futex = 0;
    if (result == NO_RESULT || t->dead) return false;
    complete_call(t, result);
    return true;
}

/* Computation takes no virtual time, which closes the windows of races. Stalls of the nodes' threads reopen them.
 *
 * A short turn ends at a clock read, so that a stall can begin between two calls. That costs a stop, so it is rare. */
static void take_turn(Thread *t) {
    int node = t->process->node;
    bool may_stall = stall_one_in && node && !draw(SCHEDULE, stall_one_in);
    bool is_short = may_stall || (stall_one_in && node && !draw(SCHEDULE, SHORT_TURN_RARITY));
    shared->budget = is_short ? draw(SCHEDULE, CLOCK_READS_PER_SHORT_TURN) : CLOCK_READS_PER_TURN;
    show_clock(node);
    shared->clock_sites = stops_at_clock(node);
    resume(t);
    count_clock_reads(node);
    if (t->in_call && !t->dead) {
        apply_rules(t);
        visit_site(t);
    }
    if (may_stall && t->in_call && (t->call.number == SYS_sched_yield || !draw(SCHEDULE, STALL_RARITY_AT_CALLS)))
        t->stalled_until = NOW + draw(SCHEDULE, stall_longest);
}

static void step(Thread *t) {
    t->blocked = false;
    if (t->tid == t->process->pid) t->process->leader_first = false;
    if (t->call.held_until > NOW) return;
    if (!t->in_call || finish_call(t)) take_turn(t);
}

/* Return the time from which the thread can run. */
static u64 due_time(const Thread *t) {
    const Process *process = t->process;
    if (process->paused || t->vfork_child || t->retired) return NEVER;
    if (process->leader_first) return t->tid == process->pid ? 0 : NEVER;
    return t->blocked ? t->call.deadline : MAX(t->stalled_until, t->call.held_until);
}

/* Pick a thread that can run, usually the one that ran last. If there is none, lower `next` to the first due time. */
static Thread *pick(pid_t last, u64 *next) {
    static Thread **ready;
    static size_t capacity;
    size_t count = 0;
    Thread *same = NULL;
    EACH_THREAD(t) {
        u64 due = due_time(t);
        *next = MIN(*next, due);
        if (due > NOW) continue;
        if (count == capacity) ready = resize(ready, capacity += 64, sizeof *ready);
        ready[count++] = t;
        if (t->tid == last) same = t;
    }
    if (!count) return NULL;
    return same && draw(SCHEDULE, 4) ? same : ready[draw(SCHEDULE, count)];
}

static void handle_events(void) {
    if (stop_requested) finish("interrupted", 0);
    if (NOW >= options.until) reach_stop();
    if (NOW >= options.branch_at) { /* The same past continues with another future. */
        seed_streams(draw(SCHEDULE, NEVER) + options.branch_seed);
        options.branch_at = NEVER;
    }
    if (next_timer <= NOW) fire_timers();
    if (io_happened) collect_segments();
    if (next_segment <= NOW) deliver_segments();
    if (next_datagram <= NOW) deliver_datagrams();
    if (io_happened) wake_ready_threads();
    io_happened = false;
}

_Noreturn void schedule(void) {
    for (pid_t last = 0;;) {
        handle_events();
        u64 next = MIN(next_timer, MIN(next_segment, next_datagram));
        Thread *t = pick(last, &next);
        if (t) {
            last = t->tid;
            step(t);
            collect_dead();
        } else if (next == NEVER) {
            fail("deadlock: every thread waits without a timeout");
        } else {
            NOW = MAX(NOW, MIN(next, options.until));
        }
    }
}
