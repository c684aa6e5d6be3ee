/* The control messages of UDP sockets: the addresses of a packet, its traffic class with ECN, its hops and its time. */
#include "network/network.h"
#include "calls/calls.h"

#include <netinet/udp.h>

#define LOOPBACK_INTERFACE 1
#define DEFAULT_HOPS 64
#define CONTROL_BYTES_MAX 20480

static size_t data_size(const struct cmsghdr *message) {
    return message->cmsg_len - CMSG_LEN(0);
}

/* A value of -1 keeps the socket's setting. */
static long read_number(const struct cmsghdr *message, int least, uint8_t *field) {
    int value;
    if (data_size(message) != sizeof value) return -EINVAL;
    memcpy(&value, CMSG_DATA(message), sizeof value);
    if (value < least || value > UINT8_MAX) return -EINVAL;
    if (value >= 0) *field = value;
    return 0;
}

/* In IPv4, the wildcard overrides even the address to which the socket is bound. */
static void set_ipv4_source(const Socket *socket, Packet *packet, uint32_t ip, int interface) {
    packet->source.ip = ip ?: default_source(socket, packet->target).ip;
    packet->interface = interface ?: packet->interface;
}

static long read_ipv4_source(const Socket *socket, const struct cmsghdr *message, Packet *packet) {
    struct in_pktinfo info;
    if (data_size(message) != sizeof info) return -EINVAL;
    memcpy(&info, CMSG_DATA(message), sizeof info);
    set_ipv4_source(socket, packet, ntohl(info.ipi_spec_dst.s_addr), info.ipi_ifindex);
    return 0;
}

static long read_ipv6_source(const Socket *socket, const struct cmsghdr *message, Packet *packet) {
    struct in6_pktinfo info;
    if (data_size(message) < sizeof info) return -EINVAL;
    memcpy(&info, CMSG_DATA(message), sizeof info);
    const struct in6_addr *ip = &info.ipi6_addr;
    if (packet->target.is_ipv6) { /* The only source is ::1. */
        if (info.ipi6_ifindex > LOOPBACK_INTERFACE) return -ENODEV;
        return IN6_IS_ADDR_UNSPECIFIED(ip) || IN6_IS_ADDR_LOOPBACK(ip) ? 0 : -EINVAL;
    }
    if (!IN6_IS_ADDR_V4MAPPED(ip)) return -EINVAL;
    set_ipv4_source(socket, packet, ntohl(ip->s6_addr32[3]), info.ipi6_ifindex);
    return 0;
}

static long read_message(const Thread *t, const Socket *socket, const struct cmsghdr *message, Packet *packet) {
    int level = message->cmsg_level, type = message->cmsg_type;
    bool is_ipv6_source = level == SOL_IPV6 && type == IPV6_PKTINFO;
    if (is_ipv6_source && socket->family == AF_INET6) return read_ipv6_source(socket, message, packet);
    if (level == SOL_IPV6 && packet->target.is_ipv6) {
        if (type == IPV6_TCLASS) return read_number(message, -1, &packet->traffic_class);
        if (type == IPV6_HOPLIMIT) return read_number(message, -1, &packet->hops);
    } else if (level == SOL_IP && !packet->target.is_ipv6) {
        if (type == IP_PKTINFO) return read_ipv4_source(socket, message, packet);
        if (type == IP_TTL) return read_number(message, 1, &packet->hops);
        if (type == IP_TOS && data_size(message) == 1) {
            packet->traffic_class = *CMSG_DATA(message);
            return 0;
        }
        if (type == IP_TOS) return read_number(message, 0, &packet->traffic_class);
    } else if (level != SOL_SOCKET && level != SOL_UDP) {
        return 0; /* Linux ignores the messages of other protocols. */
    }
    char label[64];
    snprintf(label, sizeof label, "control message %d of level %d", type, level);
    return refuse(t, label, 0);
}

static long read_messages(const Thread *t, const Socket *socket, ControlBuffer control, Packet *packet) {
    static _Alignas(struct cmsghdr) char bytes[CONTROL_BYTES_MAX];
    if (control.size > sizeof bytes) return -ENOBUFS;
    if (control.size && !peek(t, control.address, bytes, control.size)) return -EFAULT;
    for (size_t at = 0; at + sizeof(struct cmsghdr) <= control.size;) {
        const struct cmsghdr *message = (void *)(bytes + at);
        if (message->cmsg_len < sizeof *message || message->cmsg_len > control.size - at) return -EINVAL;
        TRY(read_message(t, socket, message, packet));
        at += CMSG_ALIGN(message->cmsg_len);
    }
    return 0;
}

