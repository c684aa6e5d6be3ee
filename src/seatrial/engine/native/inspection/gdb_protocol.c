/* gdb's remote serial protocol, in all-stop mode. See the appendix of that name in gdb's manual. */
#include "inspection/inspection.h"
#include "holds/holds.h"
#include "inspection/debugger.h"

#include <stdarg.h>

#define PACKET_BYTES 16384
#define DATA_BYTES (PACKET_BYTES / 2 - 8)
#define INTERRUPT 3
#define REFUSED "E01"

static int connection = -1;
static bool acknowledges = true;
static const Thread *stopped, *selected;

static bool starts_with(const char *text, const char *prefix) {
    return !strncmp(text, prefix, strlen(prefix));
}

/* The run ends if gdb has gone without detaching. */
static char receive_byte(void) {
    char byte;
    ssize_t size;
    do size = read(connection, &byte, 1);
    while (should_retry(size));
    if (size != 1) finish("until", 0);
    return byte;
}

static void send_bytes(const char *data, size_t size) {
    while (size) {
        ssize_t sent = write(connection, data, size);
        if (should_retry(sent)) continue;
        if (sent < 0) finish("until", 0);
        data += sent;
        size -= sent;
    }
}

static void receive_packet(char *packet) {
    while (receive_byte() != '$') continue;
    size_t size = 0;
    for (char byte = receive_byte(); byte != '#'; byte = receive_byte()) {
        packet[size] = byte;
        size = MIN(size + 1, PACKET_BYTES);
    }
    packet[size] = 0;
    for (int digit = 0; digit < 2; digit++) receive_byte(); /* A Unix socket needs no checksum. */
    if (acknowledges) send_bytes("+", 1);
}

static void send_packet(const char *data, size_t size) {
    char framed[2 * PACKET_BYTES + 8] = "$", *end = framed + 1;
    for (size_t i = 0; i < size; i++) {
        bool is_special = data[i] && strchr("#$*}", data[i]);
        end = is_special ? mempcpy(end, (char[]){'}', data[i] ^ 0x20}, 2) : mempcpy(end, data + i, 1);
    }
    unsigned char sum = 0;
    for (const char *each = framed + 1; each < end; each++) sum += *each;
    end += sprintf(end, "#%02x", sum);
    send_bytes(framed, end - framed);
}

__attribute__((format(printf, 1, 2))) static void reply(const char *format, ...) {
    char text[256];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(text, sizeof text, format, arguments);
    va_end(arguments);
    send_packet(text, strlen(text));
}

static void reply_unsupported(void) {
    send_packet("", 0);
}

static void reply_hex(const void *data, size_t size) {
    char text[PACKET_BYTES] = "";
    for (size_t i = 0; i < size; i++) sprintf(text + 2 * i, "%02x", ((const unsigned char *)data)[i]);
    send_packet(text, 2 * size);
}

static void reply_registers(void) {
    Regs regs;
    Vectors vectors;
    char data[GDB_REGISTER_BYTES_MAX];
    if (!get_registers(selected->tid, &regs) || !get_vectors(selected->tid, &vectors)) return reply(REFUSED);
    reply_hex(data, pack_for_gdb(&regs, &vectors, data));
}

static void reply_memory(const char *range) {
    char data[DATA_BYTES];
    u64 address, wanted;
    if (sscanf(range, "%lx,%lx", &address, &wanted) != 2) return reply(REFUSED);
    ssize_t size = read_memory(address, data, MIN(wanted, sizeof data));
    if (size <= 0) return reply(REFUSED);
    hide_breakpoints(stopped->process, address, data, size);
    reply_hex(data, size);
}

/* Send the part of an object that a qXfer request asks for. */
static void reply_part(const char *request, const char *object, size_t size) {
    char data[1 + DATA_BYTES];
    u64 offset, length;
    if (sscanf(strrchr(request, ':'), ":%lx,%lx", &offset, &length) != 2) return reply(REFUSED);
    offset = MIN(offset, size);
    length = MIN(MIN(length, DATA_BYTES), size - offset);
    data[0] = offset + length < size ? 'm' : 'l';
    memcpy(data + 1, object + offset, length);
    send_packet(data, 1 + length);
}

static void reply_auxiliary_vector(const char *request) {
    char vector[AUXILIARY_BYTES];
    size_t size = read_auxiliary_vector(stopped->tid, vector);
    reply_part(request, vector, size);
}

static void print_thread(FILE *out, const Thread *t) {
    char name[32] = "";
    read_proc(t->tid, "comm", name, sizeof name);
    fprintf(out, "<thread id=\"%x\" name=\"", t->tid);
    for (const char *each = name; *each >= ' '; each++) fprintf(out, "&#%d;", *each);
    fputs("\"/>", out);
}

static void reply_threads(const char *request) {
    char *document;
    size_t size;
    FILE *out = open_memstream(&document, &size);
    MUST(out);
    fputs("<threads>", out);
    EACH_THREAD(t) {
        if (t->process == stopped->process && !t->dead) print_thread(out, t);
    }
    fputs("</threads>", out);
    MUST(!fclose(out));
    reply_part(request, document, size);
    free(document);
}

static void reply_to_monitor(const char *command) {
    char text[64] = "The only command is `monitor time`.\n";
    if (!strcmp(command, "74696d65" /* time */)) snprintf(text, sizeof text, "%.6f s\n", history_seconds());
    reply_hex(text, strlen(text));
}

