/* Files, directories and the faults of disks. */
#pragma once
#include "threads/threads.h"

/* files.c, metadata.c, listing.c, procfs.c, disk.c, names.c and aio.c */
typedef struct Inode {
    u64 number, modified, accessed, size; /* Reading does not change `accessed`, as with the mount option noatime. */
    bool reported, is_written;
    struct Dirty *dirty;
} Inode;
typedef enum { DISK_FULL, DISK_SYNC_DELAY, DISK_FAIL_WRITE, DISK_FAIL_SYNC, DISK_SETTINGS } DiskSetting;
bool resolve_path(const Thread *t, int directory, u64 address, char *path);
bool descriptor_path(const Thread *t, int fd, char *path);
bool stat_descriptor(const Thread *t, int fd, struct stat *status);
void note_input(const char *path, const struct stat *status);
Inode *inode_of(dev_t device, ino_t number);
u64 known_inode_number(const struct stat *status);
void touch(const Thread *t, const struct stat *status);
void touch_parent(const Thread *t, const char *path);
long list_members(const Thread *t, pid_t subreaper, u64 address, u64 capacity);
long open_proc(Thread *t, const char *path, int flags);
bool disk_has_path(int node, const char *path);
bool disk_has_file(int node, int fd);
size_t read_next_data(int fd, off_t *at, char *page);
long check_write(int node, int fd);
int write_flags(int fd, int options);
long write_to_file(Thread *t, int fd, struct iovec data, off_t offset, int options);
long truncate_path(Thread *t, const char *path, u64 size);
long set_disk_directory(const Thread *t, int node, u64 address);
long set_disk(int node, u64 setting, u64 value);
long disk_count(int node, u64 setting);
Handler call_open, call_readlink, call_ioctl, call_stat, call_getdents, call_utimensat, call_sync, call_truncate,
    call_sync_all, call_msync, call_fallocate, call_change_name, call_rename, call_io_submit, call_io_getevents;

/* fifo.c */
long open_fifo(Thread *t, int directory, u64 name, int flags, const char *path, ino_t inode);
long await_fifo(Thread *t);
void wake_fifo_waiters(ino_t inode, int flags);

/* power.c */
long track_writes(int node);
typedef struct Change Change;
#define REST_OF_FILE UINT64_MAX
Change *before_change(int node, int fd, u64 offset, u64 length);
bool is_durable_write(int flags, bool overwrites);
void after_write(int node, int fd, Change *change, long written, int flags);
void after_truncation(int node, int fd, Change *change);
void after_rename(int node, const char *from, const char *to, int replaced);
void keep_changes(Inode *inode);
void keep_rename(int node);
void sync_file(int node, Inode *inode, u64 began);
void sync_all_files(int node, u64 began);
long take_unsynced(const Thread *t, int node, u64 since, int out);

/* paths.c */
void note_path(const char *use, const char *path);
void note_program(const char *path);
void note_paths_of_call(const Thread *t);

/* final_files.c */
void digest_final_files(void);
