/* UDP. In the receiver's Unix socket, each datagram starts with the address of its sender. */
#include "inspection.h"

#define PAYLOAD_MAX 65507
#define FULL_RETRY_NS MILLISECOND
#define FULL_RETRIES_MAX 100 /* A Unix socket queues few datagrams, so the engine keeps the others for a while. */

typedef struct Datagram {
    struct Datagram *next;
    const Socket *receiver;
    u64 due, retries, message;
    size_t size;
    char data[];
} Datagram;

u64 next_datagram = NEVER;
static Datagram *under_way;

long send_datagram(Socket *socket, int fd, Address target, const void *data, size_t size) {
    if (size > PAYLOAD_MAX) return -EMSGSIZE;
    if (!is_local(target)) return -ENETUNREACH;
    long error = socket->bound ? 0 : bind_socket(socket, fd, (Address){0});
    if (error) return error;
    const Socket *receiver = find_receiver(socket, target);
    if (!receiver) {
        if (socket->connected) socket->error = ECONNREFUSED;
        return size;
    }
    Address source = {socket->own.ip ?: source_ip(socket->node, target), socket->own.port};
    u64 message = log_sent("udp", (Party){socket->node, source}, (Party){receiver->node, target}, data, size);
    Link *link = link_between(socket->node, receiver->node);
    if (link->settings[LINK_HELD] || link->settings[LINK_RESETS]) {
        link->counters[PACKETS_LOST]++;
        log_fate(message, false);
        return size;
    }
    if (receiver->connected && (receiver->peer.ip != source.ip || receiver->peer.port != source.port)) return size;
    Datagram *datagram = allocate(sizeof *datagram + sizeof source + size), **place = &under_way;
    *datagram = (Datagram){.receiver = receiver, .due = arrival_time(link, size), .size = sizeof source + size};
    datagram->message = message;
    memcpy(datagram->data, &source, sizeof source);
    memcpy(datagram->data + sizeof source, data, size);
    while (*place) place = &(*place)->next;
    *place = datagram;
    next_datagram = MIN(next_datagram, datagram->due);
    return size;
}

/* Return the datagram's full size, which can exceed `size`. */
long receive_datagram(int fd, void *data, size_t size, int flags, Address *source) {
    struct iovec parts[] = {{source, sizeof *source}, {data, size}};
    struct msghdr message = {.msg_iov = parts, .msg_iovlen = LENGTH(parts)};
    ssize_t length = recvmsg(fd, &message, (flags & MSG_PEEK) | MSG_DONTWAIT | MSG_TRUNC);
    return length < 0 ? -errno : MAX(length - (long)sizeof *source, 0);
}

/* Return whether the datagram has arrived or is lost. */
static bool deliver(Datagram *datagram) {
    struct sockaddr_un name = name_of(datagram->receiver);
    int fd = socket(AF_UNIX, SOCK_DGRAM | SOCK_NONBLOCK, 0);
    MUST(fd >= 0);
    ssize_t sent = sendto(fd, datagram->data, datagram->size, 0, (void *)&name, sizeof name);
    bool is_full = sent < 0 && errno == EAGAIN;
    if (!is_full) log_fate(datagram->message, sent >= 0);
    close(fd);
    io_happened = true;
    datagram->due = NOW + FULL_RETRY_NS;
    return !is_full || ++datagram->retries > FULL_RETRIES_MAX;
}

void deliver_datagrams(void) {
    next_datagram = NEVER;
    for (Datagram **place = &under_way; *place;) {
        Datagram *datagram = *place;
        if (datagram->due <= NOW && deliver(datagram)) {
            *place = datagram->next;
            free(datagram);
        } else {
            next_datagram = MIN(next_datagram, datagram->due);
            place = &datagram->next;
        }
    }
}
