/* With --flow, records the bytes that the nodes send, receive and store. flow.py reads the records.
 *
 * This file only reads the state of the run. In particular, it numbers no inode and draws no random number.
 */
#include "inspection/inspection.h"
#include "files/files.h"
#include "network/network.h"
#include "sandbox/sandbox.h"

#define FLOW_BYTES_MAX (256l << 20)
#define MAPPINGS_EVERY_NS (100 * MILLISECOND)
#define MAPPED_PAGES_MAX 16

typedef enum { SEND, RECEIVE, WRITE, SYNC, TRUNCATE, DELETE, RENAME, UNDO_RENAME, MAP, START, COMPOSE, OVERFLOW } Kind;

/* The fields are those of `Event` in explain/life/events.py. A name, a stack and the data follow. */
typedef struct {
    int64_t kind, time, node, pid, channel, peer, position, synced_up_to, name_size, stack_size, data_size;
} Header;

static FILE *out;
static long bytes;

void open_flow(void) {
    if (!options.flow) return;
    out = fopen(options.flow, "we");
    if (!out) fail("cannot write %s: %s", options.flow, strerror(errno));
}

bool close_flow(void) {
    return !out || !fclose(out);
}

static bool is_recording(void) {
    return out && NOW >= options.flow_from && bytes <= FLOW_BYTES_MAX;
}

/* `t` is the thread that has caused the event, if any. */
static void emit(const Thread *t, Header header, const char *name, const void *data) {
    header.time = NOW;
    if (t && t->process->node) header.pid = t->process->pid;
    bool has_stack = header.pid && (u64)header.pid == options.flow_process && t->process->code;
    char *stack = has_stack ? stack_of(t) : NULL;
    header.name_size = strlen(name);
    header.stack_size = stack ? strlen(stack) : 0;
    fwrite(&header, sizeof header, 1, out);
    fprintf(out, "%s%s", name, stack ?: "");
    if (data) fwrite(data, 1, header.data_size, out);
    free(stack);
    bytes += sizeof header + header.name_size + header.stack_size + header.data_size;
    if (bytes > FLOW_BYTES_MAX) fwrite(&(Header){.kind = OVERFLOW, .time = NOW}, sizeof header, 1, out);
}

/* Fill in the node and the number of a regular file, and return whether it is on a node's disk. */
static bool identify(const char *path, const struct stat *status, Header *header) {
    header->channel = known_inode_number(status);
    if (!S_ISREG(status->st_mode) || !header->channel) return false;
    for (header->node = 1; header->node < NODES; header->node++)
        if (disk_has_path(header->node, path)) return true;
    return false;
}

/* Record an event of the file behind the engine's descriptor, with the range of it that the header gives. */
static void emit_for_descriptor(const Thread *t, Header header, int fd) {
    char link[64], path[PATH_BYTES] = "";
    struct stat status;
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (fstat(fd, &status) || !status.st_nlink || readlink(link, path, sizeof path - 1) < 0) return;
    if (!identify(path, &status, &header)) return;
    header.data_size = MIN(header.data_size, FLOW_BYTES_MAX);
    char *data = allocate(header.data_size + 1);
    int readable = open(link, O_RDONLY);
    header.data_size = pread(readable, data, header.data_size, header.position);
    MUST(header.data_size >= 0);
    close(readable);
    emit(t, header, path, data);
    free(data);
}

/* Writes to a shared mapping cannot be seen. Record from time to time which files have one, and how they begin. */
static void sample_mappings(const Thread *t) {
    static u64 due[NODES];
    if (NOW < due[t->process->node]) return;
    due[t->process->node] = NOW + MAPPINGS_EVERY_NS;
    FILE *maps = open_of_process(t->tid, "maps");
    for (Mapping each; next_mapping(maps, &each);) {
        if (each.access[1] != 'w' || each.access[3] != 's' || !disk_has_path(t->process->node, each.name)) continue;
        int fd = open(each.name, O_PATH);
        emit_for_descriptor(t, (Header){.kind = MAP, .data_size = MAPPED_PAGES_MAX * PAGE_SIZE}, fd);
        close(fd);
    }
    fclose(maps);
}

