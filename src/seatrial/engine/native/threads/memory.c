/* Access to a traced thread's memory, descriptors and entries in /proc. */
#include "threads/threads.h"

bool peek(const Thread *t, u64 address, void *data, size_t size) {
    struct iovec local = {data, size}, remote = {(void *)address, size};
    return !size || process_vm_readv(t->tid, &local, 1, &remote, 1, 0) == (ssize_t)size;
}

bool poke(const Thread *t, u64 address, const void *data, size_t size) {
    struct iovec local = {(void *)data, size}, remote = {(void *)address, size};
    return !size || process_vm_writev(t->tid, &local, 1, &remote, 1, 0) == (ssize_t)size;
}

/* Store an optional result, and return 0 or -EFAULT. */
long give(const Thread *t, u64 address, const void *data, size_t size) {
    return !address || poke(t, address, data, size) ? 0 : -EFAULT;
}

/* Read page by page, because the page after the string may be unmapped. */
bool peek_string(const Thread *t, u64 address, char *text, size_t size) {
    for (size_t at = 0, part; at < size; at += part) {
        part = MIN(size - at, PAGE_SIZE - (address + at) % PAGE_SIZE);
        if (!peek(t, address + at, text + at, part)) return false;
        if (memchr(text + at, 0, part)) return true;
    }
    return false;
}

/* Return the engine's own descriptor for the same open file, or -1 if the thread has no such descriptor. */
int borrow(const Thread *t, int fd) {
    int own = syscall(SYS_pidfd_getfd, t->process->pidfd, fd, 0);
    if (own < 0 && errno == EPERM) fail("pidfd_getfd is denied for a descriptor of %s", program_name(t));
    if (own < 0 && errno != EBADF && errno != ESRCH)
        fail("cannot duplicate a descriptor of %s: %s", program_name(t), strerror(errno));
    return own;
}

/* Call `handler` with a duplicate of the descriptor in the call's first argument. */
long with_descriptor(Thread *t, long handler(Thread *t, int fd)) {
    int fd = use_duplicate(t, t->call.args[0]);
    if (fd < 0) return -EBADF;
    long result = handler(t, fd);
    release_duplicate(fd);
    return result;
}

/* Convert the result of a function of the C library to that of a system call. */
long or_error(long result) {
    return result < 0 ? -errno : result;
}

/* Read the start of /proc/TID/NAME as a string. */
bool read_proc(pid_t tid, const char *name, char *text, size_t size) {
    char path[64];
    snprintf(path, sizeof path, "/proc/%d/%s", tid, name);
    int fd = open(path, O_RDONLY);
    if (fd < 0) return false;
    ssize_t length = read(fd, text, size - 1);
    close(fd);
    text[MAX(length, 0)] = 0;
    return length > 0;
}
