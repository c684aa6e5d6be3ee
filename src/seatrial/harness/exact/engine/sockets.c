/* The calls that create, bind, connect and accept sockets. Unix and netlink sockets are left to the kernel. */
#include "network.h"

#include <linux/netlink.h>

#define TYPE_MASK 0xf
#define BACKLOG 4096

typedef long SocketHandler(Thread *t, Socket *socket, int fd);

static Map sockets;

Socket *new_socket(int type, int node) {
    static u64 count;
    Socket *socket = allocate(sizeof *socket);
    *socket = (Socket){.id = ++count, .type = type, .node = node};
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
    map_put(&sockets, 0, status.st_ino, socket);
    socket->inode = inode_of(status.st_dev, status.st_ino)->number;
}

static long with_socket(Thread *t, SocketHandler *handler) {
    int fd = borrow(t, t->call.args[0]);
    Socket *socket = socket_of(fd);
    long result = socket ? handler(t, socket, fd) : native(t);
    close(fd);
    return result;
}

long call_socket(Thread *t) {
    int family = t->call.args[0], type = t->call.args[1] & TYPE_MASK, protocol = t->call.args[2];
    if (family == AF_UNIX || (family == AF_NETLINK && protocol == NETLINK_ROUTE)) return native(t);
    if (family != AF_INET) return -EAFNOSUPPORT;
    if (type != SOCK_STREAM && type != SOCK_DGRAM) return -EPERM;
    if (protocol && protocol != (type == SOCK_STREAM ? IPPROTO_TCP : IPPROTO_UDP)) return -EPROTONOSUPPORT;
    long result = native_as(t, SYS_socket, AF_UNIX, t->call.args[1], 0, 0);
    if (result >= 0) register_socket(t, result, new_socket(type, t->process->node));
    return result;
}

static long bind_inet(Thread *t, Socket *socket, int fd) {
    Address address;
    socket->node = t->process->node;
    return peek_address(t, t->call.args[1], t->call.args[2], &address) ?: bind_socket(socket, fd, address);
}

long call_bind(Thread *t) {
    return with_socket(t, bind_inet);
}

/* TCP would repeat its handshake while the backlog is full. A large backlog has nearly the same effect. */
static long listen_inet(Thread *t, Socket *socket, int fd) {
    if (socket->type != SOCK_STREAM) return -EOPNOTSUPP;
    long error = socket->bound ? 0 : bind_socket(socket, fd, (Address){0});
    if (error) return error;
    const Socket *other = find_receiver(socket, socket->own);
    if (other && other != socket && !(other->reuses_port && socket->reuses_port)) return -EADDRINUSE;
    if (listen(fd, BACKLOG)) return -errno;
    socket->listening = true;
    socket->node = t->process->node;
    return 0;
}

long call_listen(Thread *t) {
    return with_socket(t, listen_inet);
}

static long connect_inet(Thread *t, Socket *socket, int fd) {
    Address target;
    long error = peek_address(t, t->call.args[1], t->call.args[2], &target);
    if (error == -EAFNOSUPPORT && socket->type == SOCK_DGRAM) { /* AF_UNSPEC dissolves the association. */
        socket->connected = false;
        return 0;
    }
    if (error) return error;
    if (!is_local(target)) return -ENETUNREACH;
    if (!target.ip) target.ip = INADDR_LOOPBACK;
    socket->node = t->process->node;
    if (socket->type == SOCK_STREAM) {
        if (socket->connected || socket->listening) return -EISCONN;
        return open_connection(socket, fd, target) ?: fcntl(fd, F_GETFL) & O_NONBLOCK ? -EINPROGRESS : 0;
    }
    socket->peer = target;
    socket->connected = true;
    return socket->bound ? 0 : bind_socket(socket, fd, (Address){source_ip(socket->node, target), 0});
}

/* No fault reaches a Unix socket, so the harness must know if two nodes share one. */
static void note_unix_peer(const Thread *t, int fd) {
    struct ucred peer;
    if (getsockopt(fd, SOL_SOCKET, SO_PEERCRED, &peer, &(socklen_t){sizeof peer})) return;
    const Thread *other = find_thread(peer.pid);
    if (other) link_between(t->process->node, other->process->node)->counters[UNIX_CONTACTS]++;
}

long call_connect(Thread *t) {
    int fd = borrow(t, t->call.args[0]);
    Socket *socket = socket_of(fd);
    long result = socket ? connect_inet(t, socket, fd) : native(t);
    if (!socket && !result) note_unix_peer(t, fd);
    close(fd);
    return result;
}

static long accept_inet(Thread *t, Socket *listener) {
    u64 *args = t->call.args;
    long result = native_as(t, t->call.number, args[0], 0, 0, args[3]);
    if (result < 0) return result;
    Socket *accepted = listener->next_pending;
    MUST(accepted);
    listener->next_pending = accepted->next_pending;
    register_socket(t, result, accepted);
    return give_address(t, args[1], args[2], accepted->peer) ?: result;
}

long call_accept(Thread *t) {
    int fd = borrow(t, t->call.args[0]), listens = 0;
    getsockopt(fd, SOL_SOCKET, SO_ACCEPTCONN, &listens, &(socklen_t){sizeof listens});
    Socket *listener = socket_of(fd);
    long result;
    if (listens && poll(&(struct pollfd){fd, POLLIN, 0}, 1, 0) <= 0) {
        result = fcntl(fd, F_GETFL) & O_NONBLOCK ? -EAGAIN : wait_on_socket(t, fd, false);
    } else {
        result = listener ? accept_inet(t, listener) : native(t);
    }
    close(fd);
    return result;
}

static long tell_name(Thread *t, Socket *socket, int fd) {
    (void)fd;
    bool peer = t->call.number == SYS_getpeername;
    if (peer && !socket->connected) return -ENOTCONN;
    return give_address(t, t->call.args[1], t->call.args[2], peer ? socket->peer : socket->own);
}

long call_socket_name(Thread *t) {
    return with_socket(t, tell_name);
}
