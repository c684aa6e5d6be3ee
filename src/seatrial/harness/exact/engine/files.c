/* Opening files, and recording which of the host's files a run has used. */
#include "engine.h"

#include <sys/ioctl.h>

static bool starts_with(const char *text, const char *prefix) {
    return !strncmp(text, prefix, strlen(prefix));
}

bool descriptor_path(const Thread *t, int fd, char *path) {
    char link[64];
    if (fd == AT_FDCWD) snprintf(link, sizeof link, "/proc/%d/cwd", t->tid);
    else snprintf(link, sizeof link, "/proc/%d/fd/%d", t->tid, fd);
    ssize_t size = readlink(link, path, PATH_BYTES - 1);
    path[MAX(size, 0)] = 0;
    return size > 0;
}

/* Read a path from the thread, and make it absolute. Symbolic links stay as they are. */
bool resolve_path(const Thread *t, int directory, u64 address, char *path) {
    char given[PATH_BYTES];
    if (!peek_string(t, address, given, sizeof given)) return false;
    *path = 0;
    if (*given != '/' && !descriptor_path(t, directory, path)) return false;
    size_t size = strlen(path), room = PATH_BYTES - size;
    return (size_t)snprintf(path + size, room, "%s%s", size > 1 ? "/" : "", given) < room;
}

bool stat_descriptor(const Thread *t, int fd, struct stat *status) {
    int own = borrow(t, fd);
    if (own < 0) return false;
    MUST(!fstat(own, status));
    close(own);
    return true;
}

void note_input(const char *path, const struct stat *status) {
    if (status->st_dev == private_device || status->st_dev == proc_device || starts_with(path, "/proc/")) return;
    if (!S_ISREG(status->st_mode) && !S_ISDIR(status->st_mode)) return;
    Inode *inode = inode_of(status->st_dev, status->st_ino);
    if (!inode->reported) report_input(path);
    inode->reported = true;
}

/* Return whether this open may wait. Here, /dev/fd and /dev/stdin would lead to the engine's own descriptors. */
static bool is_waiting_fifo(const char *path, int flags, struct stat *status) {
    if (flags & (O_NONBLOCK | O_PATH | O_RDWR) || starts_with(path, "/dev/fd/") || starts_with(path, "/dev/std"))
        return false;
    return !stat(path, status) && S_ISFIFO(status->st_mode) && status->st_dev == private_device;
}

/* open, creat and openat */
long call_open(Thread *t) {
    if (t->call.fifo.inode) return await_fifo(t);
    const u64 *args = t->call.args + (t->call.number == SYS_openat);
    int flags = t->call.number == SYS_creat ? O_WRONLY | O_CREAT | O_TRUNC : (int)args[1];
    char path[PATH_BYTES];
    struct stat status;
    int directory = t->call.number == SYS_openat ? (int)t->call.args[0] : AT_FDCWD;
    if (!resolve_path(t, directory, args[0], path)) return native(t);
    if (starts_with(path, "/proc/")) return open_proc(t, path, flags);
    if (!strcmp(path, "/etc/mtab")) return open_proc(t, "/proc/mounts", flags);
    if (is_waiting_fifo(path, flags, &status)) return open_fifo(t, directory, args[0], flags, path, status.st_ino);
    long result = native(t);
    if (result < 0 || !stat_descriptor(t, result, &status)) return result;
    if (S_ISFIFO(status.st_mode) && status.st_dev == private_device && !(flags & O_PATH))
        wake_fifo_waiters(status.st_ino, flags);
    note_input(path, &status);
    if (flags & O_TRUNC || (flags & O_CREAT && !status.st_size)) touch(t, &status);
    if (flags & O_TRUNC) mark_synced(&status);
    return result;
}

/* The links in /proc/PID/fd show the inode numbers of sockets and pipes, which the whole host shares. */
long call_readlink(Thread *t) {
    const u64 *args = t->call.args + (t->call.number == SYS_readlinkat);
    char text[64] = {0}, kind[8], path[PATH_BYTES];
    u64 number;
    struct stat status;
    long size = native(t);
    if (size <= 0 || size >= (long)sizeof text || !peek(t, args[1], text, size)) return size;
    if (sscanf(text, "%7[a-z]:[%lu]", kind, &number) != 2) return size;
    int directory = t->call.number == SYS_readlinkat ? (int)t->call.args[0] : AT_FDCWD;
    if (!resolve_path(t, directory, args[0], path) || !starts_with(path, "/proc/")) return size;
    char own[PATH_BYTES + 32];
    if (starts_with(path, "/proc/self/"))
        snprintf(own, sizeof own, "/proc/%d/%s", t->tid, path + strlen("/proc/self/"));
    else strcpy(own, path);
    if (stat(own, &status)) return size;
    size = snprintf(text, sizeof text, "%s:[%lu]", kind, inode_of(status.st_dev, status.st_ino)->number);
    size = MIN(size, (int)args[2]);
    return give(t, args[1], text, size) ?: size;
}

/* Requests on terminals, sockets and the loopback device are reproducible. Those of file systems are declined. */
long call_ioctl(Thread *t) {
    unsigned type = _IOC_TYPE(t->call.args[1]);
    return type == 'T' || type == 0x89 ? native(t) : -ENOTTY;
}
