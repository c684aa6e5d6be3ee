/* The stop at --until_ns. With --inspector, the engine then serves inspector.py on that socket.
 *
 * It sends one packet for each process of a node, and then "end". Each request comes with a descriptor:
 *
 *   copy PATH   Write a file of the sandbox to it.
 *   core PID    Write a core file to it.
 *   gdb PID     Serve gdb on it, and continue the run.
 *   wait NODE   Continue until the node starts a program, and then list the processes again.
 *
 * The first two are answered with "done". The run ends if the socket is closed instead.
 */
#include "inspection/inspection.h"
#include "inspection/debugger.h"
#include "sandbox/sandbox.h"

#include <sys/sendfile.h>

double history_seconds(void) {
    return (double)(int64_t)(NOW - options.trace_origin) / SECOND;
}

/* Return whether the watchdog has interrupted a call that waits for the user. */
bool should_retry(long result) {
    if (stop_requested) finish("interrupted", 0);
    return result < 0 && errno == EINTR;
}

static void send_packet(const char *data, size_t size) {
    ssize_t sent;
    do sent = send(options.inspector, data, size, 0);
    while (should_retry(sent));
}

/* The fields are the node, the ID, the program and its arguments. Each ends with a zero byte. */
static void announce(const Process *process) {
    char link[64], program[PATH_BYTES] = {0}, packet[2 * PATH_BYTES];
    snprintf(link, sizeof link, "/proc/%d/exe", process->pid);
    if (readlink(link, program, sizeof program - 1) < 0) return;
    size_t size = sprintf(packet, "%d%c%d%c%s%c", process->node, 0, process->pid, 0, program, 0);
    FILE *arguments = open_of_process(process->pid, "cmdline");
    size += fread(packet + size, 1, sizeof packet - size, arguments);
    fclose(arguments);
    send_packet(packet, size);
}

/* Return the descriptor of the next request. */
static int receive_request(char *text, size_t capacity) {
    _Alignas(struct cmsghdr) char control[CMSG_SPACE(sizeof(int))];
    struct iovec part = {text, capacity - 1};
    struct msghdr message = {.msg_iov = &part, .msg_iovlen = 1, .msg_control = control};
    message.msg_controllen = sizeof control;
    ssize_t size;
    do size = recvmsg(options.inspector, &message, 0);
    while (should_retry(size));
    if (size <= 0 || !message.msg_controllen) finish("until", 0);
    text[size] = 0;
    int fd;
    memcpy(&fd, CMSG_DATA((struct cmsghdr *)control), sizeof fd);
    return fd;
}

static void copy_out(const char *path, int out) {
    int source = open(path, O_RDONLY | O_NONBLOCK);
    ssize_t size;
    do size = source < 0 ? -1 : sendfile(out, source, NULL, INT32_MAX);
    while (size > 0 || should_retry(size));
    if (size < 0) fail("cannot copy %s for the debugger: %s", path, strerror(errno));
    close(source);
}

static Thread *named_thread(const char *number) {
    Thread *t = find_thread(atoi(number));
    MUST(t);
    return t;
}

static int awaited_node;

/* Called after each exec. */
void note_node_start(const Thread *t) {
    if (!awaited_node || t->process->node != awaited_node || t->process->is_subreaper) return;
    awaited_node = 0;
    options.until = NOW;
}

/* `next` is the thread that is about to run, if any. */
void reach_stop(const Thread *next) {
    if (!options.inspector && is_command()) report_waiting_threads();
    if (!options.inspector) finish("until", 0);
    EACH_THREAD(t) {
        if (t->process->exec_time && t->tid == t->process->pid) announce(t->process);
    }
    send_packet("end", 3);
    for (;;) {
        char request[PATH_BYTES];
        int fd = receive_request(request, sizeof request);
        if (!strncmp(request, "gdb ", 4)) {
            options.until = NEVER;
            const Thread *leader = named_thread(request + 4);
            attach_debugger(next && next->process == leader->process ? next : leader, fd);
            return;
        }
        if (!strncmp(request, "wait ", 5)) {
            options.until = NEVER;
            awaited_node = atoi(request + 5);
            close(fd);
            return;
        }
        if (!strncmp(request, "core ", 5)) write_core(named_thread(request + 5), fd);
        if (!strncmp(request, "copy ", 5)) copy_out(request + 5, fd);
        close(fd);
        send_packet("done", 4);
    }
}
