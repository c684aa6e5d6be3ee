/* The changes to files that a power failure could lose, with the bytes that they replaced. power.py reverts them.
 *
 * The rules are those of local/linux/seccomp_tracking.py. If it is uncertain whether a change is durable, it is.
 */
#include "files/files.h"
#include "inspection/inspection.h"

#include <sys/sendfile.h>

#define UNSYNCED_BYTES_MAX (256ul << 20) /* Beyond this, the file with the most changes counts as written back. */

typedef enum { WRITE, DURABLE_WRITE, TRUNCATION } Kind;

struct Change {
    Change *older;
    struct {
        u64 file, kind, time, offset, length, old_size, saved;
    } header;
    char old_bytes[];
};

/* A file with unsynced changes. */
typedef struct Dirty {
    struct Dirty *next, **link;
    Inode *inode;
    int node;
    u64 memory;
    Change *newest;
} Dirty;

typedef struct {
    char from[PATH_BYTES], to[PATH_BYTES];
    int replaced; /* The file that had the new name, or -1. */
    u64 time;
} Rename;

typedef struct {
    bool tracked;
    u64 writes, last_sync;
    Rename *rename; /* The last change to a directory, if it is a rename that no sync has followed. */
} Tracker;

static Tracker trackers[NODES];
static Dirty *dirty_files;
static u64 memory;

/* Start to track the node's writes, and return how many have been seen so far. */
long track_writes(int node) {
    trackers[node].tracked = true;
    return trackers[node].writes;
}

static u64 size_of(const Change *change) {
    return sizeof *change + change->header.saved;
}

/* Forget the changes up to a time. This frees `file` if none is left. */
static void write_back(Dirty *file, u64 until) {
    Change **link = &file->newest;
    while (*link && (*link)->header.time > until) link = &(*link)->older;
    while (*link) {
        Change *change = *link;
        *link = change->older;
        file->memory -= size_of(change);
        memory -= size_of(change);
        free(change);
    }
    if (file->newest) return;
    *file->link = file->next;
    if (file->next) file->next->link = file->link;
    file->inode->dirty = NULL;
    free(file);
}

void keep_changes(Inode *inode) {
    if (inode->dirty) write_back(inode->dirty, NEVER);
}

void keep_rename(int node) {
    Rename *rename = trackers[node].rename;
    if (rename) close(rename->replaced);
    free(rename);
    trackers[node].rename = NULL;
}

/* Any sync commits the file system's journal, with all truncations and changes to directories. */
static void commit_journal(int node) {
    trackers[node].last_sync = NOW;
    keep_rename(node);
}

/* A sync covers only the writes that were made before it `began`. */
void sync_file(int node, Inode *inode, u64 began) {
    if (inode->dirty) write_back(inode->dirty, began);
    flow_sync(node, inode, began);
    commit_journal(node);
}

void sync_all_files(int node, u64 began) {
    for (Dirty *file = dirty_files, *next; file; file = next) {
        next = file->next;
        if (file->node == node) write_back(file, began);
    }
    commit_journal(node);
}

static void limit_memory(void) {
    while (memory > UNSYNCED_BYTES_MAX) {
        Dirty *largest = dirty_files;
        for (Dirty *file = dirty_files; file; file = file->next)
            if (file->memory > largest->memory) largest = file;
        commit_journal(largest->node);
        write_back(largest, NEVER);
    }
}

static void add_change(int node, Inode *inode, Change *change) {
    if (!inode->dirty) {
        inode->dirty = allocate(sizeof(Dirty));
        *inode->dirty = (Dirty){.next = dirty_files, .link = &dirty_files, .inode = inode, .node = node};
        if (dirty_files) dirty_files->link = &inode->dirty->next;
        dirty_files = inode->dirty;
    }
    change->older = inode->dirty->newest;
    inode->dirty->newest = change;
    inode->dirty->memory += size_of(change);
    memory += size_of(change);
    limit_memory();
}

/* The descriptor may be write-only, so the file is opened again. */
static int open_for_reading(int fd) {
    char path[64];
    snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
    int readable = open(path, O_RDONLY);
    MUST(readable >= 0);
    return readable;
}

/* Return the size of the file without the pages of zeros at its end, but at least `offset`. */
static u64 end_of_data(int fd, u64 offset) {
    char page[PAGE_SIZE];
    int readable = open_for_reading(fd);
    u64 end = offset;
    off_t at = offset - offset % PAGE_SIZE;
    for (size_t size; (size = read_next_data(readable, &at, page)); at += PAGE_SIZE) end = MAX(end, at + size);
    close(readable);
    return end;
}

static void read_old_bytes(int fd, Change *change) {
    int readable = open_for_reading(fd);
    ssize_t size = pread(readable, change->old_bytes, change->header.saved, change->header.offset);
    MUST(size == (ssize_t)change->header.saved);
    close(readable);
}

/* Save a range of the file behind the engine's descriptor `fd`. Pass the result, which may be NULL, to `after_write` or
 * `after_truncation`. Of `REST_OF_FILE`, the zeros at the end are not saved. */
