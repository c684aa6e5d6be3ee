/* Threads that run for a long time without a call.
 *
 * A real timer interrupts such a thread, and the engine single-steps it. If its state repeats, it is waiting for
 * another thread, and the number of rounds does not matter. It is then parked in a state that is counted from the least
 * of its cycle, and so does not depend on when the timer fired. Any other thread continues until it reaches the limit
 * on CPU time, unless it is a command's and polling.py can help it.
 */
#include "threads/threads.h"
#include "calls/calls.h"
#include "holds/holds.h"
#include "inspection/debugger.h"

#include <sys/time.h>

#define TICKS_PER_SECOND 20
#define STEPS_PER_TICK 64
#define STEPS_IF_LIKELY 512 /* A loop in which the runtime of Go waits has about 300. */
#define STEPS_MAX 8192
#define SETTLING_STEPS 8
#define STACK_BYTES 256
#define LONG_TURN_NS (200 * MILLISECOND) /* as in polling.py */
#define BLOCKED_PATIENCE 5               /* A busy host may keep a thread from running for a while. */

typedef struct {
    Regs regs;
    Vectors vectors;
    char stack[STACK_BYTES];
} State;

typedef struct {
    u64 steps; /* The length of the longest cycle that is looked for. */
    bool is_strict;
    const Block *place; /* The best spin place among the instructions so far. */
} Search;

static u64 cpu_at_start; /* That of the running thread's process, shortly after the start of a long turn. */

static void tick(int number) {
    (void)number;
    has_ticked = true; /* The signal also interrupts the wait for a thread. */
}

void start_watchdog(void) {
    struct timeval period = {.tv_usec = MILLION / TICKS_PER_SECOND};
    MUST(!sigaction(SIGALRM, &(struct sigaction){.sa_handler = tick}, NULL));
    MUST(!setitimer(ITIMER_REAL, &(struct itimerval){period, period}, NULL));
}

static u64 cpu_time(const Process *process) {
    clockid_t clock;
    struct timespec time;
    if (clock_getcpuclockid(process->pid, &clock) || clock_gettime(clock, &time)) return 0;
    return time.tv_sec * SECOND + time.tv_nsec;
}

/* End the run if the engine has waited too long for the thread. `ticks` counts from 1 during each wait. */
void check_progress(Thread *t, u64 ticks) {
    if (t->in_call) {
        if (ticks > BLOCKED_PATIENCE * options.spin_seconds * TICKS_PER_SECOND)
            fail("%s is blocked in the system call %s, which the engine cannot wait for", program_name(t),
                 call_name(t->call.number));
    } else if (ticks == 2) {
        cpu_at_start = cpu_time(t->process);
    } else if (ticks > 2 && cpu_time(t->process) > cpu_at_start + options.spin_seconds * SECOND) {
        report_error(t->process, -SIGXCPU);
        ptrace(PTRACE_INTERRUPT, t->tid, 0, 0);
        if (next_stop(t, false) != EXITED) report_computing(t);
        fail("%s has computed for %lu s without a system call; if it spins until another thread acts, it cannot run "
             "under the engine",
             program_name(t), options.spin_seconds);
    }
}

static void read_state(const Thread *t, State *state) {
    memset(state, 0, sizeof *state);
    get_registers(t->tid, &state->regs);
    get_vectors(t->tid, &state->vectors);
    peek(t, SP(state->regs) - RED_ZONE_BYTES, state->stack, sizeof state->stack);
}

/* A breakpoint would pass for a step. */
static bool is_steppable(const Thread *t, u64 address) {
    unsigned char code[8] = {0};
    if (!peek(t, address, code, SYSCALL_BYTES)) return false;
    return !unsteppable_size(code) && opcode_at(code) != BREAKPOINT_INSTRUCTION;
}

/* An interrupt can overtake the signal of a breakpoint. */
static bool has_passed_breakpoint(const Thread *t) {
    Opcode code;
    return peek(t, get_pc(t->tid) - BREAKPOINT_ADVANCE, &code, sizeof code) && code == BREAKPOINT_INSTRUCTION;
}

static u64 hash_of_state(const State *state) {
    u64 words[sizeof *state / sizeof(u64)], hash = 0;
    memcpy(words, state, sizeof words);
    for (size_t i = 0; i < LENGTH(words); i++) hash = mix(hash, words[i]);
    return hash;
}

/* Return 0 after one step, or else the stop that came first. */
static int take_step(Thread *t, Regs *regs) {
    if (emulate_step(t, regs)) return 0;
    ptrace(PTRACE_SINGLESTEP, t->tid, 0, 0);
    int stop = next_stop(t, false);
    return stop != SIGTRAP || triggered_watchpoint(t) ? stop : 0;
}

/* Called in the least state of a cycle. If a loop takes a lock in each round, a thread that always stopped in one state
 * might keep that lock forever. So a command's thread goes on for a part of a round, which the virtual time chooses. */
static int park_in_cycle(Thread *t, u64 period) {
    t->cycle_address = get_pc(t->tid);
    for (u64 steps = is_command() ? mix(NOW, 0) % period : 0; steps; steps--) {
        Regs regs;
        get_registers(t->tid, &regs);
        if (!is_steppable(t, PC(regs))) break;
        int stop = take_step(t, &regs);
        if (stop) return stop;
    }
    return SPINNING;
}

