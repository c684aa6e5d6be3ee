/* Opening files, and recording which of the host's files a run has used. */
#include "files/files.h"
#include "calls/calls.h"
#include "network/network.h"
#include "sandbox/sandbox.h"

#include <linux/magic.h>
#include <sys/ioctl.h>
#include <sys/statfs.h>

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
    if (is_private(status) || status->st_dev == proc_device || starts_with(path, "/proc/")) return;
    if (!S_ISREG(status->st_mode) && !S_ISDIR(status->st_mode)) return;
    Inode *inode = inode_of(status->st_dev, status->st_ino);
    if (!inode->reported) report_input(path);
    inode->reported = true;
}

/* In the engine, /proc/self and the links to it would lead to the engine's own descriptors. */
static void translate_self(const Thread *t, const char *path, char *own) {
    static const char *const aliases[][2] = {{"/proc/self/", ""},     {"/proc/thread-self/", ""},
                                             {"/dev/fd/", "fd/"},     {"/dev/stdin", "fd/0"},
                                             {"/dev/stdout", "fd/1"}, {"/dev/stderr", "fd/2"}};
    strcpy(own, path);
    for (size_t i = 0; i < LENGTH(aliases); i++) {
        if (starts_with(path, aliases[i][0]))
            snprintf(own, PATH_BYTES, "/proc/%d/%s%s", t->tid, aliases[i][1], path + strlen(aliases[i][0]));
    }
}

/* A read-only mount does not prevent writes to a named pipe. */
static bool is_pipe_of_host(const char *path, const struct stat *status) {
    struct statfs system;
    if (!S_ISFIFO(status->st_mode) || is_private(status)) return false;
    return statfs(path, &system) || system.f_type != PIPEFS_MAGIC;
}

/* Links may have led the thread to another file than the engine, so the open file is checked too. */
static long check_opened(Thread *t, long fd, const char *path, int flags) {
    char link[64];
    struct stat status;
    if (fd < 0 || !stat_descriptor(t, fd, &status)) return fd;
    snprintf(link, sizeof link, "/proc/%d/fd/%ld", t->tid, fd);
    if (is_pipe_of_host(link, &status)) {
        native_as(t, SYS_close, fd, 0, 0, 0);
        return refuse(t, "a named pipe of the host", -EACCES);
    }
    if (S_ISFIFO(status.st_mode) && is_private(&status) && !(flags & O_PATH)) wake_fifo_waiters(status.st_ino, flags);
    if (*path && status.st_nlink) note_input(path, &status);
    return fd;
}

static long create_file(Thread *t) {
    char path[PATH_BYTES];
    struct stat status;
    long fd = native(t);
    if (fd < 0 || !stat_descriptor(t, fd, &status)) return fd;
    touch(t, &status);
    if (!descriptor_path(t, fd, path)) return fd;
    if (disk_has_path(t->process->node, path)) keep_rename(t->process->node);
    touch_parent(t, path);
    return fd;
}

/* `path` is the absolute form of `name`, which is an address in the thread. */
static long open_path(Thread *t, int directory, u64 name, const char *path, int flags) {
    char own[PATH_BYTES];
    struct stat status;
    translate_self(t, path, own);
    bool exists = !stat(own, &status);
    if (exists && is_pipe_of_host(own, &status)) return refuse(t, "a named pipe of the host", -EACCES);
    if (exists && (is_private(&status) || is_command())) {
        bool may_wait = !(flags & (O_NONBLOCK | O_PATH | O_RDWR));
        if (S_ISFIFO(status.st_mode) && may_wait && is_private(&status))
            return open_fifo(t, directory, name, flags, own, status.st_ino);
        if (S_ISREG(status.st_mode) && flags & O_TRUNC && status.st_dev != proc_device) return truncate_path(t, own, 0);
    }
    if (starts_with(path, "/proc/")) return open_proc(t, path, flags);
    if (!strcmp(path, "/etc/mtab")) return open_proc(t, "/proc/mounts", flags);
    if (!strcmp(path, "/dev/ptmx")) return refuse(t, "a pseudoterminal", -ENOENT);
    if (!exists && flags & O_CREAT) return create_file(t);
    return native(t);
}

/* open, creat and openat */
long call_open(Thread *t) {
    if (t->call.fifo.inode) return await_fifo(t);
    const u64 *args = t->call.args + (t->call.number == SYS_openat);
    int flags = t->call.number == SYS_creat ? O_WRONLY | O_CREAT | O_TRUNC : (int)args[1];
    char path[PATH_BYTES];
    int directory = t->call.number == SYS_openat ? (int)t->call.args[0] : AT_FDCWD;
    if (!resolve_path(t, directory, args[0], path)) *path = 0;
    long fd = open_path(t, directory, args[0], path, flags);
    if (fd == -EINVAL && flags & O_DIRECT) return lack(t, "O_DIRECT before Linux 6.6", fd);
    return check_opened(t, fd, path, flags);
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
    char own[PATH_BYTES];
    translate_self(t, path, own);
    if (stat(own, &status)) return size;
    size = snprintf(text, sizeof text, "%s:[%lu]", kind, inode_of(status.st_dev, status.st_ino)->number);
    size = MIN(size, (int)args[2]);
    TRY(give(t, args[1], text, size));
    return size;
}

/* Requests on terminals, sockets and the loopback device are reproducible. Those of file systems are declined. */
long call_ioctl(Thread *t) {
    unsigned type = _IOC_TYPE(t->call.args[1]);
    if (type == 'T' || type == 0x89) return with_socket(t, control_socket);
    char what[32];
    snprintf(what, sizeof what, "request %#x", (unsigned)t->call.args[1]);
    return lack(t, what, -ENOTTY);
}
