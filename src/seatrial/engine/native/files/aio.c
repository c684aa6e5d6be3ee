/* Linux AIO. On a tmpfs, a read or write is complete when it has been submitted. */
#include "files/files.h"
#include "calls/calls.h"
#include "inspection/inspection.h"

#include <limits.h>
#include <linux/aio_abi.h>

/* One request, with the addresses that it has in the thread. */
typedef struct {
    u64 slot, address;
    struct iocb block;
    int fd; /* The engine's duplicate. */
    struct stat status;
} Request;

static long submit(Thread *t, const Request *request) {
    return native_as(t, SYS_io_submit, t->call.args[0], 1, request->slot, 0);
}

static void digest_memory(const Thread *t, u64 address, u64 size) {
    static char block[1 << 16];
    for (u64 at = 0; at < size; at += sizeof block) {
        u64 part = MIN(sizeof block, size - at);
        if (!peek(t, address + at, block, part)) return;
        digest_written(block, part);
    }
}

static long submit_write(Thread *t, const Request *request) {
    static struct iovec parts[IOV_MAX];
    const struct iocb *block = &request->block;
    u64 count = 1, size = 0;
    parts[0] = (struct iovec){(void *)block->aio_buf, block->aio_nbytes};
    if (block->aio_lio_opcode == IOCB_CMD_PWRITEV) {
        count = block->aio_nbytes;
        if (count > IOV_MAX) return -EINVAL;
        if (!peek(t, block->aio_buf, parts, count * sizeof *parts)) return -EFAULT;
    }
    for (u64 i = 0; i < count; i++) size += parts[i].iov_len;
    int node = t->process->node, flags = write_flags(request->fd, block->aio_rw_flags);
    long result = check_write(node, request->fd);
    if (result) return result;
    u64 offset = flags & O_APPEND ? request->status.st_size : block->aio_offset;
    Change *change = before_change(node, request->fd, offset, size);
    result = submit(t, request);
    after_write(node, request->fd, change, result < 0 ? 0 : size, flags);
    if (result < 0) return result;
    touch(t, &request->status);
    flow_write(t, request->fd, offset, size, is_durable_write(flags, offset + size <= (u64)request->status.st_size));
    for (u64 i = 0; i < count; i++) digest_memory(t, (u64)parts[i].iov_base, parts[i].iov_len);
    return result;
}

/* The kernel would complete a sync in the background, in real time. An empty transfer yields the same event at once. */
static long submit_sync(Thread *t, const Request *request) {
    struct iocb empty = request->block;
    if (empty.aio_buf || empty.aio_offset || empty.aio_nbytes || empty.aio_rw_flags) return -EINVAL;
    bool is_write_only = (fcntl(request->fd, F_GETFL) & O_ACCMODE) == O_WRONLY;
    empty.aio_lio_opcode = is_write_only ? IOCB_CMD_PWRITE : IOCB_CMD_PREAD;
    if (!poke(t, request->address, &empty, sizeof empty)) return -EFAULT;
    long result = submit(t, request);
    poke(t, request->address, &request->block, sizeof request->block);
    if (result > 0) sync_file(t->process->node, inode_of(request->status.st_dev, request->status.st_ino), NOW);
    return result;
}

static long submit_by_kind(Thread *t, const Request *request) {
    if (!S_ISREG(request->status.st_mode)) unsupported(t, "a descriptor that is not a regular file");
    switch (request->block.aio_lio_opcode) {
    case IOCB_CMD_PWRITE:
    case IOCB_CMD_PWRITEV: return submit_write(t, request);
    case IOCB_CMD_FSYNC:
    case IOCB_CMD_FDSYNC: return submit_sync(t, request);
    case IOCB_CMD_POLL: unsupported(t, "IOCB_CMD_POLL");
    default: return submit(t, request);
    }
}

/* `slot` is the address of a pointer to the request. */
static long submit_at(Thread *t, u64 slot) {
    Request request = {.slot = slot};
    if (!peek(t, slot, &request.address, sizeof request.address)) return -EFAULT;
    if (!peek(t, request.address, &request.block, sizeof request.block)) return -EFAULT;
    request.fd = borrow(t, request.block.aio_fildes);
    if (fstat(request.fd, &request.status)) return -EBADF;
    long result = submit_by_kind(t, &request);
    close(request.fd);
    return result;
}

long call_io_submit(Thread *t) {
    long count = t->call.args[1];
    if (count <= 0) return native(t);
    EACH_THREAD(other) {
        if (other->process == t->process && other->call.number == SYS_io_getevents) other->blocked = false;
    }
    for (long done = 0; done < count; done++) {
        long result = submit_at(t, t->call.args[2] + done * sizeof(u64));
        if (result < 0) return done ? done : result;
    }
    return count;
}

long call_io_getevents(Thread *t) {
    u64 *args = t->call.args, timeout, taken = t->call.transferred;
    if (args[1] > args[2]) return -EINVAL;
    TRY(peek_time(t, args[4], 1, &timeout));
    long count = native_as(t, SYS_io_getevents, args[0], 0, args[2] - taken, args[3] + taken * sizeof(struct io_event));
    if (count < 0) return count;
    t->call.transferred += count;
    if (t->call.transferred >= args[1] || timed_out(t, timeout)) return t->call.transferred;
    rewind_call(t);
    return BLOCK;
}
