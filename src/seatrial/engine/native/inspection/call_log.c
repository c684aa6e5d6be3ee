/* calls.log: one line for each system call of a node, with the paths and peers of its descriptors. */
#include "inspection/inspection.h"
#include "calls/calls.h"
#include "files/files.h"
#include "network/network.h"
#include "sandbox/sandbox.h"

#define SHOWN_BYTES 96
#define DESCRIPTION_BYTES 1024

static FILE *log_file;
static Map descriptions;          /* By thread: its current call, or "" if that began before the log did. */
static char written[SHOWN_BYTES]; /* The start of what the current call wrote. */
static size_t written_size;

void open_call_log(void) {
    if (!options.trace) return;
    log_file = fopen(options.trace, "we");
    if (!log_file) fail("cannot write %s: %s", options.trace, strerror(errno));
}

bool close_call_log(void) {
    return !log_file || !fclose(log_file);
}

static bool is_logged(const Thread *t) {
    return log_file && t->process->node && NOW >= options.trace_from;
}

static void print_escaped(FILE *out, const char *text, size_t size) {
    for (size_t i = 0; i < size; i++) {
        unsigned char byte = text[i];
        if (byte == '\n') fputs("\\n", out);
        else if (byte == '\r') fputs("\\r", out);
        else if (byte == 0) fputs("\\0", out);
        else if (byte == '"' || byte == '\\') fprintf(out, "\\%c", byte);
        else if (byte < ' ' || byte > '~') fprintf(out, "\\x%02x", byte);
        else fputc(byte, out);
    }
}

static void print_quoted(FILE *out, const char *text, size_t size) {
    fputc('"', out);
    print_escaped(out, text, size);
    fputc('"', out);
}

/* Return a path as the user finds it in the run directory. */
static const char *shortened(const char *path) {
    size_t size = strlen(WORK_DIRECTORY "/");
    return strncmp(path, WORK_DIRECTORY "/", size) ? path : path + size;
}

static void print_socket(FILE *out, const Socket *socket) {
    fputs(socket->type == SOCK_STREAM ? "tcp " : "udp ", out);
    int peer = peer_node(socket);
    if (peer > 0) fprintf(out, "to node %d ", peer);
    else if (peer == 0) fputs("to client ", out);
    else if (socket->connected) fputs("to ", out);
    print_address(out, socket->connected ? socket->peer : socket->own);
}

static void print_descriptor(FILE *out, const Thread *t, int fd) {
    char path[PATH_BYTES];
    u64 inode;
    if (fd == AT_FDCWD) fputs("AT_FDCWD", out);
    else fprintf(out, "%d", fd);
    if (!descriptor_path(t, fd, path)) return;
    const Socket *socket = sscanf(path, "socket:[%lu]", &inode) == 1 ? find_socket(inode) : NULL;
    if (sscanf(path, "%*[a-z]:[%lu]", &inode) == 1) *strchr(path, ':') = 0; /* The number is the host's. */
    fputc('<', out);
    if (socket) print_socket(out, socket);
    else print_escaped(out, shortened(path), strlen(shortened(path)));
    fputc('>', out);
}

/* Print the data that an argument points to, and return whether there is any. */
static bool print_pointee(FILE *out, const Thread *t, char type, u64 address) {
    char text[PATH_BYTES];
    struct timespec time;
    struct sockaddr_in name;
    if (strchr("ps", type) && peek_string(t, address, text, sizeof text))
        print_quoted(out, shortened(text), strlen(shortened(text)));
    else if (type == 't' && peek(t, address, &time, sizeof time)) fprintf(out, "%ld.%09lds", time.tv_sec, time.tv_nsec);
    else if (type != 'a' || !peek(t, address, &name, sizeof name)) return false;
    else if (name.sin_family != AF_INET) return false;
    else print_address(out, (Address){.ip = ntohl(name.sin_addr.s_addr), .port = ntohs(name.sin_port)});
    return true;
}

static void print_argument(FILE *out, const Thread *t, char type, u64 value) {
    if (type == 'f' || type == 'd') print_descriptor(out, t, value);
    else if (type == 'i') fprintf(out, "%d", (int)value);
    else if (type == 'l') fprintf(out, "%ld", (long)value);
    else if (type == 'x') fprintf(out, "%#x", (unsigned)value);
    else if (type == 'o') fprintf(out, "%#o", (unsigned)value);
    else if (!print_pointee(out, t, type, value)) fprintf(out, "%#lx", value);
}

static char *description_of(const Thread *t) {
    if (!map_get(&descriptions, 0, t->tid)) map_put(&descriptions, 0, t->tid, allocate(DESCRIPTION_BYTES));
    return map_get(&descriptions, 0, t->tid);
}

static void describe(const Thread *t, const Call *call) {
    FILE *out = fmemopen(description_of(t), DESCRIPTION_BYTES - 1, "w");
    MUST(out);
    const char *signature = signature_of(call);
    fprintf(out, "%s(", call_name(call->number));
    for (int i = 0; signature[i]; i++) {
        if (i) fputs(", ", out);
        print_argument(out, t, signature[i], call->args[i]);
    }
    fputc(')', out);
    fclose(out);
}

/* A call is described before it runs, because it may close its descriptor or replace the program. */
void log_call_entry(const Thread *t) {
    if (is_logged(t)) describe(t, &t->call);
}

void log_written(const void *data, size_t size) {
    if (!log_file) return;
    size = MIN(size, SHOWN_BYTES - written_size);
    if (size) memcpy(written + written_size, data, size);
    written_size += size;
}

static void print_data(const Thread *t, const Call *call, long result) {
    bool reads = call->number == SYS_read || call->number == SYS_recvfrom;
    char received[SHOWN_BYTES];
    size_t size = reads ? (size_t)MIN(result, SHOWN_BYTES) : written_size;
    if (!size || (reads && !peek(t, call->args[1], received, size))) return;
    fputc(' ', log_file);
    print_quoted(log_file, reads ? received : written, size);
}

static void print_result(const Thread *t, const Call *call, long result) {
    fputs(" = ", log_file);
    if (result < 0) fprintf(log_file, "%ld (%s)", result, strerror(-result));
    else if (call->number == SYS_accept || call->number == SYS_accept4) print_descriptor(log_file, t, result);
    else fprintf(log_file, "%ld", result);
    if (result > 0) print_data(t, call, result);
}

void log_call(const Thread *t, const Call *call, long result) {
    if (is_logged(t)) {
        char *description = description_of(t);
        if (!*description) describe(t, call);
        fprintf(log_file, "%.6f node %d thread %d %s", history_seconds(), t->process->node, t->tid, description);
        if (result != NO_RESULT) print_result(t, call, result);
        fputc('\n', log_file);
        *description = 0;
    }
    written_size = 0;
}
