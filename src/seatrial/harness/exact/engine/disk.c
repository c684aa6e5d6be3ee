/* The time that syncs take, and the faults of a node's disk. That disk holds the files below its data directory. */
#include "engine.h"

#include <limits.h>
#include <linux/aio_abi.h>

#define SYNC_NS_MIN (200 * MICROSECOND)
#define SYNC_NS_SPREAD (1800 * MICROSECOND)

typedef struct {
    char *directory;
    u64 settings[DISK_SETTINGS], counts[DISK_SETTINGS];
} Disk;

static Disk disks[NODES];

long set_disk_directory(const Thread *t, int node, u64 address) {
    char path[PATH_BYTES];
    if (!peek_string(t, address, path, sizeof path)) return -EFAULT;
    free(disks[node].directory);
    disks[node].directory = strcpy(allocate(strlen(path) + 1), path);
    return 0;
}

/* For the two failures, the value is the number of calls that are still to fail. */
long set_disk(int node, u64 setting, u64 value) {
    if (setting >= DISK_SETTINGS || !disks[node].directory) return -EINVAL;
    disks[node].settings[setting] = value;
    return 0;
}

long disk_count(int node, u64 setting) {
    return setting < DISK_SETTINGS ? (long)disks[node].counts[setting] : -EINVAL;
}

bool is_on_disk(const Thread *t, int fd) {
    const char *directory = disks[t->process->node].directory;
    char path[PATH_BYTES];
    if (!directory || !descriptor_path(t, fd, path)) return false;
    size_t size = strlen(directory);
    return !strncmp(path, directory, size) && (!path[size] || path[size] == '/');
}

/* Return the setting's value if it applies to this file, and count that. Otherwise return 0. */
static u64 strike(const Thread *t, int fd, DiskSetting setting) {
    Disk *disk = &disks[t->process->node];
    u64 value = disk->settings[setting];
    if (!value || !is_on_disk(t, fd)) return 0;
    disk->counts[setting]++;
    if (setting == DISK_FAIL_WRITE || setting == DISK_FAIL_SYNC) disk->settings[setting]--;
    return value;
}

/* Return the error with which a write to this descriptor fails, or 0. */
long check_write(const Thread *t, int fd) {
    return strike(t, fd, DISK_FULL) ? -ENOSPC : strike(t, fd, DISK_FAIL_WRITE) ? -EIO : 0;
}

/* fsync and fdatasync */
long call_sync(Thread *t) {
    int fd = t->call.args[0];
    struct stat status;
    if (!t->call.retrying) {
        if (!stat_descriptor(t, fd, &status)) return -EBADF;
        if (!S_ISREG(status.st_mode) && !S_ISDIR(status.st_mode)) return -EINVAL;
        t->call.on_signal = WAITS;
        t->call.deadline = NOW + SYNC_NS_MIN + draw(DISK, SYNC_NS_SPREAD) + strike(t, fd, DISK_SYNC_DELAY);
    }
    if (t->call.deadline > NOW) return BLOCK;
    if (strike(t, fd, DISK_FAIL_SYNC)) return -EIO;
    if (stat_descriptor(t, fd, &status)) mark_synced(&status);
    return 0;
}

long call_truncate(Thread *t) {
    char path[PATH_BYTES];
    struct stat status;
    long result = native(t);
    if (result || !resolve_path(t, AT_FDCWD, t->call.args[0], path) || stat(path, &status)) return result;
    touch(t, &status);
    mark_synced(&status);
    return 0;
}

static void digest_memory(const Thread *t, u64 address, u64 size) {
    static char block[1 << 16];
    for (u64 at = 0, part; at < size; at += part) {
        part = MIN(sizeof block, size - at);
        if (peek(t, address + at, block, part)) digest_written(block, part);
    }
}

static void digest_vector(const Thread *t, u64 address, u64 size) {
    struct iovec part;
    for (int i = 0; size && i < IOV_MAX && peek(t, address + i * sizeof part, &part, sizeof part); i++) {
        digest_memory(t, (u64)part.iov_base, MIN(size, part.iov_len));
        size -= MIN(size, part.iov_len);
    }
}

static u64 vector_size(const Thread *t, u64 address, u64 count) {
    struct iovec part;
    u64 size = 0;
    for (u64 i = 0; i < MIN(count, IOV_MAX) && peek(t, address + i * sizeof part, &part, sizeof part); i++)
        size += part.iov_len;
    return size;
}

/* A write at an offset. If it `is_vector`, `data` points to `count` parts. */
typedef struct {
    int fd;
    u64 data, count, offset;
    bool is_vector;
} Write;

static u64 size_of(const Thread *t, Write write) {
    return write.is_vector ? vector_size(t, write.data, write.count) : write.count;
}

static void after_change(const Thread *t, int fd, bool is_durable) {
    struct stat status;
    MUST(stat_descriptor(t, fd, &status));
    touch(t, &status);
    if (is_durable) mark_synced(&status);
}

/* pwrite64, pwritev, fallocate and ftruncate */
long call_change_file(Thread *t) {
    u64 *args = t->call.args;
    long number = t->call.number, result = number == SYS_ftruncate ? 0 : check_write(t, args[0]);
    if (result) return result;
    Write write = {args[0], args[1], args[2], args[3], number == SYS_pwritev};
    bool writes = number == SYS_pwrite64 || number == SYS_pwritev;
    if (writes) before_write(t, write.fd, write.offset, size_of(t, write));
    result = native(t);
    if (result == -ENOSPC) fail("the run's files no longer fit in memory");
    if (result < 0) return result;
    after_change(t, write.fd, !writes);
    if (writes) (write.is_vector ? digest_vector : digest_memory)(t, write.data, result);
    return result;
}

/* Submit the first request. On a tmpfs, a read or write is complete when the call returns, but a sync or poll is not.
 */
long call_io_submit(Thread *t) {
    u64 *args = t->call.args, address;
    struct iocb request;
    if ((long)args[1] <= 0) return native(t);
    if (!peek(t, args[2], &address, sizeof address) || !peek(t, address, &request, sizeof request)) return -EFAULT;
    int command = request.aio_lio_opcode;
    bool writes = command == IOCB_CMD_PWRITE || command == IOCB_CMD_PWRITEV;
    if (!writes && command != IOCB_CMD_PREAD && command != IOCB_CMD_PREADV) unsupported(t, "a sync or poll request");
    Write write = {request.aio_fildes, request.aio_buf, request.aio_nbytes, request.aio_offset,
                   command == IOCB_CMD_PWRITEV};
    long result = writes ? check_write(t, write.fd) : 0;
    if (result) return result;
    if (writes) before_write(t, write.fd, write.offset, size_of(t, write));
    result = native_as(t, SYS_io_submit, args[0], 1, args[2], 0);
    if (result < 0) return result;
    EACH_THREAD(other) {
        if (other->process == t->process && other->call.number == SYS_io_getevents) other->blocked = false;
    }
    if (!writes) return result;
    after_change(t, write.fd, request.aio_rw_flags & (RWF_DSYNC | RWF_SYNC));
    (write.is_vector ? digest_vector : digest_memory)(t, write.data, size_of(t, write));
    return result;
}

/* Return as soon as there is an event, even if the thread has asked for more. */
long call_io_getevents(Thread *t) {
    u64 *args = t->call.args, timeout;
    long result = peek_time(t, args[4], 1, &timeout) ?: native_as(t, SYS_io_getevents, args[0], 0, args[2], args[3]);
    if (result || !args[1] || timed_out(t, timeout)) return result;
    rewind_call(t);
    return BLOCK;
}