static void answer_query(const char *query) {
    static const char features[] =
        "QStartNoAckMode+;qXfer:auxv:read+;qXfer:threads:read+;swbreak+;vContSupported+;exec-events+";
    if (starts_with(query, "qSupported")) reply("PacketSize=%x;%s", PACKET_BYTES, features);
    else if (starts_with(query, "qXfer:auxv:read:")) reply_auxiliary_vector(query);
    else if (starts_with(query, "qXfer:threads:read:")) reply_threads(query);
    else if (starts_with(query, "qRcmd,")) reply_to_monitor(query + strlen("qRcmd,"));
    else if (!strcmp(query, "qAttached")) reply("1");
    else if (!strcmp(query, "qC")) reply("QC%x", stopped->tid);
    else if (!strcmp(query, "vCont?")) reply("vCont;c;C;s;S");
    else if (!strcmp(query, "QStartNoAckMode")) {
        acknowledges = false;
        reply("OK");
    } else reply_unsupported();
}

/* Reads cannot be watched alone, because x86-64 cannot do that. gdb then watches all accesses, and compares the values.
 */
static void change_point(const char *packet) {
    enum { SOFTWARE, HARDWARE, WRITES, READS, ACCESSES };
    u64 type, address, size;
    if (sscanf(packet + 1, "%lu,%lx,%lx", &type, &address, &size) != 3) return reply(REFUSED);
    if (type == READS || type > ACCESSES) return reply_unsupported();
    bool adds = *packet == 'Z', watches = type >= WRITES, done = true;
    if (adds && watches) done = add_watchpoint(address, size, type == ACCESSES);
    else if (adds) done = add_breakpoint(address);
    else if (watches) remove_watchpoint(address, size, type == ACCESSES);
    else remove_breakpoint(address);
    reply(done ? "OK" : REFUSED);
}

static const Thread *thread_of(const char *id) {
    const Thread *t = find_thread(strtol(id, NULL, 16));
    return t && t->process == stopped->process ? t : NULL;
}

static void answer(const char *packet) {
    switch (*packet) {
    case '?': return reply("T05thread:%x;", stopped->tid);
    case 'g': return reply_registers();
    case 'm': return reply_memory(packet + 1);
    case 'T': return reply(thread_of(packet + 1) ? "OK" : REFUSED);
    case 'H':
        if (packet[1] == 'g') selected = thread_of(packet + 2) ?: stopped;
        return reply("OK");
    case 'Z':
    case 'z': return change_point(packet);
    case 'G':
    case 'M':
    case 'P':
    case 'X': return reply(REFUSED);
    case 'k': finish("until", 0);
    default: return answer_query(packet);
    }
}

/* Parse a list such as "s:1f;c". An action without a thread applies to all others. */
static Resumption parse_actions(char *actions) {
    Resumption resumption = {0};
    bool is_single = !strchr(actions, ';');
    while (actions) {
        const char *action = strsep(&actions, ";"), *colon = strchr(action, ':');
        const Thread *t = colon ? thread_of(colon + 1) : NULL;
        if (*action == 's' || *action == 'S') resumption.stepped = (t ?: stopped)->tid;
        if (is_single && t) resumption.only = t->tid;
    }
    return resumption;
}

/* Answer gdb until it lets the run continue. Virtual time stands still meanwhile. */
static Resumption serve(const Thread *t) {
    stopped = selected = t;
    for (;;) {
        char packet[PACKET_BYTES + 1];
        receive_packet(packet);
        if (starts_with(packet, "vCont;")) return parse_actions(packet + strlen("vCont;"));
        if (*packet == 'D') break;
        answer(packet);
    }
    reply("OK");
    return (Resumption){.detached = true};
}

Resumption greet_gdb(const Thread *t, int fd) {
    connection = fd;
    return serve(t);
}

/* gdb has its own numbers for some of the signals that end a process. */
static int gdb_signal(int signal) {
    switch (signal) {
    case SIGBUS: return 10;
    case SIGSYS: return 12;
    case SIGUSR1: return 30;
    case SIGUSR2: return 31;
    default: return signal;
    }
}

Resumption report_stop(const Thread *t, int signal, const char *reason) {
    reply("T%02x%sthread:%x;", gdb_signal(signal), reason, t->tid);
    return serve(t);
}

static char *append_hex(char *end, const char *text) {
    for (; *text; text++) end += sprintf(end, "%02x", (unsigned char)*text);
    return end;
}

Resumption report_exec(const Thread *t, const char *path) {
    char packet[PACKET_BYTES], *end = append_hex(stpcpy(packet, "T05exec:"), path);
    end += sprintf(end, ";thread:%x;", t->tid);
    send_packet(packet, end - packet);
    return serve(t);
}

/* Print a line in gdb, for which the process still runs. */
void report_downtime(int status) {
    char how[64], text[200], packet[2 * sizeof text + 1] = "O";
    if (WIFEXITED(status)) snprintf(how, sizeof how, "with status %d", WEXITSTATUS(status));
    else snprintf(how, sizeof how, "by signal %d (%s)", WTERMSIG(status), strsignal(WTERMSIG(status)));
    snprintf(text, sizeof text, "[The process ended %s at %.6f s. Waiting for a restart.]\n", how, history_seconds());
    send_packet(packet, append_hex(packet + 1, text) - packet);
}

void report_exit(int status) {
    if (WIFEXITED(status)) reply("W%02x", WEXITSTATUS(status));
    else reply("X%02x", gdb_signal(WTERMSIG(status)));
}

bool gdb_interrupts(void) {
    if (poll(&(struct pollfd){connection, POLLIN, 0}, 1, 0) <= 0) return false;
    return receive_byte() == INTERRUPT;
}
