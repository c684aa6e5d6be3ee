/* The attributes of files that would differ between runs: inode numbers and times. */
#include "files/files.h"
#include "calls/calls.h"
#include "sandbox/sandbox.h"

/* A copy of the template numbers its inodes from the start again. Its dynamic loader remembers the template's numbers,
 * and would take a new library with such a number for one that is already loaded. */
enum { FIRST_INODE = 2, FIRST_INODE_OF_TEMPLATE = 1 << 30 };

static Map inodes;

/* Inodes are numbered in the order in which the run first sees them. */
Inode *inode_of(dev_t device, ino_t number) {
    if (device == proc_device) number = 0; /* The kernel renumbers these when it drops them from its cache. */
    Inode *inode = map_get(&inodes, device, number);
    if (!inode) {
        inode = allocate(sizeof *inode);
        ino_t first = options.parking ? FIRST_INODE_OF_TEMPLATE : FIRST_INODE;
        *inode = (Inode){.number = first + inodes.count, .modified = time_of(0, CLOCK_REALTIME)};
        inode->accessed = inode->modified;
        map_put(&inodes, device, number, inode);
    }
    return inode;
}

/* Return the number that programs see for a file, or 0 if it has none yet. */
u64 known_inode_number(const struct stat *status) {
    const Inode *inode = map_get(&inodes, status->st_dev, status->st_ino);
    return inode ? inode->number : 0;
}

void touch(const Thread *t, const struct stat *status) {
    Inode *inode = inode_of(status->st_dev, status->st_ino);
    inode->modified = time_of(t->process->node, CLOCK_REALTIME);
    inode->is_written = true;
    if (!t->process->node) keep_changes(inode); /* What the harness writes is durable. */
}

/* Called when the entry at an absolute path has been added, removed or replaced. */
void touch_parent(const Thread *t, const char *path) {
    char parent[PATH_BYTES];
    struct stat status;
    const char *slash = strrchr(path, '/');
    if (!slash) return;
    snprintf(parent, sizeof parent, "%.*s/", (int)(slash - path), path);
    if (stat(parent, &status)) return;
    touch(t, &status);
    inode_of(status.st_dev, status.st_ino)->size = status.st_size;
}

static void normalize(const Thread *t, struct stat *status) {
    Inode *inode = inode_of(status->st_dev, status->st_ino);
    bool is_own = is_private(status);
    if (S_ISDIR(status->st_mode)) {
        /* The size of a directory in a tmpfs counts its entries. This notices those that `mknod` and `bind` add. */
        if (is_own && inode->size != (u64)status->st_size) touch(t, status);
        inode->size = status->st_size;
        status->st_size = PAGE_SIZE;
        status->st_nlink = 1;
    }
    /* Installed files keep their times, which caches of compiled code compare. */
    bool is_installed = S_ISREG(status->st_mode) && !is_own && status->st_dev != proc_device && status->st_nlink;
    if (is_installed) status->st_nlink = 1;
    if (!is_installed || inode->is_written)
        status->st_mtim = (struct timespec){inode->modified / SECOND, inode->modified % SECOND};
    status->st_atim = status->st_ctim = status->st_mtim;
    if (is_own) status->st_atim = (struct timespec){inode->accessed / SECOND, inode->accessed % SECOND};
    status->st_dev = 1;
    status->st_ino = inode->number;
    status->st_blksize = PAGE_SIZE;
    status->st_blocks = (status->st_size + PAGE_SIZE - 1) / PAGE_SIZE * (PAGE_SIZE / 512);
}

/* stat, lstat, fstat and newfstatat */
long call_stat(Thread *t) {
    u64 address = t->call.args[t->call.number == SYS_newfstatat ? 2 : 1];
    struct stat status;
    if (t->call.number == SYS_fstat) {
        if (!stat_descriptor(t, t->call.args[0], &status)) return -EBADF;
    } else {
        long result = native(t);
        if (result || !peek(t, address, &status, sizeof status)) return result;
    }
    normalize(t, &status);
    return poke(t, address, &status, sizeof status) ? 0 : -EFAULT;
}

static void set_time(const Thread *t, u64 *time, struct timespec value) {
    if (value.tv_nsec == UTIME_NOW) *time = time_of(t->process->node, CLOCK_REALTIME);
    else if (value.tv_nsec != UTIME_OMIT) *time = value.tv_sec * SECOND + value.tv_nsec;
}

long call_utimensat(Thread *t) {
    u64 *args = t->call.args;
    struct timespec times[2] = {{0, UTIME_NOW}, {0, UTIME_NOW}};
    struct stat status;
    char path[PATH_BYTES];
    TRY(native(t));
    if (args[2] && !peek(t, args[2], times, sizeof times)) return -EFAULT;
    bool found = args[1] ? resolve_path(t, args[0], args[1], path) && !fstatat(AT_FDCWD, path, &status, args[3])
                         : stat_descriptor(t, args[0], &status);
    if (!found) return 0;
    Inode *inode = inode_of(status.st_dev, status.st_ino);
    inode->size = status.st_size;
    inode->is_written |= times[1].tv_nsec != UTIME_OMIT;
    set_time(t, &inode->accessed, times[0]);
    set_time(t, &inode->modified, times[1]);
    return 0;
}
