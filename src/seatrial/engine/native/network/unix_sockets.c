/* The programs' own Unix sockets. The kernel carries their data, but they must not block or lead to the host. */
#include "network/network.h"
#include "calls/calls.h"
#include "sandbox/sandbox.h"

#define BACKLOG_RETRY_NS MILLISECOND

/* Return an error if the address names a socket of the host, which a read-only mount does not protect. The thread looks
 * the path up itself, because links can lead through its own descriptors. */
long check_unix_address(Thread *t, u64 address, socklen_t size) {
    struct {
        struct stat status;
        struct sockaddr_un name;
        char terminator;
    } lookup;
    memset(&lookup, 0, sizeof lookup);
    if (size > sizeof lookup.name || !peek(t, address, &lookup.name, size)) return 0; /* The kernel rejects it. */
    if (lookup.name.sun_family != AF_UNIX || !*lookup.name.sun_path) return 0;
    memcpy(shared->scratch, &lookup, sizeof lookup);
    u64 path = SCRATCH_ADDRESS + (lookup.name.sun_path - (char *)&lookup);
    TRY(native_as(t, SYS_newfstatat, AT_FDCWD, path, SCRATCH_ADDRESS, 0));
    memcpy(&lookup.status, shared->scratch, sizeof lookup.status);
    if (is_private(&lookup.status) || !S_ISSOCK(lookup.status.st_mode)) return 0;
    return refuse(t, "a Unix socket of the host", -EACCES);
}

/* No fault reaches a Unix socket, so the harness must know if two nodes share one. */
static void note_peer(const Thread *t, int fd) {
    struct ucred peer;
    if (getsockopt(fd, SOL_SOCKET, SO_PEERCRED, &peer, &(socklen_t){sizeof peer})) return;
    const Thread *other = find_thread(peer.pid);
    if (other) link_between(t->process->node, other->process->node)->counters[UNIX_CONTACTS]++;
}

long connect_unix(Thread *t, int fd) {
    const u64 *args = t->call.args;
    TRY(check_unix_address(t, args[1], args[2]));
    int mode = fcntl(fd, F_GETFL);
    fcntl(fd, F_SETFL, mode | O_NONBLOCK);
    long result = native_as(t, SYS_connect, args[0], args[1], args[2], 0);
    fcntl(fd, F_SETFL, mode);
    if (!result) note_peer(t, fd);
    if (result != -EAGAIN || mode & O_NONBLOCK) return result;
    if (t->call.retries * BACKLOG_RETRY_NS >= socket_timeout(fd, true)) return result;
    t->call.retries++;
    t->call.on_signal = RESTARTS;
    t->call.deadline = NOW + BACKLOG_RETRY_NS;
    return BLOCK;
}
