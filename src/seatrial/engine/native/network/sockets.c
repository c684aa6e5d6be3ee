/* The calls that create, bind, connect, accept and close sockets. Unix and netlink sockets are left to the kernel. */
#include "network/network.h"
#include "calls/calls.h"
#include "files/files.h"

#include <linux/netlink.h>
#include <linux/sockios.h>
#include <net/if.h>
#include <sys/ioctl.h>

#define TYPE_MASK 0xf
#define BACKLOG 4096
#define LINGER_RETRY_NS MILLISECOND
#define MULTIPATH_TCP 262

dev_t socket_device;
static Map sockets;

Socket *new_socket(int family, int type, int node) {
    static u64 count;
    Socket *socket = allocate(sizeof *socket);
    count++;
    *socket = (Socket){.id = count, .family = family, .type = type, .node = node, .own.is_ipv6 = family == AF_INET6};
    return socket;
}

Socket *find_socket(ino_t inode) {
    return map_get(&sockets, 0, inode);
}

/* Return the simulated socket behind one of the engine's descriptors, or NULL. */
Socket *socket_of(int fd) {
    struct stat status;
    return !fstat(fd, &status) && S_ISSOCK(status.st_mode) ? find_socket(status.st_ino) : NULL;
}

static void register_socket(const Thread *t, int number, Socket *socket) {
    struct stat status;
    MUST(stat_descriptor(t, number, &status));
    socket_device = status.st_dev;
    map_put(&sockets, 0, status.st_ino, socket);
    socket->inode = inode_of(status.st_dev, status.st_ino)->number;
}

long with_socket(Thread *t, SocketHandler *handler) {
    int fd = use_duplicate(t, t->call.args[0]);
    Socket *socket = socket_of(fd);
    long result = socket ? handler(t, socket, fd) : native(t);
    release_duplicate(fd);
    return result;
}

/* Return the pending error as a call's result, and clear it. */
long take_error(Socket *socket, int fd) {
    int error = socket->error;
    socket->error = 0;
    drain_wakeups(socket, fd);
    return -error;
}

/* Correct the events that polling has reported for the Unix socket. */
unsigned socket_events(const Socket *socket, unsigned asked, unsigned events) {
    events &= ~POLLERR;
    if (socket->error) events |= POLLERR;
    if (socket->was_reset) events |= asked & (POLLIN | POLLRDNORM | POLLRDHUP);
    bool is_readable = socket->received || socket->shut_read;
    if (socket->type == SOCK_DGRAM && !is_readable) events &= ~(POLLIN | POLLRDNORM);
    return events;
}

long call_socket(Thread *t) {
    int family = t->call.args[0], type = t->call.args[1] & TYPE_MASK, protocol = t->call.args[2];
    char what[64];
    if (family == AF_UNIX || (family == AF_NETLINK && protocol == NETLINK_ROUTE)) return native(t);
    snprintf(what, sizeof what, "family %d, type %d and protocol %d", family, type, protocol);
    if (family != AF_INET && family != AF_INET6) return lack(t, what, -EAFNOSUPPORT);
    if (type != SOCK_STREAM && type != SOCK_DGRAM) return lack(t, what, -EPERM);
    if (protocol == MULTIPATH_TCP) return -EPROTONOSUPPORT; /* Every Go program tries it, and then uses TCP. */
    int usual_protocol = type == SOCK_STREAM ? IPPROTO_TCP : IPPROTO_UDP;
    if (protocol && protocol != usual_protocol) return lack(t, what, -EPROTONOSUPPORT);
    long result = native_as(t, SYS_socket, AF_UNIX, t->call.args[1], 0, 0);
    if (result >= 0) register_socket(t, result, new_socket(family, type, t->process->node));
    return result;
}

static long bind_inet(Thread *t, Socket *socket, int fd) {
    Address address;
    socket->node = t->process->node;
    TRY(peek_address(t, socket, t->call.args[1], t->call.args[2], &address));
    if (!is_local(address)) return lack(t, "an address beyond loopback", -EADDRNOTAVAIL);
    return bind_socket(socket, fd, address);
}

long call_bind(Thread *t) {
    return with_socket(t, bind_inet);
}

