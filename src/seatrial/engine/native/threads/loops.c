/* Processes that loop without progress: they repeat a call that fails, or spin in a state that repeats (spin.c).
 *
 * Such a loop would take all real time, so it is slowed down. One that is still running when its process ends is
 * reported, with its place in the program. loops.py decides whether it has lasted long enough to be a bug.
 */
#include "threads/threads.h"
#include "calls/calls.h"
#include "holds/holds.h"

#define BUSY_CALLS 1000 /* A process loops if it repeats this many failures in less than `BUSY_NS`. */
#define BUSY_NS (100 * MILLISECOND)
#define POLLING_NS MILLISECOND /* A descriptor whose failures are this far apart is only polled. */
#define PAUSE_NS (5 * MILLISECOND)
#define CALLS_GAP_NS (200 * MILLISECOND) /* A loop has stopped if it has not repeated for this long, */
#define MISSED_TURNS 4                   /* and has also missed this many turns among its process's loops. */
#define RESTLESS_CALLS_FREE 100          /* A thread may make this many calls between two waits, */
#define RESTLESS_NS (50 * MICROSECOND)   /* and its process one more in this time. */
#define BULK_BYTES 512                   /* A shorter write may be a line of a log. */
#define SPINS_GAP_NS (2 * MILLISECOND)
#define SPIN_PAUSE_SHARE 4 /* Finding a spin takes real time, so its pauses grow with its age. */
#define STACK_WORDS 2048

/* Whether the instruction before an address is a call. */
static bool is_return_address(const Thread *t, u64 address) {
    unsigned char code[CALL_BYTES_MAX];
    if (!peek(t, address - sizeof code, code, sizeof code)) return false;
    hide_breakpoints(t->process, address - sizeof code, code, sizeof code);
    return ends_with_call(code);
}

/* Return the innermost block of the user's code that the thread is in, or NULL.
 *
 * A chain of frame pointers leads past stale words. Without one, each word of the stack may be a return address. */
const Block *innermost_own_block(const Thread *t) {
    Regs regs;
    get_registers(t->tid, &regs);
    const Block *block = own_block_at(t->process, PC(regs));
    if (!block && LINK(regs)) block = own_block_at(t->process, LINK(regs) - 1);
    u64 stack[STACK_WORDS];
    struct iovec local = {stack, sizeof stack}, remote = {(void *)SP(regs), sizeof stack};
    ssize_t size = process_vm_readv(t->tid, &local, 1, &remote, 1, 0);
    size_t words = MAX(size, 0) / sizeof *stack, frame = (FP(regs) - SP(regs)) / sizeof *stack;
    for (size_t at = 0; at < words && !block; at++) {
        block = own_block_at(t->process, stack[at] - 1);
        if (block && !is_return_address(t, stack[at])) block = NULL;
        if (frame >= words || at != frame + 1) continue;
        frame = (stack[frame] - SP(regs)) / sizeof *stack;
        if (frame > at && frame < words) at = frame;
    }
    return block;
}

bool is_read(long number) {
    return number == SYS_read || number == SYS_readv || number == SYS_recvfrom || number == SYS_recvmsg;
}

static bool is_write(long number) {
    return number == SYS_write || number == SYS_writev || number == SYS_sendto || number == SYS_sendmsg;
}

static bool uses_stream(long number) {
    return is_read(number) || is_write(number) || number == SYS_accept || number == SYS_accept4;
}

static bool has_failed(const Call *call, long result) {
    if (!result) return is_read(call->number) && (call->args[2] || call->number == SYS_recvmsg);
    return result < 0 && result >= -EHWPOISON && result != -EAGAIN && result != -EINTR;
}

static Loop *find_loop(const Process *process, u64 fd) {
    for (size_t i = 0; i < process->loop_count; i++)
        if (process->loops[i].key == fd) return &process->loops[i];
    return NULL;
}

static bool is_running(const Process *process, const Loop *loop) {
    u64 turn_ns = (process->loop_count - 1) * PAUSE_NS;
    return loop->is_busy && NOW <= loop->last + CALLS_GAP_NS + MISSED_TURNS * turn_ns;
}

static bool is_looping(const Process *process) {
    for (size_t i = 0; i < process->loop_count; i++)
        if (is_running(process, &process->loops[i])) return true;
    return false;
}

static void restart_count(Process *process) {
    process->repeats = 0;
    process->repeats_since = NOW;
    for (size_t i = 0; i < process->loop_count; i++) process->loops[i].count = 0;
}

