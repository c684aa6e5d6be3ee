/* IP addresses, and the sockets that are bound to them. */
#include "network/network.h"
#include "calls/calls.h"

#define FIRST_PORT 32768
#define LAST_PORT 60999
#define HOST_MASK 0xffu
#define ELSEWHERE INADDR_BROADCAST /* Any IPv6 address beyond loopback. */

/* With this set, each node is a host of its own, as in a network namespace. Its address ends in its number. */
bool separate_hosts;
static Socket *bound;   /* Newest first. The engine learns only by asking the kernel that one has been closed. */
static Map forwardings; /* By IP address and port: the node's address to which an address for clients leads. */

static Address from_ipv6(const struct sockaddr_in6 *in) {
    const struct in6_addr *ip = &in->sin6_addr;
    uint16_t port = ntohs(in->sin6_port);
    if (IN6_IS_ADDR_V4MAPPED(ip)) return (Address){ntohl(ip->s6_addr32[3]), port, false};
    if (IN6_IS_ADDR_UNSPECIFIED(ip)) return (Address){INADDR_ANY, port, true};
    return (Address){IN6_IS_ADDR_LOOPBACK(ip) ? INADDR_LOOPBACK : ELSEWHERE, port, true};
}

struct in6_addr to_ipv6(Address address) {
    if (address.is_ipv6) return address.ip ? in6addr_loopback : in6addr_any;
    return (struct in6_addr){.s6_addr32 = {0, 0, htonl(0xffff), htonl(address.ip)}};
}

long peek_address(const Thread *t, const Socket *socket, u64 address, socklen_t size, Address *out) {
    union {
        struct sockaddr_in6 ipv6;
        struct sockaddr_in ipv4;
    } in = {0};
    if (!peek(t, address, &in, MIN(size, sizeof in))) return -EFAULT;
    int family = socket->family;
    bool takes_ipv4 = socket->type == SOCK_DGRAM && t->call.number != SYS_bind;
    if (takes_ipv4 && in.ipv4.sin_family == AF_INET) family = AF_INET;
    if (size < (family == AF_INET ? sizeof in.ipv4 : offsetof(struct sockaddr_in6, sin6_scope_id))) return -EINVAL;
    if (in.ipv4.sin_family != family) return -EAFNOSUPPORT;
    if (family == AF_INET6) *out = from_ipv6(&in.ipv6);
    else *out = (Address){ntohl(in.ipv4.sin_addr.s_addr), ntohs(in.ipv4.sin_port), false};
    return 0;
}

long give_address(const Thread *t, const Socket *socket, u64 address, u64 size_address, Address value) {
    struct sockaddr_in ipv4 = {.sin_family = AF_INET, .sin_port = htons(value.port), .sin_addr = {htonl(value.ip)}};
    struct sockaddr_in6 ipv6 = {.sin6_family = AF_INET6, .sin6_port = htons(value.port), .sin6_addr = to_ipv6(value)};
    bool is_ipv6 = socket->family == AF_INET6;
    socklen_t room, size = is_ipv6 ? sizeof ipv6 : sizeof ipv4;
    if (!address) return 0;
    if (!peek(t, size_address, &room, sizeof room)) return -EFAULT;
    TRY(give(t, address, is_ipv6 ? (void *)&ipv6 : (void *)&ipv4, MIN(room, size)));
    return give(t, size_address, &size, sizeof size);
}

bool is_same_address(Address first, Address second) {
    return first.ip == second.ip && first.port == second.port && first.is_ipv6 == second.is_ipv6;
}

static bool is_of_ethernet(Address address) {
    return is_command() && address.ip == ETHERNET_ADDRESS;
}

bool is_local(Address address) {
    return address.ip == INADDR_ANY || address.ip >> 24 == IN_LOOPBACKNET || is_of_ethernet(address);
}

