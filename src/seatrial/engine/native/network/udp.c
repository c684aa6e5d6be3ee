/* UDP. A Unix socket queues few datagrams, so the engine keeps them. The socket holds empty ones, as wake-ups. */
#include "network/network.h"
#include "holds/holds.h"
#include "inspection/inspection.h"

#define PAYLOAD_MAX 65507
#define PAYLOAD_MAX_IPV6 65527
#define OVERHEAD_BYTES 832 /* What Linux charges to the receive buffer for a small datagram. */
#define BUFFER_BYTES_MAX (8l << 20)

typedef struct Datagram {
    struct Datagram *next;
    Socket *receiver;
    Link *link;
    Packet packet;
    u64 due, message;
    size_t size;
    char data[];
} Datagram;

u64 next_datagram = NEVER;
static Datagram *under_way;

static void append(Datagram **list, Datagram *datagram) {
    while (*list) list = &(*list)->next;
    *list = datagram;
    datagram->next = NULL;
}

/* Return whether the socket is still open. Each arrival sends a wake-up, for the sake of edge-triggered polling. */
static bool wake(Socket *receiver) {
    struct sockaddr_un name = name_of(receiver);
    int fd = socket(AF_UNIX, SOCK_DGRAM | SOCK_NONBLOCK, 0);
    MUST(fd >= 0);
    long result = or_error(sendto(fd, "", 0, 0, (void *)&name, sizeof name));
    close(fd);
    if (!result) receiver->wakeups++;
    io_happened = true;
    return result != -ECONNREFUSED;
}

/* Leave one wake-up in the socket if it has anything to report, and otherwise none. */
void drain_wakeups(Socket *socket, int fd) {
    int needed = socket->received || socket->error;
    for (; socket->wakeups > needed; socket->wakeups--) recv(fd, NULL, 0, MSG_DONTWAIT);
}

static void dispatch(Party from, Party to, Socket *receiver, Packet packet, const void *data, size_t size) {
    Link *link = link_between(from.node, to.node);
    Datagram *datagram = allocate(sizeof *datagram + size);
    *datagram = (Datagram){.receiver = receiver, .link = link, .packet = packet, .size = size};
    datagram->message = log_sent("udp", from, to, data, size);
    datagram->due = arrival_time(link, size);
    memcpy(datagram->data, data, size);
    if (from.node == to.node) { /* Only a network reorders datagrams. */
        datagram->due = MAX(datagram->due, link->last_arrival);
        link->last_arrival = datagram->due;
    }
    append(&under_way, datagram);
    next_datagram = MIN(next_datagram, datagram->due);
}

long send_datagram(Socket *socket, Packet packet, const void *data, size_t size) {
    Address source = packet.source, target = packet.target;
    if (size > (target.is_ipv6 ? PAYLOAD_MAX_IPV6 : PAYLOAD_MAX)) return -EMSGSIZE;
    Socket *receiver = find_receiver(socket, source, target);
    if (!receiver) {
        if (socket->connected && is_same_address(socket->peer, target)) {
            socket->error = ECONNREFUSED;
            wake(socket);
        }
        return size;
    }
    Link *link = link_between(socket->node, receiver->node);
    Party from = {socket->node, source}, to = {receiver->node, target};
    cue_message(from.node, to.node, size);
    bool is_cut = link->settings[LINK_HELD] || link->settings[LINK_RESETS];
    if (is_cut || straggles(link)) {
        link->counters[is_cut ? PACKETS_LOST : PACKETS_DROPPED]++;
        log_fate(log_sent("udp", from, to, data, size), false);
        return size;
    }
    dispatch(from, to, receiver, packet, data, size);
    if (straggles(link)) {
        link->counters[PACKETS_DUPLICATED]++;
        dispatch(from, to, receiver, packet, data, size);
    }
    return size;
}

size_t next_datagram_size(const Socket *socket) {
    return socket->received ? socket->received->size : 0;
}

static void drop_first(Socket *socket) {
    Datagram *datagram = socket->received;
    socket->received = datagram->next;
    socket->received_bytes -= datagram->size + OVERHEAD_BYTES;
    free(datagram);
}

void drop_datagrams(Socket *socket) {
    while (socket->received) drop_first(socket);
}

/* Return the datagram's full size, which can exceed `size`. */
long receive_datagram(Socket *socket, int fd, void *data, size_t size, int flags, Packet *packet) {
    const Datagram *datagram = socket->received;
    if (!datagram) return -EAGAIN;
    size_t length = datagram->size;
    memcpy(data, datagram->data, MIN(size, length));
    *packet = datagram->packet;
    if (!(flags & MSG_PEEK)) drop_first(socket);
    drain_wakeups(socket, fd);
    return length;
}

static void deliver(Datagram *datagram) {
    Socket *receiver = datagram->receiver;
    long capacity = MIN(2l * option_of(receiver, SOL_SOCKET, SO_RCVBUF), BUFFER_BYTES_MAX);
    bool arrives = receiver->received_bytes <= MAX(capacity, 0);
    if (arrives) arrives = wake(receiver);
    log_fate(datagram->message, arrives);
    if (!arrives) {
        free(datagram);
        return;
    }
    datagram->link->last_delivered = NOW;
    receiver->received_bytes += datagram->size + OVERHEAD_BYTES;
    note_arrival(receiver, &datagram->packet);
    append(&receiver->received, datagram);
}

void deliver_datagrams(void) {
    next_datagram = NEVER;
    for (Datagram **place = &under_way; *place;) {
        Datagram *datagram = *place;
        if (datagram->due <= NOW) {
            *place = datagram->next;
            deliver(datagram);
        } else {
            next_datagram = MIN(next_datagram, datagram->due);
            place = &datagram->next;
        }
    }
}