/* The failures of all descriptors count together, because many loops share the CPU, and then none of them is fast. */
static void count_repeat(Process *process, Loop *repeated) {
    if (NOW > process->repeats_since + BUSY_NS) restart_count(process);
    repeated->count++;
    if (++process->repeats < BUSY_CALLS) return;
    for (size_t i = 0; i < process->loop_count; i++) {
        Loop *loop = &process->loops[i];
        loop->is_busy = loop->count > (NOW - process->repeats_since) / POLLING_NS + 1;
        if (loop->is_busy) loop->began = loop->began ?: process->repeats_since;
    }
    restart_count(process);
}

static void repeat_failure(Thread *t, Loop *loop) {
    Process *process = t->process;
    loop->is_busy = is_running(process, loop);
    loop->last = loop->seen = NOW;
    loop->call = t->call.number;
    if (!is_looping(process)) count_repeat(process, loop);
    if (loop->is_busy && !loop->thread) {
        loop->thread = t->tid;
        loop->place = innermost_own_block(t);
    }
    if (!is_looping(process)) return;
    /* The loops of a process take turns, so that many cost no more than one. */
    process->next_round = MAX(process->next_round, NOW) + PAUSE_NS;
    delay_thread(t, REPEATING_CALLS, process->next_round);
}

/* Called when a call has returned. Any other use of its descriptor ends a loop. */
void watch_for_loop(Thread *t, long result, bool is_work) {
    const Call *call = &t->call;
    Process *process = t->process;
    if (!process->node || t->dead) return;
    if (is_work && process->spin.thread == t->tid) process->spin = (Loop){0};
    if (!uses_stream(call->number) && call->number != SYS_close) return;
    unsigned fd = call->args[0];
    Loop *loop = find_loop(process, fd);
    if (!has_failed(call, result) || call->number == SYS_close) {
        if (loop) *loop = process->loops[--process->loop_count];
    } else if (loop) {
        repeat_failure(t, loop);
    } else {
        process->loops = resize(process->loops, process->loop_count + 1, sizeof *process->loops);
        process->loops[process->loop_count++] = (Loop){.key = fd};
    }
}

static bool has_moved_data(long number, long result) {
    if (is_read(number) || number == SYS_pread64) return result > 0;
    return (is_write(number) || number == SYS_pwrite64) && result >= BULK_BYTES;
}

/* End the run if a node keeps making calls of any kind without waiting. It may make progress, so it is not slowed down.
 *
 * A program may close all possible descriptors before it starts another, so those calls do not count. */
void watch_for_restlessness(Thread *t, long result) {
    Process *process = t->process;
    if (!options.restless_calls || !process->node || t->dead || t->call.number == SYS_close) return;
    if (t->call.retrying || has_moved_data(t->call.number, result)) t->restless_calls = 0;
    if (++t->restless_calls <= RESTLESS_CALLS_FREE) return;
    process->restless_until = MAX(process->restless_until, NOW) + RESTLESS_NS;
    if (process->restless_until - NOW <= options.restless_calls * RESTLESS_NS) return;
    report_error(process, -SIGXCPU);
    report_computing(t);
    fail("%s seems to loop: it has made %lu system calls without waiting or reading any data", program_name(t),
         options.restless_calls);
}

void report_computing(const Thread *t) {
    const Block *place = innermost_own_block(t);
    if (place) report("computing %d %u", place->program->number, entry_of(place)->offset);
}

/* Let time pass for a thread that spins until another one acts. */
void pause_spinner(Thread *t) {
    Loop *loop = &t->process->spin;
    u64 address = t->cycle_address;
    if (!loop->is_busy || loop->key != address || NOW > loop->last + SPINS_GAP_NS)
        *loop = (Loop){.key = address, .began = NOW, .is_busy = true, .call = -1, .place = innermost_own_block(t)};
    loop->thread = t->tid;
    loop->seen = NOW;
    loop->last = NOW + MAX(PAUSE_NS, (NOW - loop->began) / SPIN_PAUSE_SHARE);
    delay_thread(t, SPINNING_IDLY, loop->last);
}

static void report_loop(const Process *process, const Loop *loop) {
    const Block *place = loop->place;
    report("loop %d %lu %lu %s %d %u", process->node, loop->began, loop->seen,
           loop->call < 0 ? "-" : call_name(loop->call), place ? place->program->number : -1,
           place ? entry_of(place)->offset : 0);
}

void report_loops(const Process *process) {
    for (size_t i = 0; i < process->loop_count; i++) {
        const Loop *loop = &process->loops[i];
        if (loop->thread && is_running(process, loop)) report_loop(process, loop);
    }
    const Loop *spin = &process->spin;
    if (spin->is_busy && NOW <= spin->last + SPINS_GAP_NS) report_loop(process, spin);
}
