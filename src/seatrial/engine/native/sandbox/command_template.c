/* What a template of a user's command needs beyond that of a harness (template.c).
 *
 * A copy gets the template's memory, its directory, and new descriptors for the same files. A command whose start has
 * left anything else behind cannot become a template.
 */
#include "sandbox/sandbox.h"
#include "calls/calls.h"
#include "holds/holds.h"

#include <dirent.h>
#include <glob.h>

/* A descriptor of a process. */
typedef struct {
    int number, flags;
    u64 position;
    struct stat status;
    char path[sizeof((Shared *)0)->scratch];
} Descriptor;

static bool read_link(const char *link, char *path, size_t size) {
    ssize_t length = readlink(link, path, size);
    if (length <= 0 || (size_t)length == size) return false;
    path[length] = 0;
    return true;
}

static bool describe(pid_t pid, const char *link, Descriptor *descriptor) {
    char name[32], text[1024];
    descriptor->number = atoi(strrchr(link, '/') + 1);
    snprintf(name, sizeof name, "fdinfo/%d", descriptor->number);
    return read_link(link, descriptor->path, sizeof descriptor->path) && !stat(link, &descriptor->status) &&
           read_proc(pid, name, text, sizeof text) &&
           sscanf(text, "pos: %lu flags: %o", &descriptor->position, &descriptor->flags) == 2;
}

/* Call `visit` for each descriptor. Return whether all of them could be described, and were accepted. */
static bool each_descriptor(Thread *t, bool visit(Thread *t, const Descriptor *descriptor)) {
    char pattern[32];
    glob_t links;
    snprintf(pattern, sizeof pattern, "/proc/%d/fd/*", t->tid);
    if (glob(pattern, 0, NULL, &links)) return false;
    bool is_accepted = true;
    for (size_t i = 0; is_accepted && i < links.gl_pathc; i++) {
        Descriptor descriptor;
        is_accepted = describe(t->tid, links.gl_pathv[i], &descriptor) && visit(t, &descriptor);
    }
    globfree(&links);
    return is_accepted;
}

static bool can_be_reopened(Thread *t, const Descriptor *descriptor) {
    (void)t;
    const struct stat *status = &descriptor->status;
    if (!strcmp(descriptor->path, OUTPUT_FILE) || !strcmp(descriptor->path, ERRORS_FILE)) return true;
    bool is_input = S_ISREG(status->st_mode) && (descriptor->flags & O_ACCMODE) == O_RDONLY;
    return S_ISCHR(status->st_mode) || (is_input && !is_private(status) && status->st_dev != proc_device);
}

static bool shares_memory(const Thread *t) {
    FILE *maps = open_of_process(t->tid, "maps");
    bool is_shared = false;
    for (Mapping each; next_mapping(maps, &each);)
        is_shared |= each.access[1] == 'w' && each.access[3] == 's' && strcmp(each.name, VDSO_FILE);
    fclose(maps);
    return is_shared;
}

/* Return whether a directory has a file or an empty directory below it. Python does without its caches. */
static bool has_content(int parent, const char *name, bool may_be_empty) {
    if (!strcmp(name, "__pycache__")) return false;
    DIR *directory = fdopendir(openat(parent, name, O_DIRECTORY | O_NOFOLLOW));
    if (!directory) return true;
    bool is_empty = true, is_found = false;
    for (struct dirent *entry; !is_found && (entry = readdir(directory));) {
        if (!strcmp(entry->d_name, ".") || !strcmp(entry->d_name, "..")) continue;
        is_empty = false;
        is_found = has_content(dirfd(directory), entry->d_name, false);
    }
    closedir(directory);
    return is_found || (is_empty && !may_be_empty);
}

static bool has_changed_files(void) {
    bool is_changed = has_content(AT_FDCWD, "/dev/shm", true);
    for (size_t number = 0; !is_changed && number < options.share_count; number++) {
        char upper[64];
        snprintf(upper, sizeof upper, CHANGES_DIRECTORY "/%zu", number);
        is_changed = !access(upper, F_OK) && has_content(AT_FDCWD, upper, true);
    }
    return is_changed;
}

/* End the run, unless a copy of the command can go on as the command itself would. */
void prepare_command_template(Thread *t) {
    if (threads->next) fail("the imports have left a thread or a process running");
    if (next_timer != NEVER) fail("the imports have left a timer running");
    if (!each_descriptor(t, can_be_reopened)) fail("the imports have left a socket, a pipe or a writable file open");
    if (shares_memory(t)) fail("the imports have mapped shared memory");
    if (has_changed_files()) fail("the imports have changed files");
    if (memcmp(&t->process->limits, &first_limits, sizeof first_limits))
        fail("the imports have changed a resource limit");
    if (!announces_lines(t->process)) fail("the interpreter cannot announce its lines");
    remove_breakpoints(t);
}

static bool reopen_descriptor(Thread *t, const Descriptor *descriptor) {
    long file = inject(t, SYS_openat, AT_FDCWD, pass_text(descriptor->path), descriptor->flags, 0, 0, 0);
    if (file < 0) return false;
    if (descriptor->position) inject(t, SYS_lseek, file, descriptor->position, SEEK_SET, 0, 0, 0);
    return inject(t, SYS_dup3, file, descriptor->number, descriptor->flags & O_CLOEXEC, 0, 0, 0) >= 0 &&
           !inject(t, SYS_close, file, 0, 0, 0, 0, 0);
}

/* Read the directory of a copy, which it loses when it enters the namespaces of the run. */
const char *directory_of_copy(const Thread *t) {
    static char path[sizeof shared->scratch];
    char link[32];
    snprintf(link, sizeof link, "/proc/%d/cwd", t->tid);
    if (!read_link(link, path, sizeof path)) fail("the working directory has over %zu bytes", sizeof path);
    return path;
}

/* Called when the copy is in the sandbox of the run. */
void adopt_command(Thread *t) {
    if (!each_descriptor(t, reopen_descriptor)) fail("cannot open the files of the command's template again");
    MUST(!inject(t, SYS_setpgid, 0, 0, 0, 0, 0, 0));
    t->process->exec_time = 1;
    instrument_image(t);
    t->process->runtime = NULL; /* It has announced itself to the engine of the template. */
}
