/* Writes, truncations and syncs, and the faults of a node's disk. That disk holds the files below its data directory.
 */
#include "files/files.h"
#include "calls/calls.h"
#include "inspection/inspection.h"
#include "sandbox/sandbox.h"

#include <sys/mman.h>
#include <sys/sysmacros.h>

#define SECTOR_BYTES 512
#define SYNC_NS_MIN (200 * MICROSECOND)
#define SYNC_NS_SPREAD (1800 * MICROSECOND)
#define NO_APPEND 0x20 /* RWF_NOAPPEND */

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

bool disk_has_path(int node, const char *path) {
    const char *directory = disks[node].directory;
    if (!directory) return false;
    size_t size = strlen(directory);
    return !strncmp(path, directory, size) && (!path[size] || path[size] == '/');
}

/* In this file, `fd` is one of the engine's descriptors. */
bool disk_has_file(int node, int fd) {
    char link[64], path[PATH_BYTES];
    if (!disks[node].directory) return false;
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t size = readlink(link, path, sizeof path - 1);
    path[MAX(size, 0)] = 0;
    return disk_has_path(node, path);
}

/* Advance `at` to the next page that has anything but zeros, read that page, and return its size, or 0 if there is
 * none. Holes only speed this up, because it depends on the kernel which pages of zeros are holes. */
size_t read_next_data(int fd, off_t *at, char *page) {
    static const char zeros[PAGE_SIZE];
    for (*at = lseek(fd, *at, SEEK_DATA); *at >= 0; *at = lseek(fd, *at + PAGE_SIZE, SEEK_DATA)) {
        ssize_t size = pread(fd, page, PAGE_SIZE, *at);
        MUST(size >= 0);
        if (memcmp(page, zeros, size)) return size;
    }
    return 0;
}

/* Return the value of a fault's setting, or 0 if the fault is not active. Count the call as affected. */
static u64 strike(int node, DiskSetting setting) {
    Disk *disk = &disks[node];
    u64 value = disk->settings[setting];
    if (!value) return 0;
    disk->counts[setting]++;
    if (setting == DISK_FAIL_WRITE || setting == DISK_FAIL_SYNC) disk->settings[setting]--;
    return value;
}

/* Return the error with which a write to this file fails, or 0. */
long check_write(int node, int fd) {
    const u64 *settings = disks[node].settings;
    if (!settings[DISK_FULL] && !settings[DISK_FAIL_WRITE]) return 0;
    if (!disk_has_file(node, fd)) return 0;
    if (strike(node, DISK_FULL)) return -ENOSPC;
    strike(node, DISK_FAIL_WRITE);
    return -EIO;
}

/* Block for as long as a sync takes, and then return 0 or its error. */
static long await_sync(Thread *t, bool is_on_disk) {
    Call *call = &t->call;
    int node = t->process->node;
    if (!call->sync_began) {
        call->sync_began = NOW;
        call->on_signal = WAITS;
        call->deadline = NOW + SYNC_NS_MIN + draw(DISK, SYNC_NS_SPREAD);
        if (is_on_disk) call->deadline += strike(node, DISK_SYNC_DELAY);
        NOW++; /* Later writes must have a later time. */
    }
    if (call->deadline > NOW) return BLOCK;
    if (!is_on_disk) return 0;
    if (strike(node, DISK_FAIL_SYNC)) return -EIO;
    return 0;
}

/* Return the flags of the open file, as the RWF_ `options` of one write change them. */
int write_flags(int fd, int options) {
    int flags = fcntl(fd, F_GETFL);
    if (options & (RWF_DSYNC | RWF_SYNC)) flags |= O_DSYNC;
    if (options & RWF_APPEND) flags |= O_APPEND;
    if (options & NO_APPEND) flags &= ~O_APPEND;
    return flags;
}

/* Write to a regular file. An `offset` of -1 means the file position. */
long write_to_file(Thread *t, int fd, struct iovec data, off_t offset, int options) {
    struct stat status;
    int node = t->process->node, flags = write_flags(fd, options);
    if (flags & O_DSYNC) TRY(await_sync(t, disk_has_file(node, fd)));
    TRY(check_write(node, fd));
    MUST(!fstat(fd, &status));
    off_t start = offset < 0 ? lseek(fd, 0, SEEK_CUR) : offset;
    if (flags & O_APPEND) start = status.st_size;
    if (flags & O_DIRECT && (start | data.iov_len) % SECTOR_BYTES) return -EINVAL; /* A tmpfs would accept it. */
    TRY(limit_write(t, start, &data.iov_len));
    if (t->call.is_cut_short && data.iov_len) {
        bool appends = start + data.iov_len > (u64)status.st_size && !(flags & O_DIRECT);
        size_t kept = appends ? data.iov_len / 2 : (size_t)(PAGE_SIZE - start % PAGE_SIZE);
        if (!kept || kept >= data.iov_len) return -ENOSPC;
        data.iov_len = kept;
    }
    Change *change = before_change(node, fd, start, data.iov_len);
    long written = or_error(pwritev2(fd, &data, 1, offset, options));
    if (written == -ENOSPC) fail("the run's files no longer fit in memory");
    after_write(node, fd, change, written, flags);
    if (written <= 0) return written;
    touch(t, &status);
    flow_write(t, fd, start, written, is_durable_write(flags, start + written <= status.st_size));
    return written;
}

static long sync_descriptor(Thread *t, int fd) {
    struct stat status;
    int node = t->process->node;
    if (fstat(fd, &status) || fcntl(fd, F_GETFL) & O_PATH) return -EBADF;
    if (!S_ISREG(status.st_mode) && !S_ISDIR(status.st_mode)) return -EINVAL;
    t->call.synced = inode_of(status.st_dev, status.st_ino);
    t->call.syncs_disk = t->call.synced->dirty || disk_has_file(node, fd);
    return 0;
}

