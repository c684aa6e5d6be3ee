/* A run of a user's command, as opposed to a harness with its nodes.
 *
 * The command is node 1. It has the user's identity, directory and date, and its writes go to layers that are
 * discarded. Its threads are held only where the caller has planned it.
 */
#include "sandbox/sandbox.h"
#include "calls/calls.h"
#include "files/files.h"
#include "inspection/inspection.h"
#include "network/network.h"

#include <sys/un.h>

#define DENIALS_MAX 1000

static ino_t errors_inode;

static bool write_of(pid_t pid, const char *name, const char *text) {
    char path[64];
    snprintf(path, sizeof path, "/proc/%d/%s", pid, name);
    int fd = open(path, O_WRONLY);
    bool written = fd >= 0 && write(fd, text, strlen(text)) >= 0;
    close(fd);
    return written;
}

/* Give a process's new namespace all IDs that this one has. */
static bool map_all(pid_t pid, const char *name) {
    char own[1024], map[1024] = "";
    if (!read_proc(getpid(), name, own, sizeof own)) return false;
    unsigned first, count;
    int used;
    for (const char *line = own; sscanf(line, "%u %*u %u%n", &first, &count, &used) == 2; line += used)
        snprintf(map + strlen(map), sizeof map - strlen(map), "%u %u %u\n", first, first, count);
    return write_of(pid, name, map);
}

/* Root may write the files of other users, so it needs their IDs. Only a process outside can map those. */
static pid_t start_mapper(int *gate) {
    int ends[2];
    MUST(!pipe(ends));
    pid_t engine = getpid(), mapper = fork();
    MUST(mapper >= 0);
    if (!mapper) {
        char go;
        close(ends[1]);
        _exit(read(ends[0], &go, 1) != 1 || !map_all(engine, "gid_map") || !map_all(engine, "uid_map"));
    }
    close(ends[0]);
    *gate = ends[1];
    return mapper;
}

void enter_namespaces_as_user(int namespaces) {
    char users[64], groups[64];
    snprintf(users, sizeof users, "%lu %u 1", options.user, geteuid());
    snprintf(groups, sizeof groups, "%lu %u 1", options.group, getegid());
    int gate, status = 1;
    pid_t mapper = !geteuid() && !options.user ? start_mapper(&gate) : 0;
    require(!unshare(namespaces), "create namespaces");
    if (mapper) MUST(write(gate, "", 1) == 1 && !close(gate) && waitpid(mapper, &status, 0) == mapper);
    if (!status) return;
    if (write_of(getpid(), "setgroups", "deny")) write_of(getpid(), "gid_map", groups); /* Unless the mapper did. */
    require(write_of(getpid(), "uid_map", users), "map the user into a namespace");
}

/* Called in the finished sandbox. */
void prepare_command(void) {
    struct stat status;
    shared->is_command = true;
    NOW = options.start;
    add_ethernet_device();
    MUST(!mknod(ERRORS_FILE, S_IFREG | 0644, 0) && !stat(ERRORS_FILE, &status));
    errors_inode = status.st_ino;
    if (chdir(options.directory)) fail("cannot enter %s: %s", options.directory, strerror(errno));
    note_path("named", options.directory);
    for (int node = 0; node <= COMMAND_NODE; node++) skew_clock(node, options.date - EPOCH - UPTIME, 0);
}

/* Called in the first process. As in a shell, it leads a process group but no session. */
bool become_command(void) {
    return !setpgid(0, 0) && dup2(open(ERRORS_FILE, O_WRONLY | O_APPEND), 2) == 2;
}

bool is_error_output(const struct stat *status) {
    return is_command() && status->st_dev == private_device && status->st_ino == errors_inode;
}

/* Both streams reach the caller as one. Report the position at which the other one takes over. */
void note_output(size_t size, bool is_error) {
    static u64 position;
    static bool was_error;
    if (is_error != was_error) report("stream %lu", position);
    was_error = is_error;
    position += size;
}

static void report_denial(long result, const char *path) {
    report("denied %ld %.*s", -result, (int)strcspn(path, "\n"), path);
}

/* Find the file of a call that names none: that of its descriptor, or the one to which it binds a Unix socket. */
static bool find_unnamed_file(const Thread *t, char *path) {
    const u64 *args = t->call.args;
    if (t->call.number != SYS_bind) return descriptor_path(t, args[0], path);
    return resolve_path(t, AT_FDCWD, args[1] + offsetof(struct sockaddr_un, sun_path), path);
}

/* Report the paths of a call that may have failed only because of the sandbox's mounts (denials.py). */
void note_denial(const Thread *t, long result) {
    static int count;
    bool is_suspect = result == -EROFS || result == -EXDEV || result == -EOVERFLOW;
    if (!is_command() || !is_suspect || t->dead || ++count > DENIALS_MAX) return;
    bool has_path = false;
    const char *signature = signature_of(&t->call);
    char path[PATH_BYTES];
    for (int i = 0, directory = AT_FDCWD; signature[i]; i++) {
        if (signature[i] == 'd') directory = t->call.args[i];
        if (signature[i] != 'p' || !resolve_path(t, directory, t->call.args[i], path)) continue;
        report_denial(result, path);
        has_path = true;
    }
    if (result == -EOVERFLOW && !has_path && find_unnamed_file(t, path) && *path == '/') report_denial(result, path);
}

/* Called when a run ends while its threads are still there. */
void report_waiting_threads(void) {
    report_stacks("end");
    EACH_THREAD(t) {
        if (!t->dead && !t->retired && t->in_call) report("waiting %d %s", t->tid, call_name(t->call.number));
    }
}
