/* TCP connections. Each program's socket is connected to the engine, which relays the bytes between the two.
 *
 * As with a proxy, a connection over a link that is cut opens at once, and its data waits until the link is restored.
 */
#include "network/network.h"
#include "calls/calls.h"
#include "holds/holds.h"
#include "inspection/inspection.h"

#include <sys/epoll.h>

#define WINDOW_BYTES (4l << 20) /* The engine stops reading from a sender that is this far ahead. */
#define SEGMENT_BYTES (1 << 16)
#define FULL_RETRY_NS MILLISECOND
#define PAUSES_MAX 8 /* The rest of a backlog arrives at once. */

typedef enum { DATA, FINISH, RESET } Kind;

typedef struct Segment {
    struct Segment *next;
    Kind kind;
    u64 due, message;
    size_t size, delivered;
    u64 sent_at;
    u64 pause;                  /* How long it waits at the head of the queue, once a cut link is restored. */
    bool was_held, was_stalled; /* By a cut link; by a receiver that does not read. */
    char data[];
} Segment;

/* One side of a connection, with the segments that it has sent and that are still under way. */
typedef struct End {
    struct End *other;
    struct Connection *connection;
    Socket *socket;
    Link *link;      /* The one on which it sends. */
    int fd;          /* -1 once this side has been closed or reset. */
    uint32_t events; /* What the engine polls `fd` for. */
    bool sent_last, sent_reset;
    TcpTimers timers;
    u64 progressed_at; /* When the receiver last took some of its bytes. */
    size_t queued;
    Segment *first, *last;
} End;

typedef struct Connection {
    struct Connection *next;
    u64 quiet_until; /* While it is cut, nothing happens to it before this time. Any change resets that to 0. */
    End ends[2];
} Connection;

u64 next_segment = NEVER;
static Connection *connections;
static int senders = -1; /* An epoll instance with the ends that the engine reads from. */
static size_t connection_count;
static bool window_has_opened;

static bool can_send(const End *end) {
    if (end->sent_last) return false;
    if (end->queued < SEGMENT_BYTES) return true;
    return (long)end->queued < MIN(WINDOW_BYTES, 2l * option_of(end->socket, SOL_SOCKET, SO_SNDBUF));
}

/* After the end of its stream, a socket is always readable. An edge then shows that it may have been closed. */
static void update_reading(End *end) {
    if (end->fd < 0) return;
    struct epoll_event event = {can_send(end) ? EPOLLIN : EPOLLET, {.ptr = end}};
    if (event.events == end->events) return;
    MUST(!epoll_ctl(senders, end->events ? EPOLL_CTL_MOD : EPOLL_CTL_ADD, end->fd, &event));
    window_has_opened |= end->events == EPOLLET;
    end->events = event.events;
}

