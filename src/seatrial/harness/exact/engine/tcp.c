/* TCP connections. Each program's socket is connected to the engine, which relays the bytes between the two.
 *
 * As with a proxy, a connection over a link that is cut opens at once, and its data waits until the link is restored.
 */
#include "inspection.h"

#include <sys/epoll.h>

#define WINDOW_BYTES (4 << 20) /* The engine stops reading from a sender that is this far ahead. */
#define SEGMENT_BYTES (1 << 16)
#define FULL_RETRY_NS MILLISECOND

typedef enum { DATA, FINISH, RESET } Kind;

typedef struct Segment {
    struct Segment *next;
    Kind kind;
    u64 due, message;
    size_t size, delivered;
    bool was_held;
    char data[];
} Segment;

/* One side of a connection, with the segments that it has sent and that are still under way. */
typedef struct End {
    struct End *other;
    Socket *socket;
    int fd; /* -1 once this side has been closed or reset. */
    bool reading, sent_last, got_finish;
    size_t queued;
    Segment *first, *last;
} End;

typedef struct Connection {
    struct Connection *next;
    End ends[2];
} Connection;

u64 next_segment = NEVER;
static Connection *connections;
static int senders = -1; /* An epoll instance with the ends that the engine reads from. */
static size_t connection_count;

static Link *link_from(const End *end) {
    return link_between(end->socket->node, end->other->socket->node);
}

static void update_reading(End *end) {
    bool wanted = end->fd >= 0 && !end->sent_last && end->queued < WINDOW_BYTES;
    if (wanted == end->reading) return;
    struct epoll_event event = {EPOLLIN, {.ptr = end}};
    MUST(!epoll_ctl(senders, wanted ? EPOLL_CTL_ADD : EPOLL_CTL_DEL, end->fd, &event));
    end->reading = wanted;
}

static void enqueue(End *end, Kind kind, const char *data, size_t size) {
    Segment *segment = allocate(sizeof *segment + size);
    *segment = (Segment){.kind = kind, .due = arrival_time(link_from(end), size), .size = size};
    memcpy(segment->data, data, size);
    static const char *const kinds[] = {[DATA] = "data", [FINISH] = "close", [RESET] = "reset"};
    segment->message = log_segment(kinds[kind], end->socket, end->other->socket, data, size);
    if (end->first) end->last->next = segment;
    else end->first = segment;
    end->last = segment;
    end->queued += size;
    end->sent_last |= kind != DATA;
    next_segment = MIN(next_segment, segment->due);
    update_reading(end);
}

static void dequeue(End *end) {
    Segment *segment = end->first;
    log_fate(segment->message, segment->delivered == segment->size);
    end->first = segment->next;
    end->queued -= segment->size;
    free(segment);
    update_reading(end);
}

static void close_end(End *end) {
    if (end->fd < 0) return;
    end->sent_last = true;
    update_reading(end);
    close(end->fd);
    end->fd = -1;
    io_happened = true;
}

/* After an orderly end of the stream, Linux reports a reset only as EPIPE on the next write. */
static void reset_end(End *end) {
    if (end->fd >= 0 && !end->got_finish) end->socket->error = ECONNRESET;
    close_end(end);
}

static void reset(Connection *connection, Link *link) {
    link->counters[CONNECTIONS_RESET]++;
    for (int side = 0; side < 2; side++) {
        End *end = &connection->ends[side];
        reset_end(end);
        while (end->first) dequeue(end);
    }
    next_segment = NOW;
}

void reset_connections(int from, int to) {
    for (Connection *each = connections; each; each = each->next) {
        int a = each->ends[0].socket->node, b = each->ends[1].socket->node;
        bool is_open = each->ends[0].fd >= 0 || each->ends[1].fd >= 0;
        if (is_open && ((a == from && b == to) || (a == to && b == from))) reset(each, link_between(from, to));
    }
}

/* Queue a connection at the listener, and return the engine's end of it, or -1. */
static int connect_to_listener(const Socket *listener) {
    struct sockaddr_un name = name_of(listener);
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0);
    MUST(fd >= 0);
    if (!connect(fd, (void *)&name, sizeof name)) return fd;
    close(fd);
    return -1;
}

