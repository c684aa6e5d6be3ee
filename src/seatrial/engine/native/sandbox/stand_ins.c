/* Copies the files of a layer that have another owner or group. stand_ins.py chooses them, and explains why. */
#include "sandbox/sandbox.h"

/* The user owns the copy, so its owner gets the rights that the user has on the host. */
static mode_t mode_of_stand_in(int lower, const char *name, const struct stat *status) {
    if (status->st_uid == options.user) return status->st_mode & 07777;
    mode_t mode = status->st_mode & 07077;
    if (!faccessat(lower, name, R_OK, 0)) mode |= S_IRUSR;
    if (!faccessat(lower, name, W_OK, 0)) mode |= S_IWUSR;
    if (!faccessat(lower, name, X_OK, 0)) mode |= S_IXUSR;
    return mode;
}

static bool copy_file(int lower, int copies, const char *name) {
    int source = openat(lower, name, O_RDONLY | O_NOFOLLOW | O_NONBLOCK);
    if (source < 0) return false;
    int target = openat(copies, name, O_WRONLY | O_CREAT | O_EXCL, 0600);
    MUST(target >= 0 && copy_content(source, target) && !close(source) && !close(target));
    return true;
}

/* Copy one entry without its children, unless it has a copy. Return whether it is a directory with a copy. */
static bool copy_one(int lower, int copies, const char *name) {
    struct stat status;
    if (!fstatat(copies, name, &status, AT_SYMLINK_NOFOLLOW)) return S_ISDIR(status.st_mode);
    if (fstatat(lower, name, &status, AT_SYMLINK_NOFOLLOW)) return false; /* It has been removed since. */
    if (S_ISLNK(status.st_mode)) {
        copy_link(lower, copies, name);
        return false;
    }
    if (S_ISDIR(status.st_mode)) MUST(!mkdirat(copies, name, 0700));
    else if (!S_ISREG(status.st_mode) || !copy_file(lower, copies, name)) return false;
    MUST(!fchmodat(copies, name, mode_of_stand_in(lower, name, &status), 0));
    MUST(!utimensat(copies, name, (struct timespec[]){status.st_atim, status.st_mtim}, 0));
    return S_ISDIR(status.st_mode);
}

static void copy_with_parents(int lower, int copies, const char *name) {
    char part[PATH_BYTES];
    for (const char *end = name; *end;) {
        end = strchrnul(end + 1, '/');
        snprintf(part, sizeof part, "%.*s", (int)(end - name), name);
        if (!copy_one(lower, copies, part)) return;
    }
}

/* The copies get a file system of their own. On that of the upper layers, they would pass for files of the run. */
static int mount_copies(const char *copies) {
    MUST(!mkdir(copies, 0700) && !syscall(SYS_mount, "tmpfs", copies, "tmpfs", 0, "mode=700"));
    int directory = open(copies, O_DIRECTORY);
    MUST(directory >= 0);
    return directory;
}

/* Copy the stand-ins of the layer at `path`, which lacks the first slash, from its open directory `lower` into the new
 * directory `copies`. Return whether it has any. */
bool make_stand_ins(int lower, const char *path, const char *copies) {
    int directory = -1;
    size_t size = strlen(path);
    for (size_t i = 0; i < options.stand_in_count; i++) {
        const char *wanted = options.stand_ins[i] + 1;
        if (strncmp(wanted, path, size) || wanted[size] != '/') continue;
        if (directory < 0) directory = mount_copies(copies);
        copy_with_parents(lower, directory, wanted + size + 1);
    }
    return directory >= 0 && !close(directory);
}
