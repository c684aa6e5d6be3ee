/* Options of simulated sockets. Each is implemented, is harmless for a stated reason, or is reported by name. */
#include "network/network.h"
#include "calls/calls.h"

#include <limits.h>
#include <netinet/udp.h>

#define SEGMENT_BYTES 65483
#define CONGESTION_NAME_BYTES 16

typedef enum {
    FLAG,      /* It is stored as 0 or 1. */
    NUMBER,    /* It is stored if it is within the range. */
    IN_KERNEL, /* The Unix socket keeps it. */
    ABSENT,    /* It fails, as in a kernel without the feature. */
    IGNORED,   /* It is stored, but lacks the effect that it has on Linux, so it is reported. */
} Treatment;

typedef struct {
    int level, name;
    const char *label;
    Treatment treatment;
    int initial, least, most;
} Rule;

typedef struct Option {
    struct Option *next;
    int level, name, value;
} Option;

#define RULE(level, name, ...) {level, name, #name, .treatment = __VA_ARGS__}

static const Rule rules[] = {
    /* Implemented */
    RULE(SOL_SOCKET, SO_REUSEADDR, FLAG),
    RULE(SOL_SOCKET, SO_REUSEPORT, FLAG),
    RULE(SOL_SOCKET, SO_KEEPALIVE, FLAG),
    RULE(SOL_SOCKET, SO_LINGER, IN_KERNEL),
    RULE(SOL_SOCKET, SO_RCVTIMEO, IN_KERNEL),
    RULE(SOL_SOCKET, SO_SNDTIMEO, IN_KERNEL),
    RULE(SOL_SOCKET, SO_RCVBUF, IN_KERNEL, 106496),
    RULE(SOL_SOCKET, SO_SNDBUF, IN_KERNEL, INT_MAX),
    RULE(SOL_SOCKET, SO_RCVBUFFORCE, IN_KERNEL),
    RULE(SOL_SOCKET, SO_SNDBUFFORCE, IN_KERNEL),
    RULE(SOL_SOCKET, SO_SNDLOWAT, IN_KERNEL),
    RULE(SOL_SOCKET, SO_INCOMING_NAPI_ID, IN_KERNEL),
    RULE(SOL_SOCKET, SO_TYPE, IN_KERNEL),
    RULE(SOL_TCP, TCP_KEEPIDLE, NUMBER, 7200, 1, 32767),
    RULE(SOL_TCP, TCP_KEEPINTVL, NUMBER, 75, 1, 32767),
    RULE(SOL_TCP, TCP_KEEPCNT, NUMBER, 9, 1, 127),
    RULE(SOL_TCP, TCP_USER_TIMEOUT, NUMBER, 0, 0, INT_MAX),
    RULE(SOL_IPV6, IPV6_V6ONLY, FLAG),

    /* Implemented for UDP, in packet_info.c */
    RULE(SOL_IP, IP_TOS, NUMBER, 0, INT_MIN, INT_MAX),
    RULE(SOL_IP, IP_TTL, NUMBER, 64, -1, 255),
    RULE(SOL_IP, IP_PKTINFO, FLAG),
    RULE(SOL_IP, IP_RECVTOS, FLAG),
    RULE(SOL_IP, IP_RECVTTL, FLAG),
    RULE(SOL_IPV6, IPV6_TCLASS, NUMBER, 0, -1, 255),
    RULE(SOL_IPV6, IPV6_UNICAST_HOPS, NUMBER, 64, -1, 255),
    RULE(SOL_IPV6, IPV6_RECVPKTINFO, FLAG),
    RULE(SOL_IPV6, IPV6_RECVTCLASS, FLAG),
    RULE(SOL_IPV6, IPV6_RECVHOPLIMIT, FLAG),
    RULE(SOL_SOCKET, SO_TIMESTAMP, FLAG),
    RULE(SOL_SOCKET, SO_TIMESTAMPNS, FLAG),

    /* Harmless: they change only when bytes are sent, or in which segments, and a program cannot rely on either. */
    RULE(SOL_TCP, TCP_NODELAY, FLAG),
    RULE(SOL_TCP, TCP_CORK, FLAG),
    RULE(SOL_TCP, TCP_QUICKACK, FLAG, 1),
    RULE(SOL_TCP, TCP_MAXSEG, NUMBER, SEGMENT_BYTES, 0, 32767),
    RULE(SOL_TCP, TCP_CONGESTION, FLAG),
    RULE(SOL_TCP, TCP_WINDOW_CLAMP, NUMBER, 0, 0, INT_MAX),
    RULE(SOL_TCP, TCP_NOTSENT_LOWAT, NUMBER, 0, INT_MIN, INT_MAX),
    RULE(SOL_TCP, TCP_THIN_LINEAR_TIMEOUTS, FLAG),
    RULE(SOL_SOCKET, SO_BUSY_POLL, NUMBER, 0, 0, INT_MAX),
    RULE(SOL_SOCKET, SO_INCOMING_CPU, NUMBER, -1, INT_MIN, INT_MAX),

    /* Harmless: a handshake completes at once, and a closed socket holds no port. */
    RULE(SOL_TCP, TCP_SYNCNT, NUMBER, 6, 1, 127),
    RULE(SOL_TCP, TCP_DEFER_ACCEPT, NUMBER, 0, INT_MIN, INT_MAX),
    RULE(SOL_TCP, TCP_FASTOPEN, NUMBER, 0, 0, INT_MAX),
    RULE(SOL_TCP, TCP_FASTOPEN_CONNECT, FLAG),
    RULE(SOL_TCP, TCP_LINGER2, NUMBER, 60, INT_MIN, INT_MAX),
    RULE(SOL_IP, IP_BIND_ADDRESS_NO_PORT, FLAG),

    /* Harmless: the network has no routers, priorities or fragments, and any network may lose ICMP messages. */
    RULE(SOL_SOCKET, SO_DONTROUTE, FLAG),
    RULE(SOL_SOCKET, SO_PRIORITY, NUMBER, 0, INT_MIN, INT_MAX),
    RULE(SOL_IP, IP_MTU_DISCOVER, NUMBER, 1, 0, 5),
    RULE(SOL_IP, IP_RECVERR, FLAG),
    RULE(SOL_IPV6, IPV6_MTU_DISCOVER, NUMBER, 1, 0, 5),
    RULE(SOL_IPV6, IPV6_DONTFRAG, FLAG),
    RULE(SOL_IPV6, IPV6_RECVERR, FLAG),

    /* Harmless: they prepare for urgent data or for addresses beyond loopback, whose use is reported. */
    RULE(SOL_SOCKET, SO_OOBINLINE, FLAG),
    RULE(SOL_SOCKET, SO_BROADCAST, FLAG),
    RULE(SOL_IP, IP_FREEBIND, FLAG),
    RULE(SOL_IP, IP_MULTICAST_ALL, FLAG, 1),
    RULE(SOL_IP, IP_MULTICAST_LOOP, FLAG, 1),
    RULE(SOL_IP, IP_MULTICAST_TTL, NUMBER, 1, -1, 255),
    RULE(SOL_IPV6, IPV6_MULTICAST_ALL, FLAG, 1),
    RULE(SOL_IPV6, IPV6_MULTICAST_LOOP, FLAG, 1),
    RULE(SOL_IPV6, IPV6_MULTICAST_HOPS, NUMBER, 1, -1, 255),

    /* Optimizations that programs probe for */
    RULE(SOL_SOCKET, SO_ZEROCOPY, ABSENT),
    RULE(SOL_TCP, TCP_INQ, ABSENT),
    RULE(SOL_TCP, TCP_ULP, ABSENT),
    RULE(SOL_UDP, UDP_SEGMENT, ABSENT),
    RULE(SOL_UDP, UDP_GRO, ABSENT),

    /* Any other option is treated like these, and is reported by its number. */
    RULE(SOL_SOCKET, SO_RCVLOWAT, IGNORED, 1),
    RULE(SOL_SOCKET, SO_BINDTODEVICE, IGNORED),
    RULE(SOL_SOCKET, SO_TIMESTAMPING, IGNORED),
    RULE(SOL_SOCKET, SO_ATTACH_FILTER, IGNORED),
    RULE(SOL_UDP, UDP_CORK, IGNORED),
    RULE(SOL_IP, IP_MULTICAST_IF, IGNORED),
    RULE(SOL_IPV6, IPV6_MULTICAST_IF, IGNORED),
};

