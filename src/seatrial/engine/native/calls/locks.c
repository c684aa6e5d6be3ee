/* File locks and System V semaphores. The kernel keeps their state, and a waiting thread retries periodically. */
#include "calls/calls.h"

#include <sys/file.h>
#include <sys/sem.h>

#define RETRY_NS MILLISECOND
#define OPERATIONS_MAX 64 /* They must fit in the scratch area. */

static long retry_later(Thread *t, OnSignal on_signal) {
    rewind_call(t);
    t->call.on_signal = on_signal;
    t->call.deadline = NOW + RETRY_NS;
    return BLOCK;
}

long call_flock(Thread *t) {
    u64 *args = t->call.args;
    long result = native_as(t, SYS_flock, args[0], args[1] | LOCK_NB, 0, 0);
    return result == -EWOULDBLOCK && !(args[1] & LOCK_NB) ? retry_later(t, RESTARTS) : result;
}

/* Only the two commands that wait for a lock are intercepted. */
long call_fcntl(Thread *t) {
    u64 *args = t->call.args;
    long result = native_as(t, SYS_fcntl, args[0], (int)args[1] == F_SETLKW ? F_SETLK : F_OFD_SETLK, args[2], 0);
    return result == -EAGAIN || result == -EACCES ? retry_later(t, RESTARTS) : result;
}

long call_semop(Thread *t) {
    struct sembuf operations[OPERATIONS_MAX];
    u64 *args = t->call.args, count = (unsigned)args[2], timeout;
    if (count > LENGTH(operations)) unsupported(t, "this many operations");
    if (!peek(t, args[1], operations, count * sizeof *operations)) return -EFAULT;
    long result = peek_time(t, t->call.number == SYS_semtimedop ? args[3] : 0, 1, &timeout);
    if (result) return result;
    bool waits = true;
    for (u64 i = 0; i < count; i++) {
        waits &= !(operations[i].sem_flg & IPC_NOWAIT);
        operations[i].sem_flg |= IPC_NOWAIT;
    }
    memcpy(shared->scratch, operations, count * sizeof *operations);
    result = native_as(t, SYS_semop, args[0], SCRATCH_ADDRESS, count, 0);
    bool expired = t->call.retries * RETRY_NS >= timeout;
    t->call.retries++;
    return result == -EAGAIN && waits && !expired ? retry_later(t, INTERRUPTS) : result;
}
