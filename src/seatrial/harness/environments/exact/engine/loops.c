/* Processes that loop without progress: they repeat a call that fails, or spin in a state that repeats (spin.c).
 *
 * Such a loop would take all real time, so it is slowed down. One that is still running when its process ends is
 * reported, with its place in the program. loops.py decides whether it has lasted long enough to be a bug.
 */
#include "blocks.h"

#define BUSY_CALLS 1000 /* This many failures in a row are a loop, if they take less than `BUSY_NS`. */
#define BUSY_NS (100 * MILLISECOND)
#define PAUSE_NS (5 * MILLISECOND)
#define CALLS_GAP_NS (200 * MILLISECOND) /* A loop has stopped if it has not repeated for this long. */
#define SPINS_GAP_NS (2 * MILLISECOND)
#define SPIN_PAUSE_SHARE 4 /* Finding a spin takes real time, so its pauses grow with its age. */
#define STACK_WORDS 2048

/* Whether the instruction before an address is a call, or has been hidden by a breakpoint. */
static bool is_return_address(const Thread *t, u64 address) {
    unsigned char code[6];
    if (!peek(t, address - sizeof code, code, sizeof code)) return false;
    return code[1] == 0xe8 || code[1] == INT3 || code[0] == 0xff || code[3] == 0xff || code[4] == 0xff;
}

/* Return the innermost block of the user's code that the thread is in, or NULL.
 *
 * A chain of frame pointers leads past stale words. Without one, each word of the stack may be a return address. */
const Block *innermost_own_block(const Thread *t) {
    struct user_regs_struct regs;
    ptrace(PTRACE_GETREGS, t->tid, 0, &regs);
    const Block *block = own_block_at(t->process, regs.rip);
    u64 stack[STACK_WORDS];
    struct iovec local = {stack, sizeof stack}, remote = {(void *)regs.rsp, sizeof stack};
    ssize_t size = process_vm_readv(t->tid, &local, 1, &remote, 1, 0);
    size_t words = MAX(size, 0) / sizeof *stack, frame = (regs.rbp - regs.rsp) / sizeof *stack;
    for (size_t at = 0; at < words && !block; at++) {
        block = own_block_at(t->process, stack[at] - 1);
        if (block && !is_return_address(t, stack[at])) block = NULL;
        if (frame >= words || at != frame + 1) continue;
        frame = (stack[frame] - regs.rsp) / sizeof *stack;
        if (frame > at && frame < words) at = frame;
    }
    return block;
}

static bool is_read(long number) {
    return number == SYS_read || number == SYS_readv || number == SYS_recvfrom || number == SYS_recvmsg;
}

static bool uses_stream(long number) {
    bool is_write = number == SYS_write || number == SYS_writev || number == SYS_sendto || number == SYS_sendmsg;
    return is_read(number) || is_write || number == SYS_accept || number == SYS_accept4;
}

static bool has_failed(const Call *call, long result) {
    if (!result) return is_read(call->number) && (call->args[2] || call->number == SYS_recvmsg);
    return result < 0 && result >= -EHWPOISON && result != -EAGAIN && result != -EINTR;
}

/* Called when a call has returned. Any other use of its descriptor ends a loop. */
void watch_for_loop(Thread *t, long result, bool is_work) {
    const Call *call = &t->call;
    if (!t->process->node || t->dead) return;
    if (is_work && t->process->spin.thread == t->tid) t->process->spin = (Loop){0};
    if (!uses_stream(call->number) && call->number != SYS_close) return;
    unsigned fd = call->args[0];
    Loop *loop = &t->process->loops[fd % LENGTH(t->process->loops)];
    if (!has_failed(call, result) || call->number == SYS_close) {
        if (loop->key == fd) *loop = (Loop){0};
        return;
    }
    bool has_stopped = NOW > loop->last + CALLS_GAP_NS;
    if (loop->key != fd && loop->is_busy && !has_stopped) return;
    if (loop->key != fd) *loop = (Loop){.key = fd};
    if (has_stopped || (!loop->is_busy && NOW > loop->counted_since + BUSY_NS)) {
        loop->is_busy = false;
        loop->count = 0;
        loop->counted_since = NOW;
    }
    loop->last = loop->seen = NOW;
    if (++loop->count == BUSY_CALLS) {
        loop->is_busy = true;
        loop->began = loop->began ?: loop->counted_since;
        loop->call = call->number;
        loop->place = innermost_own_block(t);
    }
    if (loop->is_busy) t->stalled_until = NOW + PAUSE_NS;
}

/* Let time pass for a thread that spins until another one acts. */
void pause_spinner(Thread *t) {
    Loop *loop = &t->process->spin;
    u64 address = ptrace(PTRACE_PEEKUSER, t->tid, offsetof(struct user_regs_struct, rip), 0);
    if (!loop->is_busy || loop->key != address || NOW > loop->last + SPINS_GAP_NS)
        *loop = (Loop){.key = address, .began = NOW, .is_busy = true, .call = -1, .place = innermost_own_block(t)};
    loop->thread = t->tid;
    loop->seen = NOW;
    t->stalled_until = NOW + MAX(PAUSE_NS, (NOW - loop->began) / SPIN_PAUSE_SHARE);
    loop->last = t->stalled_until;
}

static void report_loop(const Process *process, const Loop *loop) {
    const Block *place = loop->place;
    report("loop %d %lu %lu %s %d %u", process->node, loop->began, loop->seen,
           loop->call < 0 ? "-" : call_name(loop->call), place ? place->program->number : -1,
           place ? entry_of(place)->offset : 0);
}

void report_loops(const Process *process) {
    for (const Loop *loop = process->loops; loop < process->loops + LENGTH(process->loops); loop++)
        if (loop->is_busy && NOW <= loop->last + CALLS_GAP_NS) report_loop(process, loop);
    const Loop *spin = &process->spin;
    if (spin->is_busy && NOW <= spin->last + SPINS_GAP_NS) report_loop(process, spin);
}