bool any_socket_lingers;

static Rule rule_for(int level, int name) {
    static char label[48];
    for (size_t i = 0; i < LENGTH(rules); i++)
        if (rules[i].level == level && rules[i].name == name) return rules[i];
    snprintf(label, sizeof label, "option %d of level %d", name, level);
    return (Rule){level, name, label, .treatment = IGNORED};
}

static Option *find_option(const Socket *socket, int level, int name) {
    Option *option = socket->options;
    while (option && (option->level != level || option->name != name)) option = option->next;
    return option;
}

int option_of(const Socket *socket, int level, int name) {
    const Option *option = find_option(socket, level, name);
    return option ? option->value : rule_for(level, name).initial;
}

static void store_option(Socket *socket, int level, int name, int value) {
    Option *option = find_option(socket, level, name);
    if (!option) {
        option = allocate(sizeof *option);
        *option = (Option){socket->options, level, name, 0};
        socket->options = option;
    }
    option->value = value;
}

void inherit_options(Socket *accepted, const Socket *listener) {
    for (const Option *option = listener->options; option; option = option->next)
        store_option(accepted, option->level, option->name, option->value);
    accepted->linger = listener->linger;
}

/* Unlike a TCP socket, an accepted Unix socket inherits none of these. */
void inherit_kernel_options(int accepted, int listener) {
    static const int names[] = {SO_RCVTIMEO, SO_SNDTIMEO};
    for (size_t i = 0; i < LENGTH(names); i++) {
        struct timeval value;
        MUST(!getsockopt(listener, SOL_SOCKET, names[i], &value, &(socklen_t){sizeof value}));
        MUST(!setsockopt(accepted, SOL_SOCKET, names[i], &value, sizeof value));
    }
}

