/* Lists a directory in the order of its names, whatever the file system and the kernel. */
#include "files/files.h"
#include "sandbox/sandbox.h"

#include <dirent.h>

#define POSITIONS (1u << 30) /* Every file system can seek this far in a directory. */
#define BATCH_BYTES (1u << 16)

/* A position stands for the name that was listed last, so that removing entries during a listing skips none. */
static Map names_by_position;

static u64 position_after(u64 directory, const char *name) {
    u64 hash = 0;
    for (const char *at = name; *at; at++) hash = hash * 16777619 + (unsigned char)*at;
    for (;; hash++) {
        u64 position = 1 + hash % POSITIONS;
        const char *known = map_get(&names_by_position, directory, position);
        if (!known) map_put(&names_by_position, directory, position, strcpy(allocate(strlen(name) + 1), name));
        if (!known || !strcmp(known, name)) return position;
    }
}

/* These entries appear as a side effect of running Python or pytest on the host. */
static bool is_cache(const char *name) {
    return !strcmp(name, "__pycache__") || !strcmp(name, ".pytest_cache") || !strcmp(name, ".hypothesis");
}

static unsigned char type_of(int directory, const struct dirent *entry) {
    struct stat status;
    if (entry->d_type != DT_UNKNOWN) return entry->d_type;
    return fstatat(directory, entry->d_name, &status, AT_SYMLINK_NOFOLLOW) ? DT_UNKNOWN : IFTODT(status.st_mode);
}

static long give_entries(Thread *t, int fd, const struct stat *status, struct dirent **entries, int count) {
    static char batch[BATCH_BYTES];
    bool is_host = status->st_dev != private_device;
    u64 directory = inode_of(status->st_dev, status->st_ino)->number;
    u64 position = lseek(fd, 0, SEEK_CUR);
    const char *last = map_get(&names_by_position, directory, position);
    size_t used = 0, room = MIN((unsigned)t->call.args[2], sizeof batch);
    for (int i = 0; i < count; i++) {
        const char *name = entries[i]->d_name;
        if (last && strcmp(name, last) <= 0) continue;
        if (is_host && is_cache(name) && !is_in_layer(status)) continue;
        struct dirent entry;
        memset(&entry, 0, sizeof entry);
        entry.d_reclen = (offsetof(struct dirent, d_name) + strlen(name) + 8) / 8 * 8;
        if (!used && entry.d_reclen > room) return -EINVAL;
        if (used + entry.d_reclen > room) break;
        position = position_after(directory, name);
        /* Numbering the host's entries would let an unrelated file shift all later numbers. */
        entry.d_ino = is_host ? UINT32_MAX : inode_of(status->st_dev, entries[i]->d_ino)->number;
        entry.d_off = position;
        entry.d_type = type_of(fd, entries[i]);
        strcpy(entry.d_name, name);
        memcpy(batch + used, &entry, entry.d_reclen);
        used += entry.d_reclen;
    }
    if (!poke(t, t->call.args[1], batch, used)) return -EFAULT;
    MUST(lseek(fd, position, SEEK_SET) == (off_t)position);
    return used;
}

/* The kernel lists processes and descriptors by number. Only their inode numbers vary. */
static long list_proc(Thread *t) {
    long size = native(t);
    if (size <= 0) return size;
    char *batch = allocate(size + sizeof(struct dirent));
    MUST(peek(t, t->call.args[1], batch, size));
    for (long at = 0; at < size;) {
        struct dirent *entry = (struct dirent *)(batch + at);
        entry->d_ino = inode_of(proc_device, 0)->number;
        at += entry->d_reclen;
    }
    MUST(poke(t, t->call.args[1], batch, size));
    free(batch);
    return size;
}

static long list_directory(Thread *t, int fd) {
    char path[64];
    struct stat status;
    struct dirent **entries;
    if (fstat(fd, &status) || fcntl(fd, F_GETFL) & O_PATH) return -EBADF;
    if (!S_ISDIR(status.st_mode)) return -ENOTDIR;
    if (status.st_dev == proc_device) return list_proc(t);
    if (!status.st_nlink) return -ENOENT;
    snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
    int count = scandir(path, &entries, NULL, alphasort);
    if (count < 0) return -errno;
    long result = give_entries(t, fd, &status, entries, count);
    for (int i = 0; i < count; i++) free(entries[i]);
    free(entries);
    return result;
}

long call_getdents(Thread *t) {
    return with_descriptor(t, list_directory);
}