/* A loop that counts in memory has some states that repeat. In a strict search, all states of a round must do so. */
static int find_cycle(Thread *t, Search *search) {
    State first, least, state;
    u64 period = 0, round_hashes[2] = {0};
    for (u64 steps = 0; steps < (period ? 3 * search->steps : search->steps); steps++) {
        read_state(t, &state);
        if (!is_steppable(t, PC(state.regs))) break;
        search->place = better_spin_place(search->place, block_at(t->process, PC(state.regs)));
        if (steps <= SETTLING_STEPS) {
            first = least = state;
        } else {
            u64 distance = steps - SETTLING_STEPS;
            if (distance <= 2 * period || !period) round_hashes[period > 0] += hash_of_state(&state);
            if (!period && !memcmp(&state, &first, sizeof state)) period = distance;
            bool has_repeated_round = distance >= 2 * period && round_hashes[0] == round_hashes[1];
            int order = memcmp(&state, &least, sizeof state);
            if (period && !order && (has_repeated_round || !search->is_strict)) {
                t->cycle_steps = steps;
                return park_in_cycle(t, period);
            }
            if (order < 0) least = state;
        }
        int stop = take_step(t, &state.regs);
        if (stop) return stop;
    }
    return 0;
}

static int step_through(Thread *t, Search *search) {
    u64 mask = allow_only_faults(t);
    int stop = find_cycle(t, search);
    swap_signal_mask(t, mask);
    return stop;
}

/* Execute the thread's next instruction. Return false if it cannot be executed alone. */
bool step_instruction(Thread *t) {
    Regs regs;
    if (!get_registers(t->tid, &regs) || !is_steppable(t, PC(regs))) return false;
    if (emulate_step(t, &regs)) return true;
    u64 mask = allow_only_faults(t);
    int stop;
    do {
        ptrace(PTRACE_SINGLESTEP, t->tid, 0, 0);
        stop = next_stop(t, false);
    } while (stop >> 8 == PTRACE_EVENT_STOP); /* The interrupt of a probe can arrive late. */
    swap_signal_mask(t, mask);
    return stop == SIGTRAP; /* A fault recurs when the thread continues. */
}

/* Called when a thread is about to run its own code. The result is that of `probe`.
 *
 * A planned hold gives a spinning thread many turns, so look at once, and spare each of them the wait for the timer.
 * At other times the thread runs freely first, because its state may only seem to repeat while it counts in memory. */
int resume_spinning(Thread *t) {
    u64 steps = t->cycle_steps;
    t->cycle_steps = 0;
    if (!steps || !is_any_thread_held() || options.inspector || pending_signals(t, true)) return 0;
    return step_through(t, &(Search){.steps = MIN(2 * steps, STEPS_MAX), .is_strict = true});
}

static u64 computed_in_turn(const Thread *t, u64 ticks) {
    return ticks > 2 ? cpu_time(t->process) - cpu_at_start : 0;
}

/* Return whether the thread has computed for so long during a planned hold that it may be polling. */
static bool may_poll_for_hold(u64 computed) {
    return options.polling_max && computed > options.polling_max && is_any_thread_held();
}

/* Return whether to look for a spin place. A process that had none is not examined again. */
static bool may_have_spin_place(const Thread *t, u64 computed) {
    if (!options.finds_spins || computed <= LONG_TURN_NS || t->process->lacks_spin_place) return false;
    return counts_spins() && t->process->image && may_await_another(t);
}

/* Search with all steps, because it must not depend on the host's load whether a cycle is found. If there is none, end
 * the run for polling.py. */
static int examine_long_turn(Thread *t, u64 computed) {
    Search search = {.steps = STEPS_MAX, .is_strict = true};
    int stop = step_through(t, &search);
    if (stop || !is_steppable(t, get_pc(t->tid))) return stop;
    if (search.place && may_have_spin_place(t, computed)) abandon_for_spin_place(search.place);
    if (may_poll_for_hold(computed)) abandon_for_polling();
    t->process->lacks_spin_place = true;
    return 0;
}

/* A thread probably spins if another one is held, or if it has spun before. */
static u64 steps_of_probe(const Thread *t, u64 ticks) {
    bool is_likely = is_any_thread_held() || t->cycle_address;
    u64 steps = MIN(ticks * STEPS_PER_TICK, STEPS_MAX);
    return is_likely ? MAX(steps, STEPS_IF_LIKELY) : steps;
}

/* Examine a thread that is overdue. Return SPINNING, a stop that the caller must handle, or 0 if it makes progress.
 *
 * Most such threads only compute, and stepping is slow. So the probes become rarer, and longer, as `ticks` grows. */
int probe(Thread *t, u64 *ticks) {
    u64 computed;
    bool is_suspect;
    for (;;) {
        *ticks += 1;
        check_progress(t, *ticks);
        check_work();
        computed = computed_in_turn(t, *ticks);
        is_suspect = may_poll_for_hold(computed) || may_have_spin_place(t, computed);
        if (is_suspect || !(*ticks & (*ticks - 1))) break;
        int stop = next_stop(t, true);
        if (stop != OVERDUE) return stop;
    }
    ptrace(PTRACE_INTERRUPT, t->tid, 0, 0);
    int stop = next_stop(t, false);
    if (stop >> 8 != PTRACE_EVENT_STOP) return stop;
    if (awaits_debugger(t)) {
        ptrace(PTRACE_SINGLESTEP, t->tid, 0, 0);
        return next_stop(t, false);
    }
    if (pending_signals(t, false) & SIGNAL_BIT(SIGTRAP) && has_passed_breakpoint(t)) return 0;
    if (is_suspect) return examine_long_turn(t, computed);
    bool is_strict = is_command() && computed <= LONG_TURN_NS; /* A command has better means until then. */
    return step_through(t, &(Search){.steps = steps_of_probe(t, *ticks), .is_strict = is_strict});
}