static bool has_level(const Socket *socket, int level) {
    switch (level) {
    case SOL_TCP: return socket->type == SOCK_STREAM;
    case SOL_UDP: return socket->type == SOCK_DGRAM;
    case SOL_IPV6: return socket->family == AF_INET6;
    default: return level == SOL_SOCKET || level == SOL_IP;
    }
}

static bool joins_group(int level, int name) {
    if (level == SOL_IP) return name == IP_ADD_MEMBERSHIP || name == MCAST_JOIN_GROUP;
    return level == SOL_IPV6 && (name == IPV6_JOIN_GROUP || name == MCAST_JOIN_GROUP);
}

static long set_option(Thread *t, Socket *socket, int fd) {
    (void)fd;
    int level = t->call.args[1], name = t->call.args[2], values[2] = {0};
    socklen_t size = t->call.args[4];
    if (!has_level(socket, level)) return -ENOPROTOOPT;
    if (joins_group(level, name)) unsupported(t, "multicast");
    bool may_be_short = level == SOL_IP || (level == SOL_TCP && name == TCP_CONGESTION);
    Rule rule = rule_for(level, name);
    if (size < sizeof(int) && rule.treatment <= NUMBER && !may_be_short) return -EINVAL;
    if (!peek(t, t->call.args[3], values, MIN(size, sizeof values))) return -EFAULT;
    if (level == SOL_IPV6 && name == IPV6_V6ONLY && socket->own.port) return -EINVAL;
    int value = values[0];
    switch (rule.treatment) {
    case FLAG: value = value != 0; break;
    case NUMBER:
        if (value < rule.least || value > rule.most) return -EINVAL;
        break;
    case IN_KERNEL: TRY(native(t)); break;
    case ABSENT: return lack(t, rule.label, -ENOPROTOOPT);
    case IGNORED:
        if (value != rule.initial || size > sizeof value) refuse(t, rule.label, 0);
    }
    if (level == SOL_SOCKET && name == SO_LINGER) {
        socket->linger.l_onoff = value != 0;
        if (value) socket->linger.l_linger = values[1];
        any_socket_lingers |= value && values[1];
    }
    if (level == SOL_SOCKET && (name == SO_TIMESTAMP || name == SO_TIMESTAMPNS)) {
        if (value && socket->type == SOCK_STREAM) refuse(t, rule.label, 0);
        socket->timestamps = value ? name : 0;
    }
    store_option(socket, level, name, value);
    if (socket->end) review_connection(socket->end);
    return 0;
}

