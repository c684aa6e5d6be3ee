/* Options of simulated sockets. Those of IP and TCP are stored and read back, but have no effect. */
#include "network.h"

#include <netinet/tcp.h>

#define SEGMENT_BYTES 65483

typedef struct Option {
    struct Option *next;
    int level, name, value;
} Option;

static Socket *socket_in_call(const Thread *t) {
    struct stat status;
    return stat_descriptor(t, t->call.args[0], &status) && S_ISSOCK(status.st_mode) ? find_socket(status.st_ino) : NULL;
}

static Option *find_option(const Socket *socket, int level, int name) {
    Option *option = socket->options;
    while (option && (option->level != level || option->name != name)) option = option->next;
    return option;
}

long call_setsockopt(Thread *t) {
    u64 *args = t->call.args;
    int level = args[1], name = args[2], values[2] = {0};
    Socket *socket = socket_in_call(t);
    if (!socket) return native(t);
    if (!peek(t, args[3], values, MIN((socklen_t)args[4], sizeof values))) return -EFAULT;
    if (level == SOL_SOCKET && name == SO_LINGER) socket->aborts_on_close = values[0] && !values[1];
    if (level == SOL_SOCKET && name != SO_REUSEPORT) return native(t);
    if (level == IPPROTO_IPV6 || level == IPPROTO_UDP) return -ENOPROTOOPT;
    if (level == IPPROTO_IP && name == IP_ADD_MEMBERSHIP) unsupported(t, "multicast");
    if (level == SOL_SOCKET) socket->reuses_port = values[0];
    Option *option = find_option(socket, level, name);
    if (!option) {
        option = allocate(sizeof *option);
        *option = (Option){socket->options, level, name, 0};
        socket->options = option;
    }
    option->value = values[0];
    return 0;
}

static long give_option(const Thread *t, const void *value, socklen_t size) {
    socklen_t room;
    if (!peek(t, t->call.args[4], &room, sizeof room)) return -EFAULT;
    size = MIN(size, room);
    return give(t, t->call.args[3], value, size) ?: give(t, t->call.args[4], &size, sizeof size);
}

static long give_number(const Thread *t, int value) {
    return give_option(t, &value, sizeof value);
}

long call_getsockopt(Thread *t) {
    int level = t->call.args[1], name = t->call.args[2];
    Socket *socket = socket_in_call(t);
    if (!socket) return native(t);
    const Option *option = find_option(socket, level, name);
    if (option) return give_number(t, option->value);
    if (level == IPPROTO_TCP && name == TCP_INFO) {
        struct tcp_info info = {.tcpi_state = socket->connected   ? TCP_ESTABLISHED
                                              : socket->listening ? TCP_LISTEN
                                                                  : TCP_CLOSE};
        return give_option(t, &info, sizeof info);
    }
    if (level == IPPROTO_TCP && name == TCP_MAXSEG) return give_number(t, SEGMENT_BYTES);
    if (level == IPPROTO_IP && name == IP_OPTIONS) return give_option(t, "", 0);
    if (level == IPPROTO_IP || level == IPPROTO_TCP) return give_number(t, 0);
    if (level != SOL_SOCKET) return -ENOPROTOOPT;
    if (name == SO_DOMAIN) return give_number(t, AF_INET);
    if (name == SO_PROTOCOL) return give_number(t, socket->type == SOCK_STREAM ? IPPROTO_TCP : IPPROTO_UDP);
    if (name != SO_ERROR) return native(t);
    int error = socket->error;
    socket->error = 0;
    return give_number(t, error);
}
