/* The pace of a run: how far it has fallen behind its own virtual time, at which real processes would run.
 *
 * A run is charged a fixed price for each turn of a thread, and the time for which the nodes' own code has computed.
 * Virtual time repays that debt, and so does each response that the harness reads, because a burst of requests takes
 * almost no virtual time. Nothing is saved up for later. The engine's own CPU time is not measured, so neither a busy
 * host nor an empty cache changes the result. The harness's start comes before the recording, and is free.
 *
 * The work of a command is counted alike, with a fixed price for each stop of a thread. Nothing repays it.
 */
#include "threads/threads.h"

#define TURN_NS (50 * MICROSECOND)
#define STOP_NS (20 * MICROSECOND)
#define RESPONSE_NS (10 * MILLISECOND)
#define CLOCK_KIND_BITS 3 /* These bits of a process's CPU clock select what it counts. */
#define USER_TIME 1

volatile sig_atomic_t has_ticked;
static bool has_begun;
static u64 level_at; /* The virtual time at which the debt is repaid. */
static u64 greatest_lag;
static u64 stops, all_computing;
static struct {
    u64 began, turns, computing;
} arrears; /* The work since the run last had no debt. */

void begin_pace(void) {
    has_begun = true;
}

static u64 lag(void) {
    return level_at > NOW ? level_at - NOW : 0;
}

static void charge(u64 turns, u64 computing) {
    if (!lag()) {
        level_at = arrears.began = NOW;
        arrears.turns = arrears.computing = 0;
    }
    arrears.turns += turns;
    arrears.computing += computing;
    level_at += turns * TURN_NS + computing;
}

static void charge_computing(Process *process) {
    clockid_t clock;
    struct timespec time;
    if (clock_getcpuclockid(process->pid, &clock) || clock_gettime((clock & ~CLOCK_KIND_BITS) | USER_TIME, &time))
        return;
    u64 total = MAX(time.tv_sec * SECOND + time.tv_nsec, process->charged_computing);
    charge(0, total - process->charged_computing);
    all_computing += total - process->charged_computing;
    process->charged_computing = total;
}

static void charge_nodes_after_tick(void) {
    if (!has_ticked) return;
    has_ticked = false;
    EACH_THREAD(t)
        if (t->process->node && t->tid == t->process->pid && !t->dead) charge_computing(t->process);
}

void charge_stop(void) {
    stops++;
}

static u64 work(void) {
    return stops * STOP_NS + all_computing;
}

/* End a command that has used up its work. */
void check_work(void) {
    if (!is_command()) return;
    charge_nodes_after_tick();
    if (options.work_max && work() > options.work_max) finish("costly", 0);
}

/* Charge for a turn that has ended, and end the run if it is now too far behind. */
void charge_turn(void) {
    if (!has_begun) return;
    charge(1, 0);
    charge_nodes_after_tick();
    greatest_lag = MAX(greatest_lag, lag());
    if (!options.lag_seconds || lag() <= options.lag_seconds * SECOND) return;
    fail("the engine is too slow for this system, which made %lu system calls and computed for %.1f s in %.1f s of "
         "virtual time",
         arrears.turns, (double)arrears.computing / SECOND, (double)(NOW - arrears.began) / SECOND);
}

void credit_response(void) {
    level_at -= MIN(lag(), RESPONSE_NS);
}

void report_pace(void) {
    report("lag %lu", greatest_lag);
    report("work %lu %lu", work(), all_computing);
}