/* fsync and fdatasync. Another thread may close the descriptor during the call. */
long call_sync(Thread *t) {
    Call *call = &t->call;
    if (!call->synced) TRY(with_descriptor(t, sync_descriptor));
    TRY(await_sync(t, call->syncs_disk));
    if (call->syncs_disk) sync_file(t->process->node, call->synced, call->sync_began);
    return 0;
}

/* sync and syncfs */
long call_sync_all(Thread *t) {
    struct stat status = {.st_dev = private_device};
    if (t->call.number == SYS_syncfs && !stat_descriptor(t, t->call.args[0], &status)) return -EBADF;
    if (status.st_dev != private_device) return 0;
    sync_all_files(t->process->node, NOW);
    flow_sync(t->process->node, NULL, NOW);
    return 0;
}

/* Return whether the range of an msync has a shared mapping of a file on the disk. With `sync`, sync those files.
 * The engine does not see writes to a mapping, so the time of a writable one's file changes here. */
static bool visit_mapped_files(const Thread *t, bool sync) {
    char path[64], line[PATH_BYTES + 128], access[8];
    const u64 *args = t->call.args;
    bool found = false;
    snprintf(path, sizeof path, "/proc/%d/maps", t->tid);
    FILE *maps = fopen(path, "r");
    MUST(maps);
    while (fgets(line, sizeof line, maps)) {
        u64 start, end, number;
        unsigned major, minor;
        int name;
        if (sscanf(line, "%lx-%lx %7s %*s %x:%x %lu %n", &start, &end, access, &major, &minor, &number, &name) != 6)
            continue;
        if (end <= args[0] || start >= args[0] + args[1]) continue;
        struct stat file = {.st_dev = makedev(major, minor), .st_ino = number};
        if (!sync && access[1] == 'w' && access[3] == 's' && is_private(&file)) touch(t, &file);
        if (access[3] != 's' || !disk_has_path(t->process->node, line + name)) continue;
        found = true;
        if (sync) sync_file(t->process->node, inode_of(file.st_dev, file.st_ino), t->call.sync_began);
    }
    fclose(maps);
    return found;
}

/* Without MS_SYNC, Linux only checks the arguments. */
long call_msync(Thread *t) {
    if (!t->call.sync_began) {
        TRY(native(t));
        if (!visit_mapped_files(t, false) || !(t->call.args[2] & MS_SYNC)) return 0;
    }
    TRY(await_sync(t, true));
    visit_mapped_files(t, true);
    return 0;
}

static long change_file(Thread *t, int fd, Handler *execute) {
    struct stat status;
    long result = execute(t);
    if (result == -ENOSPC) fail("the run's files no longer fit in memory");
    if (result >= 0 && !fstat(fd, &status)) touch(t, &status);
    return result;
}

/* Execute a call that changes the size of a file, and keeps at least its first `kept` bytes. */
static long resize_file(Thread *t, int fd, u64 kept, Handler *execute) {
    Change *change = before_change(t->process->node, fd, kept, REST_OF_FILE);
    long result = change_file(t, fd, execute);
    after_truncation(t->process->node, fd, change);
    if (result >= 0 && kept != UINT64_MAX) flow_truncation(t, fd, kept);
    return result;
}

/* Execute a call that truncates the file at this path, if there is one. */
long truncate_path(Thread *t, const char *path, u64 size) {
    int fd = open(path, O_PATH);
    long result = resize_file(t, fd, size, native);
    close(fd);
    return result;
}

static long truncate_descriptor(Thread *t, int fd) {
    return resize_file(t, fd, t->call.args[1], native);
}

/* truncate and ftruncate */
long call_truncate(Thread *t) {
    char path[PATH_BYTES];
    if (t->call.number == SYS_ftruncate) return with_descriptor(t, truncate_descriptor);
    if (!resolve_path(t, AT_FDCWD, t->call.args[0], path)) return native(t);
    return truncate_path(t, path, t->call.args[1]);
}

/* A hole is a write of zeros within the file. */
static long punch_hole(Thread *t, int fd, u64 offset, u64 length) {
    struct stat status;
    if (fstat(fd, &status) || offset >= (u64)status.st_size) return native(t);
    length = MIN(length, status.st_size - offset);
    Change *change = before_change(t->process->node, fd, offset, length);
    long result = change_file(t, fd, native);
    after_write(t->process->node, fd, change, result ? 0 : length, 0);
    if (!result) flow_write(t, fd, offset, length, false);
    return result;
}

/* The run's files are in memory, and databases preallocate large logs. Allocating only the last byte of the range
 * gives the same size, content and errors. */
static long allocate_last_byte(Thread *t) {
    const u64 *args = t->call.args;
    int64_t offset = args[2], length = args[3], last;
    if (offset < 0 || length <= 0 || __builtin_add_overflow(offset, length - 1, &last)) return native(t);
    return native_as(t, SYS_fallocate, args[0], args[1], last, 1);
}

static long allocate_range(Thread *t, int fd) {
    const u64 *args = t->call.args;
    int mode = args[1] & ~FALLOC_FL_KEEP_SIZE;
    TRY(check_write(t->process->node, fd));
    if (!mode) return resize_file(t, fd, UINT64_MAX, allocate_last_byte);
    if (mode == FALLOC_FL_PUNCH_HOLE) return punch_hole(t, fd, args[2], args[3]);
    return lack(t, "a mode that zeroes or moves a range", -EOPNOTSUPP);
}

long call_fallocate(Thread *t) {
    return with_descriptor(t, allocate_range);
}
