/* The calls that change directories. The kernel executes them, and power.c learns of those on a node's disk. */
#include "files/files.h"
#include "inspection/inspection.h"

/* Resolve the path in the argument `index`, except for its last part. With `has_directory`, a descriptor precedes it.
 */
static bool resolve_entry(const Thread *t, int index, bool has_directory, char *path) {
    char given[PATH_BYTES], parent[PATH_BYTES];
    int directory = has_directory ? (int)t->call.args[index - 1] : AT_FDCWD;
    if (!resolve_path(t, directory, t->call.args[index], given)) return false;
    char *slash = strrchr(given, '/');
    if (!slash) return false;
    *slash = 0;
    if (!realpath(given, parent)) return false;
    return snprintf(path, PATH_BYTES, "%s/%s", parent, slash + 1) < PATH_BYTES;
}

static bool resolve_changed_entry(const Thread *t, char *path) {
    switch (t->call.number) {
    case SYS_mkdirat:
    case SYS_unlinkat: return resolve_entry(t, 1, true, path);
    case SYS_link:
    case SYS_symlink: return resolve_entry(t, 1, false, path);
    case SYS_symlinkat: return resolve_entry(t, 2, true, path);
    case SYS_linkat: return resolve_entry(t, 3, true, path);
    default: return resolve_entry(t, 0, false, path);
    }
}

/* mkdir, rmdir, link, symlink, unlink, and their forms with a directory */
long call_change_name(Thread *t) {
    char path[PATH_BYTES] = "";
    int node = t->process->node;
    bool is_elsewhere = resolve_changed_entry(t, path) && !disk_has_path(node, path);
    struct stat before = flow_status(path);
    TRY(native(t));
    flow_unlink(t, path, &before);
    if (!is_elsewhere) keep_rename(node);
    touch_parent(t, path);
    return 0;
}

static bool is_file_or_absent(const char *path) {
    struct stat status;
    return lstat(path, &status) || S_ISREG(status.st_mode);
}

static long rename_entry(Thread *t, const char *from, const char *to, bool is_resolved) {
    int node = t->process->node;
    int names_on_disk = disk_has_path(node, from) + disk_has_path(node, to);
    if (is_resolved && !names_on_disk) return native(t);
    keep_rename(node);
    if (names_on_disk < 2 || !is_file_or_absent(from) || !is_file_or_absent(to)) return native(t);
    int replaced = open(to, O_RDONLY | O_NOFOLLOW);
    long result = native(t);
    if (result) close(replaced);
    else after_rename(node, from, to, replaced);
    return result;
}

/* rename, renameat and renameat2 */
long call_rename(Thread *t) {
    char from[PATH_BYTES] = "", to[PATH_BYTES] = "";
    bool has_directories = t->call.number != SYS_rename;
    bool is_resolved = resolve_entry(t, has_directories ? 1 : 0, has_directories, from);
    is_resolved &= resolve_entry(t, has_directories ? 3 : 1, has_directories, to);
    struct stat replaced = flow_status(to);
    TRY(rename_entry(t, from, to, is_resolved));
    bool is_exchange = t->call.number == SYS_renameat2 && t->call.args[4] & RENAME_EXCHANGE;
    if (!is_exchange) flow_unlink(t, to, &replaced);
    flow_rename(t, to);
    touch_parent(t, from);
    touch_parent(t, to);
    return 0;
}
