/* Adds the run directory to the digest. Stores through a mapping change files without a system call. */
#include "files/files.h"
#include "sandbox/sandbox.h"

#include <dirent.h>

static void digest_entry(int parent, const char *name);

static void digest_content(int file) {
    char page[PAGE_SIZE];
    off_t at = 0;
    for (size_t size; (size = read_next_data(file, &at, page)); at += PAGE_SIZE) {
        digest(&at, sizeof at);
        digest(page, size);
    }
}

static void digest_directory(int directory) {
    struct dirent **entries;
    int count = scandirat(directory, ".", &entries, NULL, alphasort);
    MUST(count >= 0);
    digest(&count, sizeof count);
    for (int i = 0; i < count; i++) {
        const char *name = entries[i]->d_name;
        if (strcmp(name, ".") && strcmp(name, "..")) digest_entry(directory, name);
        free(entries[i]);
    }
    free(entries);
}

static void digest_entry(int parent, const char *name) {
    struct stat status;
    MUST(!fstatat(parent, name, &status, AT_SYMLINK_NOFOLLOW));
    digest(name, strlen(name) + 1);
    digest(&status.st_mode, sizeof status.st_mode);
    if (!S_ISDIR(status.st_mode) && !S_ISREG(status.st_mode)) return; /* A link's target was an argument. */
    int fd = openat(parent, name, O_RDONLY | O_NOFOLLOW);
    MUST(fd >= 0);
    if (S_ISDIR(status.st_mode)) {
        digest_directory(fd);
    } else {
        digest(&status.st_size, sizeof status.st_size);
        digest_content(fd);
    }
    close(fd);
}

void digest_final_files(void) {
    digest_entry(AT_FDCWD, WORK_DIRECTORY);
}