long call_setsockopt(Thread *t) {
    return with_socket(t, set_option);
}

static long give_option(const Thread *t, const void *value, socklen_t size) {
    socklen_t room;
    if (!peek(t, t->call.args[4], &room, sizeof room)) return -EFAULT;
    size = MIN(size, room);
    TRY(give(t, t->call.args[3], value, size));
    return give(t, t->call.args[4], &size, sizeof size);
}

static long give_number(const Thread *t, int value) {
    return give_option(t, &value, sizeof value);
}

static long get_by_rule(Thread *t, const Socket *socket, int level, int name) {
    Rule rule = rule_for(level, name);
    if (rule.treatment == IN_KERNEL) return native(t);
    if (rule.treatment == ABSENT) return lack(t, rule.label, -ENOPROTOOPT);
    if (rule.treatment == IGNORED) lack(t, rule.label, 0);
    return give_number(t, option_of(socket, level, name));
}

static long get_socket_option(Thread *t, Socket *socket, int fd, int name) {
    switch (name) {
    case SO_DOMAIN: return give_number(t, socket->family);
    case SO_PROTOCOL: return give_number(t, socket->type == SOCK_STREAM ? IPPROTO_TCP : IPPROTO_UDP);
    case SO_ACCEPTCONN: return give_number(t, socket->listening);
    case SO_LINGER: return give_option(t, &socket->linger, sizeof socket->linger);
    case SO_PEERCRED: return give_option(t, &(struct ucred){0, -1, -1}, sizeof(struct ucred));
    case SO_TIMESTAMP:
    case SO_TIMESTAMPNS: return give_number(t, socket->timestamps == name);
    case SO_ERROR: return give_number(t, -take_error(socket, fd));
    default: return get_by_rule(t, socket, SOL_SOCKET, name);
    }
}

static long get_option(Thread *t, Socket *socket, int fd) {
    int level = t->call.args[1], name = t->call.args[2];
    if (!has_level(socket, level)) return socket->family == AF_INET ? -EOPNOTSUPP : -ENOPROTOOPT;
    if (level == SOL_SOCKET) return get_socket_option(t, socket, fd, name);
    if (level == SOL_TCP && name == TCP_INFO) {
        struct tcp_info info;
        memset(&info, 0, sizeof info);
        describe_connection(socket, &info);
        return give_option(t, &info, sizeof info);
    }
    if (level == SOL_TCP && name == TCP_CONGESTION)
        return give_option(t, (char[CONGESTION_NAME_BYTES]){"cubic"}, CONGESTION_NAME_BYTES);
    if (level == SOL_IP && name == IP_OPTIONS) return give_option(t, "", 0);
    return get_by_rule(t, socket, level, name);
}

long call_getsockopt(Thread *t) {
    return with_socket(t, get_option);
}
