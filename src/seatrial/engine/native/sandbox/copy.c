/* Copies the run directory into the sandbox and out of it. */
#include "sandbox/sandbox.h"

#include <dirent.h>

/* Blocks of zeros become holes, because databases preallocate large files. */
bool copy_content(int from, int to) {
    static char block[1 << 16];
    static const char zeros[sizeof block];
    off_t at = 0;
    for (;;) {
        ssize_t size = pread(from, block, sizeof block, at);
        if (!size) return !ftruncate(to, at);
        if (size > 0 && memcmp(block, zeros, size)) size = pwrite(to, block, size, at);
        if (size < 0) return false;
        at += size;
    }
}

bool copy_link(int from, int to, const char *name) {
    char target[PATH_BYTES] = {0};
    unlinkat(to, name, 0);
    return readlinkat(from, name, target, sizeof target - 1) > 0 && !symlinkat(target, to, name);
}

/* The caller's umask must not show in the sandbox. Outside it, the user must be able to read and delete the copy. */
static mode_t mode_of_copy(const struct stat *status) {
    if (status->st_dev != private_device) return status->st_mode & S_IXUSR ? 0755 : 0644;
    return (status->st_mode & 0777) | (S_ISDIR(status->st_mode) ? S_IRWXU : S_IRUSR);
}

static bool copy_entry(int from, int to, const char *name) {
    struct stat status;
    if (fstatat(from, name, &status, AT_SYMLINK_NOFOLLOW)) return false;
    if (S_ISLNK(status.st_mode)) return copy_link(from, to, name);
    bool is_directory = S_ISDIR(status.st_mode);
    if (!is_directory && !S_ISREG(status.st_mode)) return true; /* Sockets and pipes have no content. */
    if (is_directory && mkdirat(to, name, 0755) && errno != EEXIST) return false;
    int source = openat(from, name, O_RDONLY | O_NOFOLLOW);
    if (source < 0) return false;
    int flags = is_directory ? O_DIRECTORY : O_WRONLY | O_CREAT | O_TRUNC;
    int target = openat(to, name, flags | O_NOFOLLOW, 0600);
    bool copied = target >= 0 && !fchmod(target, mode_of_copy(&status));
    if (copied) copied = is_directory ? copy_tree(source, target) : copy_content(source, target);
    int error = errno;
    close(source);
    close(target);
    errno = error;
    return copied;
}

/* Entries are created in the order of their names, which fixes the order in which programs list them. */
bool copy_tree(int from, int to) {
    struct dirent **entries;
    int count = scandirat(from, ".", &entries, NULL, alphasort);
    if (count < 0) return false;
    bool copied = true;
    for (int i = 0; i < count; i++) {
        const char *name = entries[i]->d_name;
        if (copied && strcmp(name, ".") && strcmp(name, "..")) copied = copy_entry(from, to, name);
        free(entries[i]);
    }
    free(entries);
    return copied;
}