/* TCP would repeat its handshake while the backlog is full. A large backlog has nearly the same effect. */
static long listen_inet(Thread *t, Socket *socket, int fd) {
    if (socket->type != SOCK_STREAM) return -EOPNOTSUPP;
    if (socket->connected || socket->connecting) return -EINVAL;
    if (socket->shut_read) return refuse(t, "a listener that was shut down", -EINVAL);
    socket->node = t->process->node;
    TRY(bind_if_needed(socket, fd));
    if (!socket->listening && is_address_taken(socket, socket->own)) return -EADDRINUSE;
    if (listen(fd, BACKLOG)) return -errno;
    socket->listening = true;
    return 0;
}

long call_listen(Thread *t) {
    return with_socket(t, listen_inet);
}

static long finish_connecting(Socket *socket, int fd) {
    socket->connecting = false;
    if (tcp_state(socket) != TCP_CLOSE) return 0;
    if (!socket->connected) socket->was_reset = false;
    TRY(take_error(socket, fd));
    return -ECONNABORTED;
}

static long connect_stream(Thread *t, Socket *socket, int fd, Address target) {
    if (socket->connecting) return finish_connecting(socket, fd);
    if (socket->connected || socket->listening) return -EISCONN;
    if (socket->shut_read) return refuse(t, "a listener that was shut down", -EINVAL);
    TRY(route(t, socket, &target));
    long result = open_connection(socket, fd, target);
    if (!(fcntl(fd, F_GETFL) & O_NONBLOCK)) return result;
    socket->connecting = true;
    if (result) {
        socket->error = -result;
        socket->was_reset = true;
    }
    return -EINPROGRESS;
}

static long disconnect(Thread *t, Socket *socket) {
    if (socket->type == SOCK_STREAM && tcp_state(socket) != TCP_CLOSE) return refuse(t, "AF_UNSPEC", -EAFNOSUPPORT);
    if (socket->type == SOCK_STREAM) return 0;
    socket->connected = false;
    if (!socket->chose_ip) socket->own = (Address){INADDR_ANY, socket->own.port, socket->family == AF_INET6};
    return 0;
}

static long connect_descriptor(Thread *t, int fd) {
    Address target;
    sa_family_t family;
    Socket *socket = socket_of(fd);
    if (!socket) return connect_unix(t, fd);
    if (!peek(t, t->call.args[1], &family, sizeof family)) return -EFAULT;
    if (family == AF_UNSPEC) return disconnect(t, socket);
    TRY(peek_address(t, socket, t->call.args[1], t->call.args[2], &target));
    socket->node = t->process->node;
    if (socket->type == SOCK_STREAM) return connect_stream(t, socket, fd, target);
    TRY(bind_if_needed(socket, fd));
    TRY(route(t, socket, &target));
    socket->own = source_address(socket, target);
    socket->peer = target;
    socket->connected = true;
    return 0;
}

static long connect_and_note(Thread *t, int fd) {
    const Socket *socket = socket_of(fd);
    long result = connect_descriptor(t, fd);
    if (socket || result == -ENOENT || result == -EACCES || result == -ECONNREFUSED)
        note_contact(t, socket ? socket->type : SOCK_STREAM, t->call.args[1], t->call.args[2]);
    return result;
}

long call_connect(Thread *t) {
    return with_descriptor(t, connect_and_note);
}

static long accept_inet(Thread *t, Socket *listener, int fd) {
    u64 *args = t->call.args;
    long result = native_as(t, t->call.number, args[0], 0, 0, args[3]);
    if (result < 0) return result;
    Socket *accepted = listener->next_pending;
    MUST(accepted);
    sockets_are_shared |= accepted->node != t->process->node;
    listener->next_pending = accepted->next_pending;
    register_socket(t, result, accepted);
    int copy = borrow(t, result);
    inherit_kernel_options(copy, fd);
    close(copy);
    TRY(give_address(t, accepted, args[1], args[2], accepted->peer));
    return result;
}

static long accept_on(Thread *t, int fd) {
    int listens = 0;
    getsockopt(fd, SOL_SOCKET, SO_ACCEPTCONN, &listens, &(socklen_t){sizeof listens});
    if (!listens) return native(t);
    Socket *listener = socket_of(fd);
    if (listener && !listener->listening) return -EINVAL;
    if (poll(&(struct pollfd){fd, POLLIN, 0}, 1, 0) > 0) return listener ? accept_inet(t, listener, fd) : native(t);
    if (fcntl(fd, F_GETFL) & O_NONBLOCK) return -EAGAIN;
    return wait_on_socket(t, fd, false);
}