Change *before_change(int node, int fd, u64 offset, u64 length) {
    struct stat status;
    if (!trackers[node].tracked || fstat(fd, &status) || !S_ISREG(status.st_mode)) return NULL;
    Inode *inode = inode_of(status.st_dev, status.st_ino);
    if (!inode->dirty && !disk_has_file(node, fd)) return NULL;
    u64 size = status.st_size;
    u64 saved = offset < size ? MIN(length, size - offset) : 0;
    if (saved && length == REST_OF_FILE) saved = end_of_data(fd, offset) - offset;
    if (saved > UNSYNCED_BYTES_MAX) {
        sync_file(node, inode, NOW);
        return NULL;
    }
    Change *change = allocate(sizeof *change + saved);
    *change = (Change){.header = {.time = NOW, .offset = offset, .old_size = size, .saved = saved}};
    if (saved) read_old_bytes(fd, change);
    return change;
}

/* `flags` are those of an open file. An O_DIRECT overwrite is durable, because it changes no metadata. */
bool is_durable_write(int flags, bool overwrites) {
    return flags & O_DSYNC || (flags & O_DIRECT && overwrites);
}

void after_write(int node, int fd, Change *change, long written, int flags) {
    struct stat status;
    if (!change || written <= 0) {
        free(change);
        return;
    }
    MUST(!fstat(fd, &status));
    Inode *inode = inode_of(status.st_dev, status.st_ino);
    bool overwrites = (u64)status.st_size == change->header.old_size;
    bool is_durable = is_durable_write(flags, overwrites);
    change->header.kind = is_durable ? DURABLE_WRITE : WRITE;
    change->header.length = written;
    trackers[node].writes++;
    if (flags & O_DIRECT) keep_rename(node);
    if (is_durable) commit_journal(node);
    if (is_durable && !inode->dirty) free(change);
    else add_change(node, inode, change);
}

void after_truncation(int node, int fd, Change *change) {
    struct stat status;
    if (!change) return;
    MUST(!fstat(fd, &status));
    change->header.kind = TRUNCATION;
    change->header.offset = status.st_size;
    if ((u64)status.st_size == change->header.old_size) free(change);
    else add_change(node, inode_of(status.st_dev, status.st_ino), change);
}

/* Record the rename of a regular file, and take over the descriptor `replaced`. */
void after_rename(int node, const char *from, const char *to, int replaced) {
    keep_rename(node);
    Rename *rename = allocate(sizeof *rename);
    strcpy(rename->from, from);
    strcpy(rename->to, to);
    rename->replaced = replaced;
    rename->time = NOW;
    trackers[node].rename = rename;
}

/* A file without a name cannot get one again, so a copy takes its place and its unsynced changes. */
static void restore_file(int deleted, const char *path) {
    struct stat old, new;
    int copy = open(path, O_WRONLY | O_CREAT | O_EXCL, 0600);
    MUST(!fstat(deleted, &old) && !fstat(copy, &new));
    MUST(!fchmod(copy, old.st_mode));
    for (off_t at = 0; at < old.st_size;) MUST(sendfile(copy, deleted, &at, old.st_size - at) > 0);
    Inode *from = inode_of(old.st_dev, old.st_ino), *to = inode_of(new.st_dev, new.st_ino);
    flow_write(NULL, copy, 0, old.st_size, false);
    close(copy);
    if (!from->dirty) return;
    to->dirty = from->dirty;
    to->dirty->inode = to;
    from->dirty = NULL;
}

static bool undo_rename(const Rename *last) {
    flow_rename(NULL, last->to);
    if (renameat2(AT_FDCWD, last->to, AT_FDCWD, last->from, RENAME_NOREPLACE)) return false;
    if (last->replaced >= 0) restore_file(last->replaced, last->to);
    return true;
}

static void write_changes(FILE *records, const Dirty *file, u64 since) {
    for (Change *change = file->newest; change && change->header.time > since; change = change->older) {
        change->header.file = file->inode->number;
        fwrite(&change->header, sizeof change->header, 1, records);
        fwrite(change->old_bytes, 1, change->header.saved, records);
    }
}

/* Hand over what the node has not synced `since` a time. The harness's descriptor `out` receives the time of the last
 * sync, and then each file's changes, newest first. Undo an unsynced rename, and return whether there was one. */
long take_unsynced(const Thread *t, int node, u64 since, int out) {
    const Tracker *tracker = &trackers[node];
    FILE *records = fdopen(borrow(t, out), "w");
    if (!records) return -EBADF;
    bool lost_rename = false;
    if (tracker->rename && tracker->rename->time > since) lost_rename = undo_rename(tracker->rename);
    fwrite(&tracker->last_sync, sizeof tracker->last_sync, 1, records);
    for (const Dirty *file = dirty_files; file; file = file->next)
        if (file->node == node) write_changes(records, file, since);
    sync_all_files(node, NOW);
    if (fclose(records)) return -EIO;
    return lost_rename;
}
