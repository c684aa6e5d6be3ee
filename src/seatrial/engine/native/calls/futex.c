/* Futexes. No thread ever waits in the kernel. */
#include "calls/calls.h"

#include <linux/futex.h>

#define LOCK_PI_2 13 /* FUTEX_LOCK_PI2, which older headers lack. */

static void wake(Thread *t) {
    delay_wake_up(t);
    t->call.futex = 0;
    t->blocked = false;
}

/* Another process may map the futex elsewhere, but at the same offset in a page. Spurious wake-ups are legal, so all
 * such waiters wake. */
long wake_futex(const Process *process, u64 address, long count, uint32_t bits, bool is_shared) {
    long own = 0, foreign = 0;
    count = MAX(count, 1);
    EACH_THREAD(t) {
        const Call *call = &t->call;
        if (!call->futex || t->dead || !(call->futex_bits & bits)) continue;
        if (t->process == process) {
            if (call->futex != address || own == count) continue;
            own++;
            wake(t);
        } else if (is_shared && call->futex_shared && t->process->node == process->node &&
                   call->futex % PAGE_SIZE == address % PAGE_SIZE) {
            foreign++;
            wake(t);
        }
    }
    return MIN(own + foreign, count);
}

/* The kernel marks the robust futexes of a dead process, and their waiters must look again. */
void wake_shared_futexes(int node) {
    EACH_THREAD(t) {
        if (t->call.futex && t->call.futex_shared && t->process->node == node) wake(t);
    }
}

/* It also does so when only a thread ends. */
void wake_robust_futexes(int node) {
    EACH_THREAD(t) {
        uint32_t value;
        if (t->dead || !t->call.futex || !t->call.futex_shared || t->process->node != node) continue;
        if (peek(t, t->call.futex, &value, sizeof value) && value & FUTEX_OWNER_DIED) wake(t);
    }
}

static long wait_on_futex(Thread *t, bool absolute) {
    Call *call = &t->call;
    u64 *args = call->args, time;
    if (call->retrying && !call->futex) return 0;
    if (call->expires_early) return -ETIMEDOUT;
    TRY(peek_time(t, args[3], 1, &time));
    if (!call->retrying) {
        uint32_t value;
        if (!peek(t, args[0], &value, sizeof value)) return -EFAULT;
        if (value != (uint32_t)args[2]) return -EAGAIN;
        call->futex = args[0];
        call->futex_bits = absolute ? args[5] : FUTEX_BITSET_MATCH_ANY;
        call->futex_shared = !(args[1] & FUTEX_PRIVATE_FLAG);
        call->on_signal = args[3] ? INTERRUPTS : RESTARTS;
    }
    if (!absolute) return timed_out(t, time) ? -ETIMEDOUT : BLOCK;
    call->deadline =
        virtual_deadline(t->process->node, args[1] & FUTEX_CLOCK_REALTIME ? CLOCK_REALTIME : CLOCK_MONOTONIC, time);
    return call->deadline <= NOW ? -ETIMEDOUT : BLOCK;
}

/* The kernel changes the second word. */
static long wake_both(Thread *t, bool is_shared) {
    const u64 *args = t->call.args;
    TRY(native(t));
    long first = wake_futex(t->process, args[0], (int)args[2], ~0u, is_shared);
    long second = wake_futex(t->process, args[4], (int)args[3], ~0u, is_shared);
    return first + second;
}

/* Lock a mutex with priority inheritance. All threads are equal here, so there is nothing to inherit. */
static long lock_in_kernel(Thread *t, bool may_wait, long clock) {
    Call *call = &t->call;
    uint32_t value;
    u64 time = NEVER;
    if (may_wait) TRY(peek_time(t, call->args[3], 1, &time));
    if (!peek(t, call->args[0], &value, sizeof value)) return -EFAULT;
    pid_t owner = value & FUTEX_TID_MASK;
    if (owner == t->tid) return -EDEADLK;
    value |= FUTEX_WAITERS | (owner ? 0 : t->tid); /* With this bit, the owner also unlocks it with a call. */
    TRY(give(t, call->args[0], &value, sizeof value));
    if (!owner) return 0;
    if (!may_wait) return -EAGAIN;
    call->futex = call->args[0];
    call->futex_bits = FUTEX_BITSET_MATCH_ANY;
    call->futex_shared = !(call->args[1] & FUTEX_PRIVATE_FLAG);
    call->on_signal = RESTARTS;
    call->deadline = virtual_deadline(t->process->node, clock, time);
    return call->deadline <= NOW ? -ETIMEDOUT : BLOCK;
}

/* The kernel knows of no waiters, so it clears the word. The waiters then compete for it. */
static long unlock_in_kernel(Thread *t, bool is_shared) {
    TRY(native(t));
    wake_futex(t->process, t->call.args[0], INT32_MAX, ~0u, is_shared);
    return 0;
}

long call_futex(Thread *t) {
    u64 *args = t->call.args;
    bool is_shared = !(args[1] & FUTEX_PRIVATE_FLAG);
    uint32_t value;
    switch ((int)args[1] & FUTEX_CMD_MASK) {
    case FUTEX_WAIT: return wait_on_futex(t, false);
    case FUTEX_WAIT_BITSET: return wait_on_futex(t, true);
    case FUTEX_WAKE: return wake_futex(t->process, args[0], (int)args[2], ~0u, is_shared);
    case FUTEX_WAKE_BITSET: return wake_futex(t->process, args[0], (int)args[2], args[5], is_shared);
    case FUTEX_CMP_REQUEUE:
        if (!peek(t, args[0], &value, sizeof value)) return -EFAULT;
        if (value != (uint32_t)args[5]) return -EAGAIN;
        /* fall through */
    case FUTEX_REQUEUE: /* The waiters wake instead of moving. */
        return wake_futex(t->process, args[0], INT32_MAX, ~0u, is_shared);
    case FUTEX_WAKE_OP: return wake_both(t, is_shared);
    case FUTEX_LOCK_PI: return lock_in_kernel(t, true, CLOCK_REALTIME);
    case LOCK_PI_2: return lock_in_kernel(t, true, args[1] & FUTEX_CLOCK_REALTIME ? CLOCK_REALTIME : CLOCK_MONOTONIC);
    case FUTEX_TRYLOCK_PI: return lock_in_kernel(t, false, CLOCK_MONOTONIC);
    case FUTEX_UNLOCK_PI: return unlock_in_kernel(t, is_shared);
    default: unsupported(t, "a requeue with priority inheritance");
    }
}