long open_connection(Socket *client, int fd, Address target) {
    Socket *listener = find_receiver(client, target);
    int far = listener ? connect_to_listener(listener) : -1;
    if (far < 0) return -ECONNREFUSED;
    if (!client->bound) client->own = fresh_address(client, source_ip(client->node, target));
    if (!client->own.ip) client->own.ip = source_ip(client->node, target);
    Socket *server = new_socket(SOCK_STREAM, listener->node), *last = listener;
    server->own = client->peer = target;
    server->peer = client->own;
    server->connected = client->connected = true;
    while (last->next_pending) last = last->next_pending;
    last->next_pending = server;
    log_connection(client, server);

    if (senders < 0) MUST((senders = epoll_create1(0)) >= 0);
    Connection *connection = allocate(sizeof *connection);
    End *ends = connection->ends;
    ends[0] = (End){.other = &ends[1], .socket = client, .fd = connect_to_engine(fd)};
    ends[1] = (End){.other = &ends[0], .socket = server, .fd = far};
    connection->next = connections;
    connections = connection;
    connection_count++;
    for (int side = 0; side < 2; side++) update_reading(&ends[side]);
    for (int side = 0; side < 2; side++) {
        if (!link_from(&ends[side])->settings[LINK_RESETS]) continue;
        reset(connection, link_from(&ends[side]));
        break;
    }
    io_happened = true;
    return 0;
}

/* The kernel reports ECONNRESET if the program closed its socket with unread data. TCP then sends a reset too. */
static void collect_from(End *end) {
    static char data[SEGMENT_BYTES];
    while (end->reading) {
        ssize_t size = read(end->fd, data, sizeof data);
        if (size < 0 && errno == EAGAIN) return;
        if (size > 0) enqueue(end, DATA, data, size);
        else enqueue(end, size < 0 || end->socket->aborts_on_close ? RESET : FINISH, data, 0);
    }
}

static int by_socket(const void *a, const void *b) {
    const End *first = ((const struct epoll_event *)a)->data.ptr, *second = ((const struct epoll_event *)b)->data.ptr;
    return first->socket->id < second->socket->id ? -1 : 1;
}

/* Take everything that the programs have written. */
void collect_segments(void) {
    static struct epoll_event *events;
    static size_t capacity;
    if (!connection_count) return;
    if (capacity < 2 * connection_count) events = resize(events, capacity = 4 * connection_count, sizeof *events);
    int count = epoll_wait(senders, events, capacity, 0);
    MUST(count >= 0);
    qsort(events, count, sizeof *events, by_socket);
    for (int i = 0; i < count; i++) collect_from(events[i].data.ptr);
}

/* Return whether the segment is done with. */
static bool deliver(Segment *segment, End *to) {
    if (to->fd < 0) return true;
    io_happened = true;
    if (segment->kind == RESET) {
        reset_end(to);
    } else if (segment->kind == FINISH) {
        shutdown(to->fd, SHUT_WR);
        to->got_finish = true;
    } else {
        ssize_t size = write(to->fd, segment->data + segment->delivered, segment->size - segment->delivered);
        if (size < 0 && errno != EAGAIN) { /* The receiver has closed its socket. */
            collect_from(to);
            enqueue(to, RESET, "", 0);
            close_end(to);
            return true;
        }
        segment->delivered += MAX(size, 0);
        segment->due = NOW + FULL_RETRY_NS;
    }
    return segment->delivered == segment->size;
}

static void deliver_from(End *end) {
    Link *link = link_from(end);
    if (link->settings[LINK_HELD]) {
        if (end->last->was_held) return;
        for (Segment *segment = end->first; segment; segment = segment->next) {
            if (!segment->was_held) link->counters[BYTES_HELD] += segment->size;
            segment->was_held = true;
        }
        return;
    }
    while (end->first && end->first->due <= NOW && deliver(end->first, end->other)) dequeue(end);
    if (end->first) next_segment = MIN(next_segment, end->first->due);
}

void deliver_segments(void) {
    next_segment = NEVER;
    for (Connection **link = &connections; *link;) {
        Connection *connection = *link;
        End *ends = connection->ends;
        for (int side = 0; side < 2; side++)
            if (ends[side].first) deliver_from(&ends[side]);
        if (ends[0].first || ends[1].first || !ends[0].sent_last || !ends[1].sent_last) {
            link = &connection->next;
            continue;
        }
        for (int side = 0; side < 2; side++) close_end(&ends[side]);
        *link = connection->next;
        connection_count--;
        free(connection);
    }
    if (io_happened) collect_segments(); /* A window may have opened. */
}
