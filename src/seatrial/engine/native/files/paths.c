/* Reports how a run uses each of the host's paths, so that bundle.py can pack them. */
#include "files/files.h"
#include "calls/calls.h"
#include "sandbox/sandbox.h"

#include <elf.h>

#define LINKS_MAX 40
#define INTERPRETERS_MAX 5

static u64 hash_of(const char *text) {
    u64 hash = 0xcbf29ce484222325; /* FNV-1a */
    for (; *text; text++) hash = (hash ^ (unsigned char)*text) * 0x100000001b3;
    return hash;
}

static void report_once(const char *use, const char *start, const char *rest) {
    static Map reported;
    char line[3 * PATH_BYTES];
    snprintf(line, sizeof line, "%s %s%s", use, start, rest);
    u64 hash = hash_of(line);
    if (strchr(line, '\n') || map_get(&reported, 0, hash)) return;
    map_put(&reported, 0, hash, &reported);
    report("path %s", line);
}

/* Replace a link at the start of a path by its target. */
static bool expand_link(const char *link, const char *rest, char *expanded) {
    char target[PATH_BYTES] = {0};
    if (readlink(link, target, sizeof target - 1) <= 0) return false;
    int parent_size = *target == '/' ? 0 : strrchr(link, '/') + 1 - link;
    return snprintf(expanded, PATH_BYTES, "%.*s%s%s", parent_size, link, target, rest) < PATH_BYTES;
}

/* Follow a path through the run's own directories and links, and report it from where it reaches the host's files.
 * A layer has files of both, so a path in it is followed further, to the end or to one of the run's links. */
static void follow(const char *use, const char *path, int links) {
    char start[PATH_BYTES], resolved[PATH_BYTES] = "";
    const char *in_host = NULL;
    for (const char *rest = path; *rest;) {
        struct stat status;
        rest = strchrnul(rest + 1, '/');
        snprintf(start, sizeof start, "%.*s", (int)(rest - path), path);
        if (lstat(start, &status) || status.st_dev == proc_device) break;
        if (S_ISLNK(status.st_mode) && is_private(&status)) {
            char target[PATH_BYTES];
            if (links < LINKS_MAX && expand_link(start, rest, target)) follow(use, target, links + 1);
            break;
        }
        if (is_private(&status)) continue;
        if (!in_host && realpath(start, resolved)) in_host = rest;
        if (!is_in_layer(&status)) break;
    }
    if (in_host) report_once(use, resolved, in_host);
}

/* `use` is "named", "listed" or "opened". */
void note_path(const char *use, const char *path) {
    if (*path == '/' && !options.omits_paths) follow(use, path, 0);
}

/* Read the path on a script's first line, or that of a program's loader. */
static bool read_interpreter(int file, char *path) {
    union {
        char text[256];
        Elf64_Ehdr elf;
    } start = {0};
    if (read(file, &start, sizeof start - 1) <= 0) return false;
    if (memcmp(start.text, ELFMAG, SELFMAG)) return sscanf(start.text, "#!%255s", path) == 1;
    for (int i = 0; i < start.elf.e_phnum; i++) {
        Elf64_Phdr segment;
        if (pread(file, &segment, sizeof segment, start.elf.e_phoff + i * sizeof segment) != sizeof segment) break;
        if (segment.p_type == PT_INTERP) return pread(file, path, PATH_BYTES - 1, segment.p_offset) > 0;
    }
    return false;
}

/* The kernel opens a program's interpreters without a system call. */
void note_program(const char *path) {
    char interpreter[PATH_BYTES] = {0};
    for (int depth = 0; path && depth <= INTERPRETERS_MAX; depth++) {
        struct stat status;
        note_path("opened", path);
        if (stat(path, &status) || !S_ISREG(status.st_mode)) return;
        int file = open(path, O_RDONLY);
        if (file < 0) return;
        path = read_interpreter(file, interpreter) ? interpreter : NULL;
        close(file);
    }
}

/* In a layer, a file of the host can get another name, or lose its end, before it is opened. */
static bool needs_content(long number) {
    const char *name = call_name(number);
    bool changes_file = !strncmp(name, "rename", 6) || !strncmp(name, "link", 4) || !strcmp(name, "truncate");
    return !strncmp(name, "open", 4) || (is_command() && changes_file);
}

static void note_argument(long number, const char *path) {
    if (number == SYS_execve || number == SYS_execveat) note_program(path);
    else note_path(needs_content(number) ? "opened" : "named", path);
}

void note_paths_of_call(const Thread *t) {
    if (options.omits_paths) return;
    const Call *call = &t->call;
    char path[PATH_BYTES];
    if (call->number == SYS_getdents64 && descriptor_path(t, call->args[0], path)) note_path("listed", path);
    const char *signature = signature_of(call);
    int directory = AT_FDCWD;
    for (int i = 0; signature[i]; i++) {
        if (signature[i] == 'd') directory = call->args[i];
        if (signature[i] != 'p') continue;
        if (resolve_path(t, directory, call->args[i], path)) note_argument(call->number, path);
    }
}
