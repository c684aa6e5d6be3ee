/* The writes that a power failure could lose, with the bytes that they replaced. machines.py decides which are lost.
 *
 * If it is uncertain whether a write is durable, it counts as durable. For example, a truncation syncs its file.
 */
#include "engine.h"

struct Unsynced {
    struct Unsynced *older;
    struct {
        u64 time, offset, length, old_size, saved;
    } header;
    char old_bytes[];
};

typedef struct {
    bool tracked;
    u64 writes, all_synced_at;
} Tracker;

static Tracker trackers[NODES];

/* Start to track the node's writes, and return how many have been seen so far. */
long track_writes(int node) {
    trackers[node].tracked = true;
    return trackers[node].writes;
}

void mark_synced(const struct stat *status) {
    Inode *inode = inode_of(status->st_dev, status->st_ino);
    while (inode->unsynced) {
        struct Unsynced *write = inode->unsynced;
        inode->unsynced = write->older;
        free(write);
    }
}

/* sync, syncfs, sync_file_range and msync */
long call_sync_all(Thread *t) {
    trackers[t->process->node].all_synced_at = NOW;
    return 0;
}

/* The thread's descriptor may be write-only, so the file is opened again. */
static bool read_old_bytes(int fd, struct Unsynced *write) {
    char path[64];
    if (!write->header.saved) return true;
    snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
    int readable = open(path, O_RDONLY);
    ssize_t size = pread(readable, write->old_bytes, write->header.saved, write->header.offset);
    close(readable);
    return size == (ssize_t)write->header.saved;
}

/* Call this before a write to the thread's descriptor `number`. An `offset` of -1 means the file position. */
void before_write(const Thread *t, int number, off_t offset, u64 length) {
    Tracker *tracker = &trackers[t->process->node];
    struct stat status;
    if (!tracker->tracked || !length || !is_on_disk(t, number)) return;
    int fd = borrow(t, number), flags = fcntl(fd, F_GETFL);
    MUST(!fstat(fd, &status));
    if (flags & O_APPEND) offset = status.st_size;
    else if (offset < 0) offset = lseek(fd, 0, SEEK_CUR);
    u64 saved = offset < status.st_size ? MIN(length, (u64)(status.st_size - offset)) : 0;
    Inode *inode = inode_of(status.st_dev, status.st_ino);
    struct Unsynced *write = allocate(sizeof *write + saved);
    *write = (struct Unsynced){inode->unsynced, {NOW, offset, length, status.st_size, saved}};
    inode->unsynced = write;
    tracker->writes++;
    if (flags & O_DSYNC || !read_old_bytes(fd, write)) mark_synced(&status);
    close(fd);
}

/* Write the records of a file's unsynced writes to another of the harness's descriptors, newest first, and forget them.
 */
long take_unsynced(const Thread *t, int node, int file, int out) {
    struct stat status;
    if (!stat_descriptor(t, file, &status)) return -EBADF;
    FILE *records = fdopen(borrow(t, out), "w");
    if (!records) return -EBADF;
    for (const struct Unsynced *write = inode_of(status.st_dev, status.st_ino)->unsynced; write; write = write->older) {
        if (write->header.time < trackers[node].all_synced_at) break;
        fwrite(&write->header, sizeof write->header, 1, records);
        fwrite(write->old_bytes, 1, write->header.saved, records);
    }
    mark_synced(&status);
    return fclose(records) ? -EIO : 0;
}
