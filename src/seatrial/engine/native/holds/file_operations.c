/* Decodes a system call as an operation on a file, with the kinds that `local/linux/seccomp_calls.py` uses. */
#include "holds/holds.h"
#include "files/files.h"

#include <linux/falloc.h>
#include <sys/mman.h>

static bool on_descriptor(const Thread *t, FileOperation *operation, const char *kind, int fd) {
    operation->kind = kind;
    if (!descriptor_path(t, fd, operation->path) || *operation->path != '/') return false;
    char *suffix = strstr(operation->path, " (deleted)");
    if (suffix) *suffix = 0;
    return true;
}

/* Read a path, and resolve the links and dots in all but its last component. */
static bool read_path(const Thread *t, int directory, u64 address, char *path) {
    char given[PATH_BYTES], parent[PATH_BYTES];
    if (!resolve_path(t, directory, address, given)) return false;
    for (size_t size = strlen(given); size > 1 && given[size - 1] == '/'; size--) given[size - 1] = 0;
    char *slash = strrchr(given, '/');
    if (!slash) return false;
    *slash = 0;
    return realpath(given, parent) && snprintf(path, PATH_BYTES, "%s/%s", parent, slash + 1) < PATH_BYTES;
}

static bool exists(const char *path) {
    struct stat status;
    return !lstat(path, &status);
}

static bool on_old_name(const Thread *t, FileOperation *operation, const char *kind, int directory, u64 address) {
    operation->kind = kind;
    return read_path(t, directory, address, operation->path) && exists(operation->path);
}

static bool on_new_name(const Thread *t, FileOperation *operation, const char *kind, int directory, u64 address) {
    operation->kind = kind;
    return read_path(t, directory, address, operation->path) && !exists(operation->path);
}

/* `args` holds the directory and the name of the source, and then those of the target. */
static bool on_two_names(const Thread *t, FileOperation *operation, const char *kind, const u64 *args) {
    operation->kind = kind;
    if (!read_path(t, args[0], args[1], operation->path)) return false;
    if (!read_path(t, args[2], args[3], operation->target)) return false;
    /* The source of a link can be a file without a name (O_TMPFILE). */
    return strcmp(kind, "link") ? exists(operation->path) : !exists(operation->target);
}

static bool on_open(const Thread *t, FileOperation *operation, int directory, u64 address, int flags) {
    if (flags & O_CREAT && on_new_name(t, operation, "create", directory, address)) return true;
    if (flags & O_CREAT && flags & O_EXCL) return false;
    if (!(flags & (O_CREAT | O_TRUNC))) return false;
    return on_old_name(t, operation, flags & O_TRUNC ? "truncate" : "open", directory, address);
}

static bool on_write(const Thread *t, FileOperation *operation, int fd, int options) {
    if (!on_descriptor(t, operation, "write", fd)) return false;
    int own = borrow(t, fd);
    if (own < 0) return false;
    operation->writes = true;
    operation->syncs = fcntl(own, F_GETFL) & O_DSYNC || options & (RWF_DSYNC | RWF_SYNC);
    close(own);
    return true;
}

static bool on_mapping(const Thread *t, FileOperation *operation, u64 address) {
    char line[PATH_BYTES], permissions[5];
    snprintf(line, sizeof line, "/proc/%d/maps", t->tid);
    FILE *maps = fopen(line, "re");
    if (!maps) return false;
    bool found = false;
    while (!found && fgets(line, sizeof line, maps)) {
        u64 start, end;
        if (sscanf(line, "%lx-%lx %4s %*s %*s %*s %[^\n]", &start, &end, permissions, operation->path) != 4) continue;
        found = start <= address && address < end && permissions[3] == 's';
    }
    fclose(maps);
    operation->kind = "sync";
    return found;
}

/* Return whether the thread is about to change or sync a file. If it is about to write to something else, such as a
 * socket, `path` still names that. */
bool decode_file_operation(const Thread *t, FileOperation *operation) {
    const u64 *args = t->call.args;
    const u64 both_names[] = {AT_FDCWD, args[0], AT_FDCWD, args[1]};
    long number = t->call.number;
    operation->path[0] = operation->target[0] = 0;
    operation->writes = number == SYS_truncate || number == SYS_ftruncate || number == SYS_fallocate;
    operation->syncs =
        number == SYS_fsync || number == SYS_fdatasync || number == SYS_sync_file_range || number == SYS_msync;
    switch (number) {
    case SYS_write:
    case SYS_writev:
    case SYS_pwrite64:
    case SYS_pwritev:
    case SYS_sendfile: return on_write(t, operation, args[0], 0);
    case SYS_pwritev2: return on_write(t, operation, args[0], args[5]);
    case SYS_fsync:
    case SYS_fdatasync: return on_descriptor(t, operation, "sync", args[0]);
    case SYS_sync_file_range: return on_descriptor(t, operation, "flush", args[0]);
    case SYS_msync: return args[2] & MS_SYNC && on_mapping(t, operation, args[0]);
    case SYS_ftruncate: return on_descriptor(t, operation, "truncate", args[0]);
    case SYS_fallocate:
        return on_descriptor(t, operation, args[1] & ~FALLOC_FL_KEEP_SIZE ? "rewrite" : "truncate", args[0]);
    case SYS_truncate: return on_old_name(t, operation, "truncate", AT_FDCWD, args[0]);
    case SYS_creat: return on_open(t, operation, AT_FDCWD, args[0], O_CREAT | O_TRUNC);
    case SYS_open: return on_open(t, operation, AT_FDCWD, args[0], args[1]);
    case SYS_openat: return on_open(t, operation, args[0], args[1], args[2]);
    case SYS_mkdir: return on_new_name(t, operation, "mkdir", AT_FDCWD, args[0]);
    case SYS_mkdirat: return on_new_name(t, operation, "mkdir", args[0], args[1]);
    case SYS_symlink: return on_new_name(t, operation, "symlink", AT_FDCWD, args[1]);
    case SYS_symlinkat: return on_new_name(t, operation, "symlink", args[1], args[2]);
    case SYS_rmdir:
    case SYS_unlink: return on_old_name(t, operation, "unlink", AT_FDCWD, args[0]);
    case SYS_unlinkat: return on_old_name(t, operation, "unlink", args[0], args[1]);
    case SYS_rename: return on_two_names(t, operation, "rename", both_names);
    case SYS_renameat:
    case SYS_renameat2: return on_two_names(t, operation, "rename", args);
    case SYS_link: return on_two_names(t, operation, "link", both_names);
    case SYS_linkat: return on_two_names(t, operation, "link", args);
    default: return false;
    }
}
