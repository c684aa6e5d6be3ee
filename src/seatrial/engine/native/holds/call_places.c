/* The places of a command at system calls. Each call has one place before it, and one after it.
 *
 * A call also has such places for its object, if the run can change that: a socket, a pipe, or a file that it has
 * written. These places are ranked. Directories, ports and inodes often differ between runs, so a file is known by the
 * last part of its path, and a socket or a pipe by its descriptor.
 */
#include "holds/holds.h"
#include "calls/calls.h"
#include "files/files.h"
#include "sandbox/sandbox.h"

#define CALLS 512
#define OBJECTS_MAX 1000

typedef enum { NO_USE, OBSERVES, CHANGES, OPENS } Use;

/* clang-format off */
static const Use uses[CALLS] = {
    [SYS_read] = OBSERVES,      [SYS_readv] = OBSERVES,     [SYS_pread64] = OBSERVES,    [SYS_preadv] = OBSERVES,
    [SYS_recvfrom] = OBSERVES,  [SYS_recvmsg] = OBSERVES,   [SYS_accept] = OBSERVES,     [SYS_accept4] = OBSERVES,
    [SYS_stat] = OBSERVES,      [SYS_lstat] = OBSERVES,     [SYS_newfstatat] = OBSERVES, [SYS_statx] = OBSERVES,
    [SYS_close] = OBSERVES,     [SYS_write] = CHANGES,      [SYS_writev] = CHANGES,      [SYS_pwrite64] = CHANGES,
    [SYS_pwritev] = CHANGES,    [SYS_sendto] = CHANGES,     [SYS_sendmsg] = CHANGES,     [SYS_connect] = CHANGES,
    [SYS_bind] = CHANGES,       [SYS_listen] = CHANGES,     [SYS_shutdown] = CHANGES,    [SYS_flock] = CHANGES,
    [SYS_truncate] = CHANGES,   [SYS_ftruncate] = CHANGES,  [SYS_rename] = CHANGES,      [SYS_renameat] = CHANGES,
    [SYS_renameat2] = CHANGES,  [SYS_unlink] = CHANGES,     [SYS_unlinkat] = CHANGES,    [SYS_mkdir] = CHANGES,
    [SYS_mkdirat] = CHANGES,    [SYS_rmdir] = CHANGES,      [SYS_link] = CHANGES,        [SYS_linkat] = CHANGES,
    [SYS_symlink] = CHANGES,    [SYS_symlinkat] = CHANGES,  [SYS_creat] = CHANGES,       [SYS_open] = OPENS,
    [SYS_openat] = OPENS,
};
/* clang-format on */

typedef struct Object {
    uint32_t key;
    pid_t process, thread; /* Its latest user. */
    bool is_shared;        /* Two threads have used it. */
    uint32_t visits[AFTER_CALL + 1][CALLS];
} Object;

static u64 visits[AFTER_CALL + 1][CALLS];
static Object *objects[OBJECTS_MAX];
static size_t object_count;

static bool changes_object(const Call *call) {
    if (uses[call->number] != OPENS) return uses[call->number] == CHANGES;
    return call->args[call->number == SYS_open ? 1 : 2] & (O_CREAT | O_TRUNC | O_WRONLY | O_RDWR);
}

/* Read the last path among the arguments of the thread's call, or else that of its descriptor. */
static bool read_target(const Thread *t, char *path) {
    const char *signature = signature_of(&t->call), *last = strrchr(signature, 'p');
    *path = 0;
    if (last && !peek_string(t, t->call.args[last - signature], path, PATH_BYTES)) return false;
    if (*path) return true;
    if (*signature == 'p' || !descriptor_path(t, t->call.args[0], path)) return false;
    char *suffix = strstr(path, " (deleted)");
    if (suffix) *suffix = 0;
    return strcmp(path, OUTPUT_FILE) && strcmp(path, ERRORS_FILE) && !strstr(path, "anon_inode:");
}

static uint32_t key_of_name(const char *path) {
    const char *slash = strrchr(path, '/');
    u64 hash = 0;
    for (const char *at = slash && slash[1] ? slash + 1 : path; *at; at++) hash = mix(hash, *at);
    return hash | 1u << 31; /* It differs from 0 and from the key of any descriptor. */
}

/* Return the object of the thread's call, or NULL if the run has not changed it. */
static Object *find_object(const Thread *t) {
    static Map by_key;
    char path[PATH_BYTES];
    if (!uses[t->call.number] || !read_target(t, path)) return NULL;
    bool is_channel = !strncmp(path, "socket:[", 8) || !strncmp(path, "pipe:[", 6);
    uint32_t key = is_channel ? t->call.args[0] + 1 : key_of_name(path);
    Object *object = map_get(&by_key, 0, key);
    if (!object && object_count < OBJECTS_MAX && (is_channel || changes_object(&t->call))) {
        object = objects[object_count++] = allocate(sizeof *object);
        *object = (Object){.key = key, .process = t->process->pid, .thread = t->tid};
        map_put(&by_key, 0, key, object);
    }
    if (!object) return NULL;
    bool is_same_object = !is_channel || object->process == t->process->pid;
    object->is_shared |= is_same_object && object->thread != t->tid;
    object->process = t->process->pid;
    object->thread = t->tid;
    return object;
}

/* Called when a thread has arrived at a call, and when that has returned. Return whether the thread is held. */
bool hold_at_call(Thread *t, bool has_returned) {
    long number = t->call.number;
    if (!is_command()) return false;
    note_caller(t);
    if (!has_returned) follow_subtests(t);
    if (number < 0 || number >= CALLS || !counts_visits_of(t)) return false;
    if (may_await_another(t)) note_concurrency();
    if (!has_returned) t->call.object = find_object(t);
    Object *object = t->call.object;
    Place place = {.where = has_returned ? AFTER_CALL : BEFORE_CALL};
    snprintf(place.name, sizeof place.name, "%s", call_name(number));
    u64 visit = ++visits[place.where][number], object_visit = object ? ++object->visits[place.where][number] : 0;
    if (hold_at(t, &place, visit, false)) return true;
    if (!object) return false;
    place.offset = object->key;
    return hold_at(t, &place, object_visit, true);
}

void report_call_visits(void) {
    for (long number = 0; number < CALLS; number++) {
        if (!visits[BEFORE_CALL][number]) continue;
        report("call_visits %s %lu", call_name(number), visits[BEFORE_CALL][number]);
        for (size_t i = 0; i < object_count; i++) {
            const Object *object = objects[i];
            uint32_t count = object->visits[BEFORE_CALL][number];
            if (count) report("object_visits %s %u %u %d", call_name(number), object->key, count, object->is_shared);
        }
    }
}