static void enqueue(End *end, Kind kind, const char *data, size_t size) {
    Segment *segment = allocate(sizeof *segment + size);
    *segment = (Segment){.kind = kind, .due = arrival_time(end->link, size), .size = size};
    memcpy(segment->data, data, size);
    static const char *const kinds[] = {[DATA] = "data", [FINISH] = "close", [RESET] = "reset"};
    segment->message = log_segment(kinds[kind], end->socket, end->other->socket, data, size);
    if (kind == DATA) cue_message(end->socket->node, end->other->socket->node, size);
    if (end->first) end->last->next = segment;
    else end->first = segment;
    end->last = segment;
    end->connection->quiet_until = 0;
    end->queued += size;
    end->sent_last |= kind != DATA;
    end->sent_reset |= kind == RESET;
    segment->sent_at = NOW;
    end->timers.unacknowledged_since = MIN(end->timers.unacknowledged_since, NOW);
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

int tcp_state(const Socket *socket) {
    if (socket->listening) return TCP_LISTEN;
    if (!socket->connected || socket->was_reset) return TCP_CLOSE;
    if (socket->got_finish) return socket->shut_write ? TCP_CLOSE : TCP_CLOSE_WAIT;
    if (!socket->shut_write) return TCP_ESTABLISHED;
    return socket->end && socket->end->first ? TCP_FIN_WAIT1 : TCP_FIN_WAIT2;
}

size_t unacknowledged_bytes(const Socket *socket) {
    const End *end = socket->end;
    return end && end->first ? end->queued - end->first->delivered : 0;
}

void describe_connection(const Socket *socket, struct tcp_info *info) {
    info->tcpi_state = tcp_state(socket);
    if (!socket->end) return;
    const TcpTimers *timers = &socket->end->timers;
    info->tcpi_snd_mss = info->tcpi_rcv_mss = option_of(socket, SOL_TCP, TCP_MAXSEG);
    info->tcpi_probes = timers->probes;
    info->tcpi_last_ack_recv = (NOW - timers->heard_at) / MILLISECOND;
    for (const Segment *segment = socket->end->first; segment; segment = segment->next) info->tcpi_unacked++;
}

/* Return whether the program has closed its socket, or both directions have been shut down. */
static bool has_hung_up(const End *end) {
    return poll(&(struct pollfd){end->fd, 0, 0}, 1, 0) > 0;
}

/* Return whether the socket has been closed, and the peer has yet to acknowledge that. */
bool is_closing(const Socket *socket) {
    const End *end = socket->end;
    return end && has_hung_up(end) && end->timers.unacknowledged_since != NEVER;
}

/* Look at a connection again, because its state or one of its timeouts has changed. */
void review_connection(End *end) {
    end->connection->quiet_until = 0;
    next_segment = NOW;
}

void review_all_connections(void) {
    for (Connection *each = connections; each; each = each->next) each->quiet_until = 0;
    next_segment = NOW;
}

/* The data that is left is read first, or the kernel would give the Unix socket an error of its own. */
static void close_end(End *end) {
    static char discarded[SEGMENT_BYTES];
    if (end->fd < 0) return;
    while (read(end->fd, discarded, sizeof discarded) > 0) continue;
    close(end->fd);
    end->fd = -1;
    end->sent_last = true;
    note_traffic(end->socket->node);
    review_connection(end);
}

/* End one side with an error. Only what is already on its way still arrives. */
static void break_end(End *end, int error) {
    int state = tcp_state(end->socket);
    if (end->fd < 0) return;
    if (state == TCP_CLOSE_WAIT && error == ECONNRESET) error = EPIPE;
    if (state != TCP_CLOSE) end->socket->error = error;
    end->socket->was_reset = true;
    close_end(end);
    if (!end->first) return;
    if (end->first->was_stalled || end->link->settings[LINK_HELD])
        while (end->first) dequeue(end);
}

static void send_reset(End *end) {
    break_end(end, ECONNRESET);
    if (!end->sent_reset) enqueue(end, RESET, "", 0);
}

static void reset(Connection *connection, Link *link) {
    link->counters[CONNECTIONS_RESET]++;
    connection->quiet_until = 0;
    for (int side = 0; side < 2; side++) {
        End *end = &connection->ends[side];
        break_end(end, ECONNRESET);
        while (end->first) dequeue(end);
    }
}

void reset_connections(int from, int to) {
    for (Connection *each = connections; each; each = each->next) {
        int a = link_end(each->ends[0].socket), b = link_end(each->ends[1].socket);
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

long open_connection(Socket *client, int fd, Address dialed) {
    Address target = forwarded(dialed);
    Address source = source_address(client, target);
    if (!source.port) source = with_fresh_port(client, source);
    Socket *listener = find_receiver(client, source, target);
    int far = listener ? connect_to_listener(listener) : -1;
    if (far < 0) return -ECONNREFUSED;
    client->own = source;
    Socket *server = new_socket(listener->family, SOCK_STREAM, listener->node), *last = listener;
    inherit_options(server, listener);
    server->own = target;
    client->peer = dialed;
    client->is_forwarded = !is_same_address(dialed, target);
    server->peer = client->own;
    server->connected = client->connected = true;
    while (last->next_pending) last = last->next_pending;
    last->next_pending = server;
    log_connection(client, server);

    if (senders < 0) senders = epoll_create1(0);
    Connection *connection = allocate(sizeof *connection);
    End *ends = connection->ends;
    ends[0] = (End){.other = &ends[1], .socket = client, .fd = connect_to_engine(fd)};
    ends[1] = (End){.other = &ends[0], .socket = server, .fd = far};
    connection->next = connections;
    connections = connection;
    connection_count++;
    for (int side = 0; side < 2; side++) {
        ends[side].socket->end = &ends[side];
        ends[side].connection = connection;
        ends[side].link = link_between(link_end(ends[side].socket), link_end(ends[side].other->socket));
        ends[side].timers = (TcpTimers){.unacknowledged_since = NEVER, .heard_at = NOW};
        update_reading(&ends[side]);
    }
    next_segment = NOW;
    for (int side = 0; side < 2; side++) {
        if (!ends[side].link->settings[LINK_RESETS]) continue;
        reset(connection, ends[side].link);
        break;
    }
    io_happened = true;
    return 0;
}

static bool is_closed_by_program(const End *end) {
    const Socket *socket = end->socket;
    bool is_shut_down = socket->shut_write && (socket->shut_read || socket->got_finish);
    return !is_shut_down && has_hung_up(end);
}

/* A close sends a reset if SO_LINGER is 0, or if data is unread. The kernel reports the latter as an error. */
static bool was_aborted(const End *end) {
    const Socket *socket = end->socket;
    int error = 0;
    getsockopt(end->fd, SOL_SOCKET, SO_ERROR, &error, &(socklen_t){sizeof error});
    bool aborts = socket->late_size || (socket->linger.l_onoff && !socket->linger.l_linger);
    return error || (aborts && is_closed_by_program(end));
}

static void collect_from(End *end) {
    static char data[SEGMENT_BYTES];
    ssize_t size = 1;
    note_traffic(end->socket->node);
    while (size > 0 && can_send(end)) {
        size = read(end->fd, data, sizeof data);
        if (size > 0) enqueue(end, DATA, data, size);
        if (size < 0 && errno == EAGAIN) return;
    }
    if (size < 0 || was_aborted(end)) send_reset(end);
    else if (!size) enqueue(end, FINISH, data, 0);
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
    if (capacity < 2 * connection_count) {
        capacity = 4 * connection_count;
        events = resize(events, capacity, sizeof *events);
    }
    int count = epoll_wait(senders, events, capacity, 0);
    MUST(count >= 0);
    qsort(events, count, sizeof *events, by_socket);
    for (int i = 0; i < count; i++) collect_from(events[i].data.ptr);
}

long read_late_bytes(Socket *socket, char *data, size_t size, int flags) {
    size = MIN(size, socket->late_size);
    memcpy(data, socket->late_bytes, size);
    if (flags & MSG_PEEK) return size;
    socket->late_size -= size;
    memmove(socket->late_bytes, socket->late_bytes + size, socket->late_size);
    return size;
}

/* Return how many bytes the receiver has taken, or -EPIPE if it takes no more. */
static long hand_over(End *to, const char *data, size_t size) {
    Socket *socket = to->socket;
    if (to->fd < 0) return -EPIPE;
    if (!socket->shut_read || has_hung_up(to)) {
        long taken = or_error(write(to->fd, data, size));
        return taken == -EAGAIN ? 0 : taken;
    }
    if (socket->late_size >= SEGMENT_BYTES) return 0;
    socket->late_bytes = resize(socket->late_bytes, socket->late_size + size, 1);
    memcpy(socket->late_bytes + socket->late_size, data, size);
    socket->late_size += size;
    return size;
}

/* Return whether the segment is done with. */
static bool deliver(Segment *segment, End *to) {
    note_traffic(to->socket->node);
    note_answer(&to->timers);
    if (segment->kind == RESET) {
        break_end(to, ECONNRESET);
        return true;
    }
    if (segment->kind == FINISH) {
        to->socket->got_finish = to->fd >= 0;
        if (to->fd < 0) send_reset(to);
        else shutdown(to->fd, SHUT_WR);
        return true;
    }
    long taken = hand_over(to, segment->data + segment->delivered, segment->size - segment->delivered);
    if (taken < 0) {
        if (to->fd >= 0) collect_from(to);
        send_reset(to);
        return true;
    }
    if (taken) to->other->progressed_at = to->other->link->last_delivered = NOW;
    segment->delivered += taken;
    segment->due = NOW + FULL_RETRY_NS;
    segment->was_stalled = segment->delivered < segment->size;
    return !segment->was_stalled;
}

/* As in TCP's slow start, the pauses between the held segments get shorter. */
static void hold_segments(End *end) {
    Link *link = end->link;
    u64 position = 0, resume = link->settings[LINK_RESUME];
    if (end->last->was_held) return;
    for (Segment *segment = end->first; segment; segment = segment->next) {
        position++;
        if (segment->was_held) continue;
        segment->was_held = true;
        link->counters[BYTES_HELD] += segment->size;
        if (resume && position <= PAUSES_MAX) segment->pause = draw(NETWORK, resume) / position;
    }
}

/* Begin the pause of the segment at the head of a queue, if it has one, and return whether the segment is due. */
static bool is_due(Segment *segment) {
    if (segment->pause) segment->due = MAX(segment->due, NOW + segment->pause);
    segment->pause = 0;
    return segment->due <= NOW;
}

static void deliver_from(End *end) {
    if (end->link->settings[LINK_HELD]) {
        hold_segments(end);
        return;
    }
    while (end->first && is_due(end->first)) {
        if (!deliver(end->first, end->other)) break;
        dequeue(end);
    }
    if (end->first) next_segment = MIN(next_segment, end->first->due);
}

/* An acknowledgement needs both directions of the link. */
static bool is_cut(const End *end) {
    return end->link->settings[LINK_HELD] || end->other->link->settings[LINK_HELD];
}

static bool has_nothing_to_deliver(const End *end) {
    return !end->first || end->link->settings[LINK_HELD];
}

/* End this side if it has timed out. Otherwise lower `next` to its next check. */
static void check_timeouts(End *end, u64 *next) {
    TcpTimers *timers = &end->timers;
    if (end->fd < 0) return;
    set_path_state(end->socket, timers, is_cut(end), end->other->fd < 0 && !end->other->first);
    if (!is_cut(end) && timers->unacknowledged_since != NEVER) {
        note_answer(timers);
        timers->unacknowledged_since = end->first ? MAX(end->first->sent_at, end->progressed_at) : NEVER;
    }
    int error = run_tcp_timers(end->socket, timers, next);
    if (error) break_end(end, error);
}

static void advance(Connection *connection) {
    End *ends = connection->ends;
    connection->quiet_until = NEVER;
    for (int side = 0; side < 2; side++)
        if (ends[side].first) deliver_from(&ends[side]);
    u64 next_check = NEVER;
    for (int side = 0; side < 2; side++) check_timeouts(&ends[side], &next_check);
    next_segment = MIN(next_segment, next_check);
    bool is_quiet = is_cut(ends) && has_nothing_to_deliver(&ends[0]) && has_nothing_to_deliver(&ends[1]);
    connection->quiet_until = is_quiet ? MIN(connection->quiet_until, next_check) : 0;
}

/* A node that keeps dialing over a cut link leaves thousands of connections behind, so quiet ones are passed over. */
void deliver_segments(void) {
    next_segment = NEVER;
    for (Connection **link = &connections; *link;) {
        Connection *connection = *link;
        if (connection->quiet_until > NOW) {
            next_segment = MIN(next_segment, connection->quiet_until);
            link = &connection->next;
            continue;
        }
        advance(connection);
        End *ends = connection->ends;
        if (ends[0].first || ends[1].first || !ends[0].sent_last || !ends[1].sent_last) {
            link = &connection->next;
            continue;
        }
        for (int side = 0; side < 2; side++) {
            close_end(&ends[side]);
            ends[side].socket->end = NULL;
        }
        *link = connection->next;
        connection_count--;
        free(connection);
    }
    if (window_has_opened) collect_segments();
    window_has_opened = false;
}
