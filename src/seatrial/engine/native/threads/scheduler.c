/* The seeded scheduler. Its policy:
 *
 * 1. A step completes one thread's call, and runs the thread up to its next call or for 500 clock reads.
 * 2. Before each step, the timers and messages that are due take effect.
 * 3. If the thread that ran last can go on, it does so three times in four. Otherwise, each thread that can run is
 *    equally likely. After a signal to a process, its main thread runs before its other threads.
 * 4. A call takes 2 us, a clock read less, and computation no time. If no thread can run, time jumps to the next event.
 *    A thread that a futex wakes starts after up to 400 us.
 * 5. If the harness has enabled stalls, a node's thread sometimes loses the CPU for a random time. That opens the
 *    windows of races, which instant computation would close.
 * 6. A rule or a watched site can hold a thread before a call (holds/). Its process's other threads run on.
 * 7. A thread can also be held between two calls, at a basic block (preemption.c).
 * 8. A thread that loops without progress pauses (loops.c).
 * 9. The threads of a command are held only as the caller has planned (planned_holds.c).
 * 10. The harness stops the stalls of 5 and the holds of 7 while writes stall (hold_gate.py).
 */
#include "threads/threads.h"
#include "calls/calls.h"
#include "holds/holds.h"
#include "inspection/inspection.h"
#include "network/network.h"
#include "sandbox/sandbox.h"

#define CALL_NS (2 * MICROSECOND)
#define CLOCK_READS_PER_TURN 500
#define CLOCK_READS_PER_SHORT_TURN 64
#define SWITCH_RARITY 4
#define SHORT_TURN_RARITY 8
#define STALL_RARITY_AT_CALLS 100
#define EMPTY_POLLS_FREE 4
#define PYTHON_YIELDS_FREE 41 /* A free-threaded build yields 40 times before it waits for a lock. */
#define YIELD_NS_MAX MILLISECOND
#define WAKE_NS_MAX (400 * MICROSECOND)
#define COMMAND_WAKE_NS_MAX (100 * MICROSECOND) /* The timeouts of tests are shorter than those of servers. */

bool io_happened;        /* Any descriptor may have become ready. */
bool sockets_are_shared; /* A process uses a TCP socket of another node. */
static bool any_traffic, had_traffic[NODES];
static u64 stall_one_in, stall_longest;
static u64 random_holds_end = NEVER;

/* TCP traffic can make only the descriptors of the socket's own node ready. Polling all others would cost a tenth. */
void note_traffic(int node) {
    any_traffic = had_traffic[node] = true;
}

bool may_have_woken(int node) {
    return io_happened || sockets_are_shared || had_traffic[node];
}

/* Keep a thread from running until a time. That replaces its previous delay, except that a held call and a delay for
 * another cause last independently. */
void delay_thread(Thread *t, DelayCause cause, u64 until) {
    if (cause == CALL_HELD) {
        t->call.held_until = until;
        return;
    }
    t->delay_cause = cause;
    t->delayed_until = until;
}

void end_delay(Thread *t) {
    delay_thread(t, t->delay_cause, NOW);
}

bool is_delayed(const Thread *t, DelayCause cause) {
    return !t->dead && t->delay_cause == cause && t->delayed_until > NOW;
}

/* As on Linux, a woken thread needs some time to start. A runtime then wakes fewer idle threads, which saves calls. */
void delay_wake_up(Thread *t) {
    u64 longest = is_command() ? COMMAND_WAKE_NS_MAX : WAKE_NS_MAX;
    delay_thread(t, WAKING_UP, NOW + draw(SCHEDULE, longest));
}

void set_stalls(u64 one_in, u64 longest) {
    stall_one_in = one_in;
    stall_longest = longest;
}

/* Let stalls, and the holds at blocks that no fault has asked for, begin only for this much longer. */
void allow_random_holds(u64 duration) {
    random_holds_end = NOW + duration;
}

bool are_random_holds_allowed(void) {
    return NOW < random_holds_end;
}

/* A thread that only yields is waiting for something. It sleeps ever longer, so that time can pass. */
long call_sched_yield(Thread *t) {
    if (t->call.retrying) return t->call.deadline <= NOW ? 0 : BLOCK;
    t->call.on_signal = WAITS;
    t->call.deadline = NOW + MIN(t->yields * MICROSECOND, YIELD_NS_MAX);
    t->yields++;
    return t->yields > (t->process->is_python ? PYTHON_YIELDS_FREE : 1) ? BLOCK : 0;
}

static bool is_poll(long number) {
    return number == SYS_epoll_wait || number == SYS_epoll_pwait || number == SYS_poll || number == SYS_ppoll;
}

/* The same holds for a thread that keeps polling without waiting. */
static void slow_down_polling(Thread *t, long result) {
    bool is_empty = is_poll(t->call.number) && !result && !t->call.retrying;
    if (t->call.number != SYS_sched_yield) t->empty_polls = is_empty ? t->empty_polls + 1 : 0;
    if (is_empty && t->empty_polls > EMPTY_POLLS_FREE)
        delay_thread(t, REPEATING_CALLS, NOW + MIN(t->empty_polls * t->empty_polls * MICROSECOND, YIELD_NS_MAX));
}

