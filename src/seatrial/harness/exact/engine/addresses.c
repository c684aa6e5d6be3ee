/* IPv4 addresses, and the sockets that are bound to them. */
#include "network.h"

#define FIRST_PORT 32768
#define LAST_PORT 60999
#define HOST_MASK 0xffu

/* With this set, each node is a host of its own, as in a network namespace. Its address ends in its number. */
bool separate_hosts;
static Socket *bound; /* Newest first. The engine learns only by asking the kernel that one has been closed. */

long peek_address(const Thread *t, u64 address, u64 size, Address *out) {
    struct sockaddr_in in;
    if ((socklen_t)size < sizeof in) return -EINVAL;
    if (!peek(t, address, &in, sizeof in)) return -EFAULT;
    *out = (Address){ntohl(in.sin_addr.s_addr), ntohs(in.sin_port)};
    return in.sin_family == AF_INET ? 0 : -EAFNOSUPPORT;
}

long give_address(const Thread *t, u64 address, u64 size_address, Address value) {
    struct sockaddr_in in = {.sin_family = AF_INET, .sin_port = htons(value.port), .sin_addr = {htonl(value.ip)}};
    socklen_t room, size = sizeof in;
    if (!address) return 0;
    if (!peek(t, size_address, &room, sizeof room)) return -EFAULT;
    return give(t, address, &in, MIN(room, size)) ?: give(t, size_address, &size, sizeof size);
}

bool is_local(Address address) {
    return address.ip == INADDR_ANY || address.ip >> 24 == IN_LOOPBACKNET;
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

/* Return the address from which an unbound socket of this node reaches a target. */
uint32_t source_ip(int node, Address target) {
    return separate_hosts && node && !means_own_host(target) ? (target.ip & ~HOST_MASK) | node : INADDR_LOOPBACK;
}

/* Return whether a socket is bound to an address, as this node understands the address. */
static bool overlaps(const Socket *socket, int node, Address address) {
    Address own = socket->own;
    if (own.port != address.port || (own.ip && address.ip && own.ip != address.ip)) return false;
    if (!separate_hosts) return true;
    if (means_own_host(address)) return socket->node == node;
    return own.ip || socket->node == (int)(address.ip & HOST_MASK);
}

/* Return the newest open socket of the same type as `asker` at an address, and forget the closed ones on the way. */
static Socket *find_bound(const Socket *asker, Address address, bool listening) {
    for (Socket **link = &bound; *link;) {
        Socket *each = *link;
        bool matches = each->type == asker->type && overlaps(each, asker->node, address);
        if (!matches || (listening && !each->listening)) link = &each->next_bound;
        else if (is_open(each)) return each;
        else *link = each->next_bound;
    }
    return NULL;
}

Socket *find_receiver(const Socket *sender, Address address) {
    return find_bound(sender, address, sender->type == SOCK_STREAM);
}

Address fresh_address(const Socket *socket, uint32_t ip) {
    static uint16_t port = LAST_PORT;
    for (int tries = FIRST_PORT; tries <= LAST_PORT; tries++) {
        port = port == LAST_PORT ? FIRST_PORT : port + 1;
        if (!find_bound(socket, (Address){ip, port}, false)) return (Address){ip, port};
    }
    fail("all ephemeral ports are in use");
}

long bind_socket(Socket *socket, int fd, Address address) {
    if (socket->bound || (socket->connected && socket->type == SOCK_STREAM)) return -EINVAL;
    if (!is_local(address)) return -EADDRNOTAVAIL;
    if (!address.port) address = fresh_address(socket, address.ip);
    const Socket *other = find_receiver(socket, address);
    if (other && !(other->reuses_port && socket->reuses_port)) return -EADDRINUSE;
    struct sockaddr_un name = name_of(socket);
    MUST(!bind(fd, (void *)&name, sizeof name));
    socket->own = address;
    socket->bound = true;
    socket->next_bound = bound;
    bound = socket;
    return 0;
}

/* Write the listening TCP sockets that the node can see, in the format of /proc/net/tcp. */
void write_listeners(FILE *out, int node) {
    int count = 0;
    fputs("  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n", out);
    for (const Socket *each = bound; each; each = each->next_bound) {
        if (!each->listening || (separate_hosts && each->node != node) || !is_open(each)) continue;
        fprintf(out, "%4d: %08X:%04X 00000000:0000 0A 00000000:00000000 00:00000000 00000000 %u 0 %lu 1 0 0 0 0 0 0\n",
                count++, htonl(each->own.ip), each->own.port, getuid(), each->inode);
    }
}
