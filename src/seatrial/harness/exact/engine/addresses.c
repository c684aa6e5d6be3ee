/* IPv4 addresses, and the sockets that are bound to them. */
#include "network.h"

#define FIRST_PORT 32768
#define LAST_PORT 60999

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

/* Return the newest open socket that is bound to an overlapping address, and forget the closed ones on the way. */
static Socket *find_bound(int type, Address address, bool listening) {
    for (Socket **link = &bound; *link;) {
        Socket *each = *link;
        bool overlaps = each->own.port == address.port && (!each->own.ip || !address.ip || each->own.ip == address.ip);
        if (!overlaps || each->type != type || (listening && !each->listening)) link = &each->next_bound;
        else if (is_open(each)) return each;
        else *link = each->next_bound;
    }
    return NULL;
}

Socket *find_receiver(int type, Address address) {
    return find_bound(type, address, type == SOCK_STREAM);
}

Address fresh_address(int type, uint32_t ip) {
    static uint16_t port = LAST_PORT;
    for (int tries = FIRST_PORT; tries <= LAST_PORT; tries++) {
        port = port == LAST_PORT ? FIRST_PORT : port + 1;
        if (!find_bound(type, (Address){ip, port}, false)) return (Address){ip, port};
    }
    fail("all ephemeral ports are in use");
}

long bind_socket(Socket *socket, int fd, Address address) {
    if (socket->bound || (socket->connected && socket->type == SOCK_STREAM)) return -EINVAL;
    if (!is_local(address)) return -EADDRNOTAVAIL;
    if (!address.port) address = fresh_address(socket->type, address.ip);
    const Socket *other = find_bound(socket->type, address, socket->type == SOCK_STREAM);
    if (other && !(other->reuses_port && socket->reuses_port)) return -EADDRINUSE;
    struct sockaddr_un name = name_of(socket);
    MUST(!bind(fd, (void *)&name, sizeof name));
    socket->own = address;
    socket->bound = true;
    socket->next_bound = bound;
    bound = socket;
    return 0;
}
