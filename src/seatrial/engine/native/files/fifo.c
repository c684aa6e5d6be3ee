/* Opening one end of a named pipe, which waits for the other end.
 *
 * A waiting thread counts as a reader or writer. So its end is opened at once, and only the result is held back.
 */
#include "files/files.h"
#include "calls/calls.h"

#include <sys/ioctl.h>

/* An empty pipe reports its end of file unless it has a writer. */
static bool has_writer(int reader) {
    int waiting;
    char byte;
    MUST(!ioctl(reader, FIONREAD, &waiting));
    return waiting || read(reader, &byte, 1) < 0;
}

void wake_fifo_waiters(ino_t inode, int flags) {
    EACH_THREAD(t) {
        FifoWait *wait = &t->call.fifo;
        if (!t->in_call || wait->inode != inode || wait->mode == (flags & O_ACCMODE)) continue;
        wait->connected = true;
        t->blocked = false;
    }
}

long await_fifo(Thread *t) {
    FifoWait *wait = &t->call.fifo;
    if (wait->connected) return wait->fd;
    t->call.on_signal = RESTARTS;
    if (t->signalled && pending_signals(t, true)) native_as(t, SYS_close, wait->fd, 0, 0, 0);
    return BLOCK;
}

/* `path` is the absolute form of `name`, which is an address in the thread. */
long open_fifo(Thread *t, int directory, u64 name, int flags, const char *path, ino_t inode) {
    int mode = flags & O_ACCMODE;
    long result = native_as(t, SYS_openat, directory, name, flags | O_NONBLOCK, 0);
    bool had_reader = result != -ENXIO;
    if (!had_reader) { /* Only a pipe with a reader can be opened for writing without waiting. */
        int reader = open(path, O_RDONLY | O_NONBLOCK | O_CLOEXEC);
        MUST(reader >= 0);
        result = native_as(t, SYS_openat, directory, name, flags | O_NONBLOCK, 0);
        close(reader);
    }
    if (result < 0) return result;
    int own = borrow(t, result);
    bool connected = mode == O_WRONLY ? had_reader : has_writer(own);
    MUST(!fcntl(own, F_SETFL, flags));
    close(own);
    wake_fifo_waiters(inode, flags);
    t->call.fifo = (FifoWait){.inode = inode, .mode = mode, .fd = result, .connected = connected};
    return await_fifo(t);
}