/* `address` is that of the data in the thread's memory, or 0. */
void flow_transfer(const Thread *t, const Socket *socket, bool writing, u64 address, struct iovec data) {
    if (!is_recording() || !socket || !t->process->node || !data.iov_len) return;
    Header header = {.kind = writing ? SEND : RECEIVE, .node = t->process->node, .channel = socket->id};
    header.peer = peer_node(socket);
    header.position = address;
    header.data_size = data.iov_len;
    emit(t, header, "", data.iov_base);
    sample_mappings(t);
}

void flow_write(const Thread *t, int fd, u64 offset, u64 size, bool is_durable) {
    Header header = {.kind = WRITE, .position = offset, .synced_up_to = is_durable ? NOW : 0, .data_size = size};
    if (is_recording()) emit_for_descriptor(t, header, fd);
}

void flow_truncation(const Thread *t, int fd, u64 size) {
    if (is_recording()) emit_for_descriptor(t, (Header){.kind = TRUNCATE, .position = size}, fd);
}

/* Without an `inode`, all files of the node are synced. */
void flow_sync(int node, const Inode *inode, u64 began) {
    Header header = {.kind = SYNC, .node = node, .channel = inode ? inode->number : 0, .synced_up_to = began};
    if (is_recording() && node) emit(NULL, header, "", NULL);
}

/* Return the status of a path, for `flow_unlink`. */
struct stat flow_status(const char *path) {
    struct stat status;
    return is_recording() && !lstat(path, &status) ? status : (struct stat){0};
}

/* Called after a change to the name of the file that had the status `before`. */
void flow_unlink(const Thread *t, const char *path, const struct stat *before) {
    Header header = {.kind = DELETE};
    if (before->st_nlink != 1 || flow_status(path).st_ino == before->st_ino) return;
    if (identify(path, before, &header)) emit(t, header, path, NULL);
}

/* Called when a thread has given a file this path, or without one, when a power failure is about to undo that. */
void flow_rename(const Thread *t, const char *path) {
    Header header = {.kind = t ? RENAME : UNDO_RENAME};
    struct stat status = flow_status(path);
    if (is_recording() && identify(path, &status, &header)) emit(t, header, path, NULL);
}

/* Called after each exec. A node starts with its subreaper. */
void flow_exec(const Thread *t) {
    if (is_recording() && t->process->is_subreaper)
        emit(NULL, (Header){.kind = START, .node = t->process->node}, "", NULL);
}

static bool is_watched(const Thread *t) {
    return options.flow_buffer && (u64)t->process->pid == options.flow_process;
}

/* Called before each turn of a thread. On a host without debug registers, the writes to the buffer are not seen. */
void watch_flow_buffer(const Thread *t) {
    static Map armed;
    if (!is_watched(t) || !is_recording() || map_get(&armed, 0, t->tid)) return;
    map_put(&armed, 0, t->tid, &armed);
    load_watchpoints(t->tid, &(Watchpoint){.address = options.flow_buffer, .size = 1}, 1);
}

/* Return whether a write to the watched buffer has caused this stop. */
bool is_flows_stop(Thread *t, int stop) {
    if (stop != SIGTRAP || !is_watched(t)) return false;
    Watchpoint buffer = {.address = options.flow_buffer, .size = 1};
    if (!find_triggered(t->tid, &buffer, 1)) return false;
    Thread there = *t;
    get_registers(t->tid, &there.regs);
    PC(there.regs) -= WATCHPOINT_ADVANCE;
    if (is_recording()) emit(&there, (Header){.kind = COMPOSE, .node = t->process->node}, "", NULL);
    pass_watchpoint(t, &buffer);
    return true;
}