long call_accept(Thread *t) {
    return with_descriptor(t, accept_on);
}

static bool has_peer(const Socket *socket) {
    return socket->connected && tcp_state(socket) != TCP_CLOSE;
}

static long tell_name(Thread *t, Socket *socket, int fd) {
    (void)fd;
    bool peer = t->call.number == SYS_getpeername;
    if (peer && !has_peer(socket)) return -ENOTCONN;
    return give_address(t, socket, t->call.args[1], t->call.args[2], peer ? socket->peer : socket->own);
}

long call_socket_name(Thread *t) {
    return with_socket(t, tell_name);
}

/* The connections that were not accepted are reset. */
static long stop_listening(Socket *listener, int fd) {
    for (Socket *pending = listener->next_pending; pending; pending = pending->next_pending) {
        pending->linger = (struct linger){1, 0};
        close(accept(fd, NULL, NULL));
    }
    listener->next_pending = NULL;
    listener->listening = false;
    listener->shut_read = true;
    return or_error(shutdown(fd, SHUT_RDWR));
}

/* Without a peer, the call fails but still takes effect. Programs use that to wake a thread that waits for UDP. */
static long shut_down(Thread *t, Socket *socket, int fd) {
    unsigned how = t->call.args[1];
    if (how > SHUT_RDWR) return -EINVAL;
    io_happened = true;
    if (socket->listening) return how == SHUT_WR ? 0 : stop_listening(socket, fd);
    if (socket->type == SOCK_STREAM && !socket->connected) return -ENOTCONN;
    long result = has_peer(socket) ? 0 : -ENOTCONN;
    if (!result) socket->connecting = false;
    socket->shut_read |= how != SHUT_WR;
    socket->shut_write |= how != SHUT_RD;
    MUST(!shutdown(fd, how));
    return result;
}

long call_shutdown(Thread *t) {
    return with_socket(t, shut_down);
}

static long close_and_note_linger(Thread *t) {
    int fd = borrow(t, t->call.args[0]);
    const Socket *socket = socket_of(fd);
    close(fd);
    if (socket && socket->linger.l_onoff) t->call.lingering = socket;
    return native(t);
}

/* With SO_LINGER, the last close waits until the peer has acknowledged everything. A signal ends the wait. */
long call_close(Thread *t) {
    Call *call = &t->call;
    if (!any_socket_lingers) return native(t);
    if (!call->retrying) TRY(close_and_note_linger(t));
    if (!call->lingering) return 0;
    collect_segments();
    if (!is_closing(call->lingering)) return 0;
    if (t->signalled && pending_signals(t, true)) return 0;
    if (call->retries * LINGER_RETRY_NS >= (unsigned)call->lingering->linger.l_linger * SECOND) return 0;
    call->retries++;
    call->on_signal = WAITS;
    call->deadline = NOW + LINGER_RETRY_NS;
    return BLOCK;
}

/* Only an IP socket answers questions about the addresses of a device. */
static long ask_device(const Thread *t, unsigned request, u64 address) {
    struct ifreq device;
    if (!peek(t, address, &device, sizeof device)) return -EFAULT;
    int fd = socket(AF_INET, SOCK_DGRAM, 0);
    long result = or_error(ioctl(fd, request, &device));
    close(fd);
    return result ? result : give(t, address, &device, sizeof device);
}

/* ioctl */
long control_socket(Thread *t, Socket *socket, int fd) {
    unsigned request = t->call.args[1];
    u64 address = t->call.args[2];
    int count = 0;
    switch (request) {
    case SIOCGIFADDR:
    case SIOCGIFBRDADDR:
    case SIOCGIFDSTADDR:
    case SIOCGIFNETMASK: return ask_device(t, request, address);
    case SIOCINQ:
        if (socket->type == SOCK_DGRAM) count = next_datagram_size(socket);
        else if (ioctl(fd, SIOCINQ, &count)) return -errno;
        count += socket->late_size;
        break;
    case SIOCOUTQ:
    case SIOCOUTQNSD:
        if (socket->listening) return -EINVAL;
        count = unacknowledged_bytes(socket);
        break;
    default: return native(t);
    }
    return give(t, address, &count, sizeof count);
}