static bool is_work(long number) {
    bool waits = number == SYS_nanosleep || number == SYS_futex || number == SYS_sched_yield || is_poll(number);
    return !waits && number != SYS_tgkill;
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
    note_denial(t, result);
    if (t->call.number != SYS_sched_yield) t->yields = 0;
    if (is_work(t->call.number)) t->naps = 0;
    slow_down_polling(t, result);
    watch_for_loop(t, result, is_work(t->call.number));
    watch_for_restlessness(t, result);
    if (!t->process->node && is_read(t->call.number) && result > 0) credit_response();
    t->in_call = false;
    t->call.futex = 0;
    if (result == NO_RESULT || t->dead) return false;
    complete_call(t, result);
    return true;
}

static bool draw_one_in(u64 count) {
    return draw(SCHEDULE, count) == 0;
}

typedef enum { FULL_TURN, SHORT_TURN, TURN_BEFORE_STALL } Turn;

/* A short turn ends at a clock read, so that a stall can begin between two calls. That costs a stop, so it is rare. */
static Turn draw_turn(int node) {
    if (!stall_one_in || !node || !are_random_holds_allowed()) return FULL_TURN;
    if (draw_one_in(stall_one_in)) return TURN_BEFORE_STALL;
    if (draw_one_in(SHORT_TURN_RARITY)) return SHORT_TURN;
    return FULL_TURN;
}

static void take_turn(Thread *t) {
    int node = t->process->node;
    Turn turn = draw_turn(node);
    shared->budget = CLOCK_READS_PER_TURN;
    if (turn != FULL_TURN) shared->budget = draw(SCHEDULE, CLOCK_READS_PER_SHORT_TURN);
    show_clock(node);
    shared->clock_sites = stops_at_clock(node);
    choose_blocks(t);
    wake_dormant_blocks(t);
    allow_lines(t);
    watch_flow_buffer(t);
    u64 began = NOW;
    resume(t);
    t->cpu_time += CALL_NS + NOW - began;
    t->process->cpu_time += CALL_NS + NOW - began;
    count_clock_reads(node);
    charge_turn();
    note_end_of_turn(t);
    if (t->in_call && !t->dead) {
        apply_rules(t);
        visit_site(t);
        cue_call(t);
        preempt_call(t);
        hold_at_call(t, false);
    }
    if (turn != TURN_BEFORE_STALL || !t->in_call) return;
    bool stalls = t->call.number == SYS_sched_yield;
    if (!stalls) stalls = draw_one_in(STALL_RARITY_AT_CALLS);
    if (stalls) delay_thread(t, STALLED, NOW + draw(SCHEDULE, stall_longest));
}

static void step(Thread *t) {
    t->blocked = false;
    if (t->tid == t->process->pid) t->process->leader_first = false;
    if (t->call.held_until > NOW) return;
    end_hold(t);
    bool can_run = true;
    if (t->in_call) can_run = finish_call(t) && !hold_at_call(t, true);
    if (can_run && !t->process->paused) take_turn(t); /* A process can stop itself. */
}

/* Return the time from which the thread can run. */
static u64 due_time(const Thread *t) {
    const Process *process = t->process;
    if (process->paused || t->vfork_child || t->retired) return NEVER;
    if (process->leader_first) return t->tid == process->pid ? 0 : NEVER;
    return t->blocked ? t->call.deadline : MAX(t->delayed_until, t->call.held_until);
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
        if (count == capacity) {
            capacity += 64;
            ready = resize(ready, capacity, sizeof *ready);
        }
        ready[count++] = t;
        if (t->tid == last) same = t;
    }
    if (!count) return NULL;
    bool switches = true;
    if (same) switches = draw_one_in(SWITCH_RARITY);
    if (!switches) return same;
    return ready[draw(SCHEDULE, count)];
}

static void handle_events(void) {
    if (stop_requested) finish("interrupted", 0);
    if (NOW >= options.branch_at) { /* The same past continues with another future. */
        seed_streams(draw(SCHEDULE, NEVER) + options.branch_seed);
        options.branch_at = NEVER;
    }
    if (next_timer <= NOW) fire_timers();
    if (io_happened || any_traffic) collect_segments();
    if (next_segment <= NOW) deliver_segments();
    if (next_datagram <= NOW) deliver_datagrams();
    if (io_happened || any_traffic) wake_ready_threads();
    if (any_traffic) memset(had_traffic, 0, sizeof had_traffic);
    io_happened = any_traffic = false;
}

_Noreturn void schedule(void) {
    for (pid_t last = 0;;) {
        handle_events();
        u64 next = MIN(next_timer, MIN(next_segment, next_datagram));
        Thread *t = pick(last, &next);
        /* A call that is about to complete comes first, so that a debugger shows its thread. */
        if (NOW >= options.until && (t || next > NOW + 2 * CALL_NS)) reach_stop(t);
        if (t) {
            last = t->tid;
            step(t);
            collect_dead();
            stop_at_chosen_hold();
        } else if (advance_without_waiting()) {
            continue;
        } else if (next == NEVER) {
            report_waiting_threads();
            if (is_command()) finish("deadlock", 0);
            fail("deadlock: every thread waits without a timeout");
        } else {
            NOW = MAX(NOW, NOW < options.until ? MIN(next, options.until) : next);
        }
    }
}