/* Return the abstract name that the Unix socket has while it is bound. */
struct sockaddr_un name_of(const Socket *socket) {
    struct sockaddr_un name = {.sun_family = AF_UNIX};
    snprintf(name.sun_path + 1, sizeof name.sun_path - 1, "seatrial socket %lu", socket->id);
    return name;
}

static bool is_open(const Socket *candidate) {
    struct sockaddr_un name = name_of(candidate);
    int probe = socket(AF_UNIX, candidate->type, 0);
    MUST(probe >= 0);
    bool taken = bind(probe, (void *)&name, sizeof name);
    close(probe);
    return taken;
}

static bool means_own_host(Address address) {
    return address.ip == INADDR_ANY || address.ip == INADDR_LOOPBACK;
}

static bool is_ipv6_only(const Socket *socket) {
    return socket->family == AF_INET6 && option_of(socket, SOL_IPV6, IPV6_V6ONLY);
}

/* Return whether a socket at this address has IPv4 traffic. */
static bool has_ipv4(const Socket *socket, Address own) {
    return !own.is_ipv6 || (!own.ip && !is_ipv6_only(socket));
}

/* Return an error if the socket cannot reach the target. A wildcard becomes the loopback address. */
long route(const Thread *t, const Socket *socket, Address *target) {
    if (!is_local(*target)) return lack(t, "an address beyond loopback", -ENETUNREACH);
    if (!target->is_ipv6 && !has_ipv4(socket, socket->own)) return -ENETUNREACH;
    if (target->is_ipv6 && !socket->own.is_ipv6) return -EAFNOSUPPORT;
    if (!target->ip) target->ip = socket->own.ip ? socket->own.ip : INADDR_LOOPBACK;
    return 0;
}

/* Like a rule for DNAT, this leads the TCP connections to one address to another. */
void add_forwarding(Address from, Address to) {
    Address *stored = allocate(sizeof *stored);
    *stored = to;
    map_put(&forwardings, from.port, from.ip, stored);
}

Address forwarded(Address target) {
    const Address *to = map_get(&forwardings, target.port, target.ip);
    return to ? *to : target;
}

/* Return the address from which a socket reaches a target. */
Address source_address(const Socket *socket, Address target) {
    return socket->own.ip ? socket->own : default_source(socket, target);
}

Address default_source(const Socket *socket, Address target) {
    Address source = {is_of_ethernet(target) ? ETHERNET_ADDRESS : INADDR_LOOPBACK, socket->own.port, target.is_ipv6};
    if (separate_hosts && socket->node && !means_own_host(target)) source.ip = (target.ip & ~HOST_MASK) | socket->node;
    return source;
}

/* Return whether a socket is bound to an address, as `asker` understands the address. */
static bool overlaps(const Socket *socket, const Socket *asker, Address address) {
    Address own = socket->own;
    if (socket->type != asker->type || own.port != address.port) return false;
    if (own.ip && address.ip && own.ip != address.ip) return false;
    bool share_ipv6 = own.is_ipv6 && address.is_ipv6;
    bool share_ipv4 = has_ipv4(socket, own) && has_ipv4(asker, address);
    if (!share_ipv4 && !share_ipv6) return false;
    if (!separate_hosts) return true;
    if (means_own_host(address)) return socket->node == asker->node;
    return own.ip || socket->node == (int)(address.ip & HOST_MASK);
}

/* Return the next open socket at an address after `previous`, or the first. Forget the closed ones on the way. */
static Socket *next_at(const Socket *asker, Address address, Socket *previous) {
    for (Socket **link = previous ? &previous->next_bound : &bound; *link;) {
        Socket *each = *link;
        if (!overlaps(each, asker, address)) {
            link = &each->next_bound;
            continue;
        }
        if (is_open(each)) return each;
        drop_datagrams(each);
        *link = each->next_bound;
    }
    return NULL;
}

/* Return 0 if the socket takes nothing from this source. Otherwise, the more specific it is, the higher its rank. */
static int rank_of(const Socket *socket, Address source) {
    if (socket->type == SOCK_STREAM && !socket->listening) return 0;
    if (socket->connected && !is_same_address(socket->peer, source)) return 0;
    return 1 + (socket->family == AF_INET) + 2 * socket->connected + 4 * (socket->own.ip != INADDR_ANY);
}

