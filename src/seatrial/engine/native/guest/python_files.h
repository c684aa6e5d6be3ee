/* Decides which files of Python code are the project's. */
#pragma once
#include "guest/lines.h"

#include <fcntl.h>
#include <limits.h>

#define PACKAGES_CACHED 256

static char project_directory[PATH_MAX];

static bool starts_with(const char *text, const char *start) {
    while (*start && *text == *start) text++, start++;
    return !*start;
}

/* Return the text after the first occurrence of a part, or NULL. */
static const char *after(const char *text, const char *part) {
    while (*text && !starts_with(text, part)) text++;
    if (!*text) return NULL;
    while (*part) text++, part++;
    return text;
}

/* Copy a text up to a character, as far as it fits before `limit`. Return the end of the copy. */
static char *append(char *at, const char *limit, const char *text, char end) {
    while (*text && *text != end && at + 1 < limit) *at++ = *text++;
    *at = 0;
    return at;
}

/* Called when the interpreter starts, because a test may change the directory. */
static void note_project_directory(void) {
    raw_call(SYS_getcwd, (long)project_directory, sizeof project_directory, 0, 0, 0);
}

static bool is_in_project(const char *name) {
    static const char *const roots[] = {"/", "/src/", "/lib/"};
    for (size_t i = 0; i < sizeof roots / sizeof *roots; i++) {
        char path[PATH_MAX], *limit = path + sizeof path;
        char *at = append(path, limit, project_directory, 0);
        at = append(at, limit, roots[i], 0);
        append(at, limit, name, 0);
        if (!raw_call(SYS_faccessat, AT_FDCWD, (long)path, 0, 0, 0)) return true;
    }
    return false;
}

/* Tools such as tox install the project like a dependency. `name` is the path of a file below site-packages. */
static bool is_copy_of_project(const char *name) {
    static uint64_t dependencies[PACKAGES_CACHED];
    char package[NAME_MAX + 1];
    append(package, package + sizeof package, name, '/');
    uint64_t key = function_key(package, ""), *known = &dependencies[key % PACKAGES_CACHED];
    if (*known == key) return false;
    if (is_in_project(package)) return is_in_project(name);
    *known = key;
    return false;
}

/* Generated code has a name such as <string>. */
static bool is_own_file(const char *file) {
    if (*file == '<' || after(file, "/seatrial/stress/hooks/")) return false;
    const char *installed = after(file, "/site-packages/") ?: after(file, "/dist-packages/");
    if (installed) return is_copy_of_project(installed);
    return !after(file, "/lib/python3") && !after(file, "/lib64/python3");
}