/* Describe the packet that a socket sends to a target, from its options and the call's control messages. */
long prepare_packet(const Thread *t, const Socket *socket, Address target, ControlBuffer control, Packet *packet) {
    int level = target.is_ipv6 ? SOL_IPV6 : SOL_IP;
    int traffic_class = option_of(socket, level, target.is_ipv6 ? IPV6_TCLASS : IP_TOS);
    int hops = option_of(socket, level, target.is_ipv6 ? IPV6_UNICAST_HOPS : IP_TTL);
    *packet = (Packet){.source = source_address(socket, target),
                       .target = target,
                       .interface = LOOPBACK_INTERFACE,
                       .traffic_class = target.is_ipv6 ? MAX(traffic_class, 0) : traffic_class,
                       .hops = hops < 0 ? DEFAULT_HOPS : hops};
    TRY(read_messages(t, socket, control, packet));
    if (!is_local(packet->source)) return -ENETUNREACH;
    return packet->interface == LOOPBACK_INTERFACE ? 0 : -ENODEV;
}

/* Linux notes the interface of an IPv4 packet only if the socket has asked for it by then. */
void note_arrival(const Socket *socket, Packet *packet) {
    bool is_wanted = option_of(socket, SOL_IP, IP_PKTINFO) || option_of(socket, SOL_IPV6, IPV6_RECVPKTINFO);
    if (!is_wanted && !packet->target.is_ipv6) packet->interface = 0;
    packet->arrived = time_of(socket->node, CLOCK_REALTIME);
}

/* Append as much of a message as fits. */
static void give_message(const Thread *t, ControlBuffer *control, int level, int type, const void *data, size_t size) {
    size_t room = control->address ? control->size - control->used : 0;
    control->is_truncated |= room < CMSG_LEN(size);
    if (room < CMSG_LEN(0)) return;
    struct cmsghdr header = {.cmsg_len = MIN(room, CMSG_LEN(size)), .cmsg_level = level, .cmsg_type = type};
    u64 at = control->address + control->used;
    if (give(t, at, &header, sizeof header) || give(t, at + sizeof header, data, data_size(&header))) return;
    control->used += MIN(room, CMSG_SPACE(size));
}

static void give_timestamp(const Thread *t, const Socket *socket, u64 time, ControlBuffer *control) {
    if (!socket->timestamps) return;
    u64 unit = socket->timestamps == SO_TIMESTAMP ? MICROSECOND : 1;
    u64 parts[] = {time / SECOND, time % SECOND / unit};
    give_message(t, control, SOL_SOCKET, socket->timestamps, parts, sizeof parts);
}

/* Write the control messages that the socket's options ask for, in the order of Linux. */
void give_packet_info(const Thread *t, const Socket *socket, const Packet *packet, ControlBuffer *control) {
    int hops = packet->hops, traffic_class = packet->traffic_class;
    give_timestamp(t, socket, packet->arrived, control);
    if (option_of(socket, SOL_IPV6, IPV6_RECVPKTINFO)) {
        struct in6_pktinfo info = {to_ipv6(packet->target), packet->interface};
        give_message(t, control, SOL_IPV6, IPV6_PKTINFO, &info, sizeof info);
    }
    if (packet->target.is_ipv6) {
        if (option_of(socket, SOL_IPV6, IPV6_RECVHOPLIMIT))
            give_message(t, control, SOL_IPV6, IPV6_HOPLIMIT, &hops, sizeof hops);
        if (option_of(socket, SOL_IPV6, IPV6_RECVTCLASS))
            give_message(t, control, SOL_IPV6, IPV6_TCLASS, &traffic_class, sizeof traffic_class);
        return;
    }
    if (option_of(socket, SOL_IP, IP_PKTINFO)) {
        uint32_t ip = htonl(packet->target.ip);
        struct in_pktinfo info = {packet->interface, {packet->interface ? ip : 0}, {ip}};
        give_message(t, control, SOL_IP, IP_PKTINFO, &info, sizeof info);
    }
    if (option_of(socket, SOL_IP, IP_RECVTTL)) give_message(t, control, SOL_IP, IP_TTL, &hops, sizeof hops);
    if (option_of(socket, SOL_IP, IP_RECVTOS)) give_message(t, control, SOL_IP, IP_TOS, &packet->traffic_class, 1);
}