/* Sockets with SO_REUSEPORT share the sources among them. */
Socket *find_receiver(const Socket *sender, Address source, Address target) {
    Socket *best = NULL;
    u64 best_score = 0;
    for (Socket *each = next_at(sender, target, NULL); each; each = next_at(sender, target, each)) {
        u64 score = (u64)rank_of(each, source) << 32;
        if (score && option_of(each, SOL_SOCKET, SO_REUSEPORT))
            score += each->id * source.port * 0x9e3779b97f4a7c15 >> 32;
        if (score <= best_score) continue;
        best = each;
        best_score = score;
    }
    return best;
}

Address with_fresh_port(const Socket *socket, Address address) {
    static uint16_t port = LAST_PORT;
    for (int tries = FIRST_PORT; tries <= LAST_PORT; tries++) {
        port = port == LAST_PORT ? FIRST_PORT : port + 1;
        address.port = port;
        if (!next_at(socket, address, NULL)) return address;
    }
    fail("all ephemeral ports are in use");
}

static bool both_have(const Socket *first, const Socket *second, int option) {
    return option_of(first, SOL_SOCKET, option) && option_of(second, SOL_SOCKET, option);
}

bool is_address_taken(const Socket *socket, Address address) {
    for (Socket *other = next_at(socket, address, NULL); other; other = next_at(socket, address, other)) {
        if (other == socket || both_have(socket, other, SO_REUSEPORT)) continue;
        if (other->listening || !both_have(socket, other, SO_REUSEADDR)) return true;
    }
    return false;
}

long bind_socket(Socket *socket, int fd, Address address) {
    if (socket->bound || socket->connected) return -EINVAL;
    if (!address.is_ipv6 && is_ipv6_only(socket)) return -EINVAL;
    if (!address.port) address = with_fresh_port(socket, address);
    if (is_address_taken(socket, address)) return -EADDRINUSE;
    struct sockaddr_un name = name_of(socket);
    MUST(!bind(fd, (void *)&name, sizeof name));
    socket->own = address;
    socket->bound = true;
    note_bound_port(socket->type, address.port);
    socket->chose_ip = address.ip != INADDR_ANY;
    socket->next_bound = bound;
    bound = socket;
    return 0;
}

long bind_if_needed(Socket *socket, int fd) {
    if (socket->bound) return 0;
    return bind_socket(socket, fd, socket->own);
}

static void write_address(FILE *out, int family, Address address) {
    struct in6_addr ip = to_ipv6(address);
    for (int word = family == AF_INET ? 3 : 0; word < 4; word++) fprintf(out, "%08X", ip.s6_addr32[word]);
    fprintf(out, ":%04X ", address.port);
}

/* Write the listening TCP sockets that the node can see, in the format of /proc/net/tcp or tcp6. */
void write_listeners(FILE *out, int node, int family) {
    int count = 0;
    fputs("  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n", out);
    for (const Socket *each = bound; each; each = each->next_bound) {
        if (!each->listening || each->family != family) continue;
        if ((separate_hosts && each->node != node) || !is_open(each)) continue;
        fprintf(out, "%4d: ", count);
        write_address(out, family, each->own);
        write_address(out, family, (Address){.is_ipv6 = true});
        fprintf(out, "0A 00000000:00000000 00:00000000 00000000 %u 0 %lu 1 0 0 0 0 0 0\n", getuid(), each->inode);
        count++;
    }
}

/* Return whether a process that does not belong to the node listens at one of its addresses. */
bool has_foreign_listener(int node, Address address) {
    for (const Socket *each = bound; each && !separate_hosts; each = each->next_bound) {
        bool is_there = each->own.ip == address.ip && each->own.port == address.port;
        if (each->listening && is_there && each->node != node && is_open(each)) return true;
    }
    return false;
}
