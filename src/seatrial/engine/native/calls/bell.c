/* A descriptor that the engine makes readable at will. It stands in for a timerfd or a signalfd.
 *
 * It is a Unix socket whose other end the engine holds, so polling it and closing it work as usual.
 */
#include "calls/calls.h"

#include <sys/un.h>

/* Connect an unconnected Unix stream socket to the engine, and return the engine's end. */
int connect_to_engine(int fd) {
    static const struct sockaddr_un name = {AF_UNIX, "\0seatrial engine"};
    static int listener = -1;
    if (listener < 0) {
        listener = socket(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0);
        MUST(!bind(listener, (const void *)&name, sizeof name) && !listen(listener, 1));
    }
    MUST(!connect(fd, (const void *)&name, sizeof name));
    int end = accept4(listener, NULL, NULL, SOCK_NONBLOCK);
    MUST(end >= 0);
    return end;
}

/* Fill the socket's buffer, which the engine never reads. */
static void make_unwritable(int fd) {
    static const char filling[PAGE_SIZE];
    MUST(!setsockopt(fd, SOL_SOCKET, SO_SNDBUF, &(int){0}, sizeof(int)));
    MUST(send(fd, filling, sizeof filling, MSG_DONTWAIT) > 0);
}

/* Create the descriptor in the thread, as the result of its call. */
long open_bell(Thread *t, int flags, Bell *bell) {
    if (flags & ~(O_NONBLOCK | O_CLOEXEC)) return -EINVAL;
    long result = native_as(t, SYS_socket, AF_UNIX, SOCK_STREAM | flags, 0, 0);
    if (result < 0) return result;
    struct stat status;
    int fd = borrow(t, result);
    MUST(!fstat(fd, &status));
    *bell = (Bell){.fd = connect_to_engine(fd), .inode = status.st_ino};
    make_unwritable(fd);
    close(fd);
    return result;
}

void ring(Bell *bell) {
    if (!bell->ringing) bell->ringing = send(bell->fd, "", 1, MSG_NOSIGNAL) == 1;
    io_happened = true;
}

/* `fd` is a duplicate of the thread's descriptor. */
void silence(Bell *bell, int fd) {
    char byte;
    recv(fd, &byte, 1, MSG_DONTWAIT);
    bell->ringing = false;
}

bool is_abandoned(const Bell *bell) {
    return poll(&(struct pollfd){bell->fd, 0, 0}, 1, 0) > 0;
}
