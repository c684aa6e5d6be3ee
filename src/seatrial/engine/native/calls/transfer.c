/* Reads and writes. The engine performs them on a duplicate of the descriptor, without blocking. */
#include "calls/calls.h"
#include "files/files.h"
#include "inspection/inspection.h"
#include "network/network.h"
#include "sandbox/sandbox.h"

#include <limits.h>
#include <sys/sysmacros.h>

#define KEPT_OUTPUT_BYTES (16 << 20)
#define FILE_BYTES_MAX 0x7ffff000ul /* As in Linux. */
#define MESSAGE_NS MICROSECOND      /* The least time that recvmmsg takes. */
#define MSG_PROBE 0x10
#define MSG_CMSG_COMPAT 0x80000000
#define STREAM_BYTES_MAX (1ul << 20) /* More than a pipe or a socket takes at once. */

typedef struct {
    bool writing;
    int number, flags;
    bool has_offset;
    off_t offset;
    int options;         /* RWF_ flags */
    struct iovec *parts; /* In the thread's memory. */
    size_t part_count;
    u64 name, name_size; /* When reading, `name_size` is the address of the size. */
    ControlBuffer control;
    u64 message; /* The address of the call's msghdr, if it has one. */
    int result_flags;
    /* The remaining fields describe the open file. */
    int fd;
    struct stat status;
    Socket *socket;
    bool reads_netlink;
} Transfer;

static struct iovec parts[IOV_MAX];

static char *buffer_for(size_t size) {
    static char *buffer;
    static size_t capacity;
    if (size > capacity || !buffer) {
        free(buffer);
        capacity = (size / STREAM_BYTES_MAX + 1) * STREAM_BYTES_MAX;
        buffer = aligned_alloc(PAGE_SIZE, capacity);
        MUST(buffer);
    }
    return buffer;
}

static size_t total_size(const Transfer *x) {
    size_t size = 0;
    for (size_t i = 0; i < x->part_count; i++) size += MIN(x->parts[i].iov_len, FILE_BYTES_MAX);
    return MIN(size, FILE_BYTES_MAX);
}

/* Drop what earlier attempts of this call have transferred. */
static void skip(Transfer *x, size_t size) {
    for (size_t i = 0; size && i < x->part_count; i++) {
        size_t part = MIN(size, x->parts[i].iov_len);
        x->parts[i].iov_base = (char *)x->parts[i].iov_base + part;
        x->parts[i].iov_len -= part;
        size -= part;
    }
}

static bool move_bytes(const Thread *t, const Transfer *x, char *data, size_t size) {
    struct iovec local = {data, size};
    if (!size) return true;
    return (x->writing ? process_vm_readv : process_vm_writev)(t->tid, &local, 1, x->parts, x->part_count, 0) ==
           (ssize_t)size;
}

/* Return SO_SNDTIMEO or SO_RCVTIMEO, or NEVER. */
u64 socket_timeout(int fd, bool writing) {
    struct timeval limit = {0};
    getsockopt(fd, SOL_SOCKET, writing ? SO_SNDTIMEO : SO_RCVTIMEO, &limit, &(socklen_t){sizeof limit});
    u64 timeout = limit.tv_sec * SECOND + limit.tv_usec * MICROSECOND;
    return timeout ? timeout : NEVER;
}

/* Block until the descriptor is ready, or return -EAGAIN once the socket's timeout has passed. */
long wait_on_socket(Thread *t, int fd, bool writing) {
    u64 timeout = socket_timeout(fd, writing);
    if (timed_out(t, timeout)) return -EAGAIN;
    if (t->call.executed) rewind_call(t);
    t->call.on_signal = timeout == NEVER ? RESTARTS : INTERRUPTS;
    int copy = dup(fd);
    MUST(copy >= 0);
    return watch(t, adopt_duplicate(copy), writing ? POLLOUT : POLLIN);
}

static bool may_block(const Transfer *x) {
    return !S_ISREG(x->status.st_mode) && !(x->flags & MSG_DONTWAIT) && !(fcntl(x->fd, F_GETFL) & O_NONBLOCK);
}

static void give_no_name(const Thread *t, const Transfer *x) {
    if (x->name) give(t, x->name_size, &(socklen_t){0}, sizeof(socklen_t));
}

static long send_udp(Thread *t, Transfer *x, const char *data, size_t size) {
    Socket *socket = x->socket;
    Address target = socket->peer;
    socket->node = t->process->node;
    x->flags |= MSG_NOSIGNAL;
    TRY(bind_if_needed(socket, x->fd));
    if (x->flags & MSG_PROBE) return refuse(t, "MSG_PROBE", -EOPNOTSUPP);
    if (x->flags & MSG_MORE) return refuse(t, "MSG_MORE on a UDP socket", -EOPNOTSUPP);
    if (x->name) {
        TRY(peek_address(t, socket, x->name, x->name_size, &target));
        if (!target.port) return -EINVAL;
        note_contact(t, SOCK_DGRAM, x->name, x->name_size);
        TRY(route(t, socket, &target));
    } else if (!socket->connected) {
        return -EDESTADDRREQ;
    }
    Packet packet;
    TRY(prepare_packet(t, socket, target, x->control, &packet));
    TRY(take_error(socket, x->fd));
    if (socket->shut_write) return -EPIPE;
    return send_datagram(socket, packet, data, size);
}

static long receive_udp(Thread *t, Transfer *x, char *data, size_t size) {
    Packet packet;
    TRY(take_error(x->socket, x->fd));
    long length = receive_datagram(x->socket, x->fd, data, size, x->flags, &packet);
    if (length == -EAGAIN && x->socket->shut_read && may_block(x)) {
        give_no_name(t, x);
        return 0;
    }
    if (length < 0) return length;
    if ((size_t)length > size) x->result_flags = MSG_TRUNC;
    give_packet_info(t, x->socket, &packet, &x->control);
    if (x->control.is_truncated) x->result_flags |= MSG_CTRUNC;
    TRY(give_address(t, x->socket, x->name, x->name_size, packet.source));
    return x->flags & MSG_TRUNC ? length : MIN(length, (long)size);
}

static long on_unix_socket(Transfer *x, char *data, size_t size) {
    int flags = (x->flags & ~MSG_CMSG_COMPAT) | MSG_DONTWAIT;
    if (x->socket) flags &= ~MSG_TRUNC;
    if (x->socket) flags &= ~MSG_WAITALL; /* It consumes the pending error of a Unix socket, but not that of TCP. */
    if (x->writing) return or_error(send(x->fd, data, size, flags));
    struct msghdr message = {.msg_iov = &(struct iovec){data, size}, .msg_iovlen = 1};
    long done = or_error(recvmsg(x->fd, &message, flags));
    x->result_flags = message.msg_flags;
    return done;
}

/* A call that has transferred some bytes returns their number, and leaves an error to the next call. */
static long send_tcp(Thread *t, Transfer *x, char *data, size_t size) {
    if (x->control.size) refuse(t, "control messages on a TCP socket", 0);
    if (x->flags & MSG_FASTOPEN) return lack(t, "MSG_FASTOPEN", -EOPNOTSUPP);
    if (t->call.transferred && x->socket->error) return 0;
    TRY(take_error(x->socket, x->fd));
    if (!x->socket->connected) return -EPIPE;
    return on_unix_socket(x, data, size);
}

static long receive_tcp(Thread *t, Transfer *x, char *data, size_t size) {
    Socket *socket = x->socket;
    if (!socket->connected && !socket->was_reset) return -ENOTCONN;
    give_no_name(t, x);
    long done = socket->connected ? on_unix_socket(x, data, size) : 0;
    if (done < 0 || (size_t)done == size) return done;
    if (socket->late_size) done += read_late_bytes(socket, data + done, size - done, x->flags);
    if (done || t->call.transferred || socket->got_finish) return done;
    return take_error(socket, x->fd);
}

/* The flags that are not mentioned are hints, such as MSG_MORE on TCP, or are ignored by Linux too. */
static long on_inet_socket(Thread *t, Transfer *x, char *data, size_t size) {
    if (x->flags & MSG_OOB) return refuse(t, "MSG_OOB", -EOPNOTSUPP);
    if (x->flags & MSG_ERRQUEUE && !x->writing) return -EAGAIN;
    if (x->socket->type == SOCK_DGRAM) return x->writing ? send_udp(t, x, data, size) : receive_udp(t, x, data, size);
    return x->writing ? send_tcp(t, x, data, size) : receive_tcp(t, x, data, size);
}

static long from_netlink(Thread *t, Transfer *x, char *data, size_t size) {
    long length = receive_netlink(x->fd, x->status.st_ino, data, size, x->flags);
    if (length < 0) return length;
    if ((size_t)length > size) x->result_flags = MSG_TRUNC;
    TRY(give_kernel_address(t, x->name, x->name_size));
    return x->flags & MSG_TRUNC ? length : MIN(length, (long)size);
}

static long on_socket(Thread *t, Transfer *x, char *data, size_t size) {
    if (x->reads_netlink) return from_netlink(t, x, data, size);
    if (x->socket && x->flags & MSG_ERRQUEUE) x->flags |= MSG_DONTWAIT;
    Timer *timer = x->socket ? NULL : find_timerfd(x->status.st_ino);
    Signalfd *signalfd = x->socket ? NULL : find_signalfd(x->status.st_ino);
    if (x->writing && (timer || signalfd)) return -EINVAL;
    if (timer) return read_timerfd(timer, x->fd, data, size);
    if (signalfd) return read_signalfd(t, signalfd, x->fd, data, size);
    if (!size && t->call.number == SYS_read) return 0;
    return x->socket ? on_inet_socket(t, x, data, size) : on_unix_socket(x, data, size);
}

static void mirror_output(const char *data, size_t size) {
    for (ssize_t done; size; data += done, size -= done) {
        done = write(STDOUT_FILENO, data, size);
        if (done < 0 && errno != EINTR) return; /* Nobody reads the output, which must not change the run. */
        done = MAX(done, 0);
    }
}

/* The sandbox's copy of the output is in memory, which a command that prints without end would fill. */
static void free_old_output(int fd) {
    struct stat status;
    MUST(!fstat(fd, &status));
    if (status.st_blocks * 512 > KEPT_OUTPUT_BYTES)
        MUST(!fallocate(fd, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, 0, status.st_size));
}

static off_t offset_of(const Transfer *x) {
    return x->has_offset ? x->offset : -1;
}

static long on_file(Thread *t, Transfer *x, char *data, size_t size) {
    struct iovec whole = {data, size};
    if (!x->writing) return or_error(preadv2(x->fd, &whole, 1, offset_of(x), x->options));
    long done = write_to_file(t, x->fd, whole, offset_of(x), x->options);
    bool is_output = x->status.st_dev == private_device && x->status.st_ino == output_inode;
    if (done <= 0 || (!is_output && !is_error_output(&x->status))) return done;
    note_output(done, !is_output);
    mirror_output(data, done);
    if (is_command()) free_old_output(x->fd);
    return done;
}

static bool is_random_device(const struct stat *status) {
    return S_ISCHR(status->st_mode) && (status->st_rdev == makedev(1, 8) || status->st_rdev == makedev(1, 9));
}

/* Pipes, devices, eventfds and the like. */
static long on_other(Transfer *x, char *data, size_t size) {
    if (!x->writing && is_random_device(&x->status)) {
        fill_random(data, size);
        return size;
    }
    int mode = fcntl(x->fd, F_GETFL);
    if (!(mode & O_NONBLOCK)) fcntl(x->fd, F_SETFL, mode | O_NONBLOCK);
    long done = or_error(x->writing ? write(x->fd, data, size) : read(x->fd, data, size));
    if (!(mode & O_NONBLOCK)) fcntl(x->fd, F_SETFL, mode);
    return done;
}

static long on_descriptor(Thread *t, Transfer *x, char *data, size_t size) {
    mode_t mode = x->status.st_mode;
    if (S_ISREG(mode)) return on_file(t, x, data, size);
    if (x->has_offset && !S_ISCHR(mode) && !S_ISDIR(mode)) return -ESPIPE;
    if (S_ISSOCK(mode)) return on_socket(t, x, data, size);
    return on_other(x, data, size);
}

static bool discards(const Transfer *x) {
    return x->flags & MSG_TRUNC && x->socket && x->socket->type == SOCK_STREAM;
}

/* A read from a TCP socket wakes nobody, because the engine itself retries a delivery to a full one. */
static void note_transfer(const Thread *t, const Transfer *x) {
    if (!x->socket || x->socket->type != SOCK_STREAM) {
        io_happened = true;
        return;
    }
    sockets_are_shared |= x->socket->node != t->process->node;
    if (x->writing) note_traffic(x->socket->node);
}

static bool is_stream(const Transfer *x) {
    int type = 0;
    getsockopt(x->fd, SOL_SOCKET, SO_TYPE, &type, &(socklen_t){sizeof type});
    return type == SOCK_STREAM;
}

static long attempt(Thread *t, Transfer *x) {
    bool is_file = S_ISREG(x->status.st_mode);
    size_t left = total_size(x), size = is_file ? left : MIN(left, STREAM_BYTES_MAX);
    char *data = buffer_for(size);
    if (x->writing && !move_bytes(t, x, data, size)) return -EFAULT;
    long done = on_descriptor(t, x, data, size);
    if (done == -EPIPE && !(x->flags & MSG_NOSIGNAL) && (!S_ISSOCK(x->status.st_mode) || is_stream(x)))
        send_signal(t->process, t->tid, &(siginfo_t){.si_signo = SIGPIPE, .si_code = SI_QUEUE});
    if (done < 0) return done;
    if (!is_file) note_transfer(t, x);
    struct iovec moved = {data, MIN((size_t)done, size)};
    if (size) flow_transfer(t, x->socket, x->writing, (u64)x->parts->iov_base, moved);
    if (x->writing) digest_written(data, done);
    else if (!discards(x) && !move_bytes(t, x, data, MIN((size_t)done, size))) return -EFAULT;
    return done;
}

static bool wants_all(const Transfer *x) {
    return x->writing || (x->flags & MSG_WAITALL && !(x->flags & MSG_PEEK) && is_stream(x));
}

/* Polling cannot wait for more data while some is there. */
static bool is_short_peek(const Transfer *x, long done, size_t size) {
    if (!x->socket || x->socket->type != SOCK_STREAM || tcp_state(x->socket) != TCP_ESTABLISHED) return false;
    return x->flags & MSG_WAITALL && x->flags & MSG_PEEK && done > 0 && (size_t)done < size && may_block(x);
}

static long transfer_on(Thread *t, Transfer *x) {
    size_t size = total_size(x);
    skip(x, t->call.transferred);
    long done = attempt(t, x);
    if (!x->writing && is_short_peek(x, done, size)) refuse(t, "MSG_PEEK and MSG_WAITALL", 0);
    if (done > 0) t->call.transferred += done;
    bool is_short = done > 0 && wants_all(x) && t->call.transferred < size;
    if ((done == -EAGAIN || is_short) && may_block(x)) {
        io_happened = true;
        done = wait_on_socket(t, x->fd, x->writing);
        if (done == BLOCK) return BLOCK;
    }
    return t->call.transferred ? (long)t->call.transferred : done;
}

static bool has_received_control(const Thread *t, const Transfer *x) {
    struct msghdr message;
    return !x->writing && x->message && peek(t, x->message, &message, sizeof message) && message.msg_controllen;
}

/* Names, credentials and descriptors on Unix and netlink sockets must pass through the thread itself. They belong to
 * the first bytes, so the engine transfers the rest of a stream. */
static long in_thread(Thread *t, Transfer *x) {
    u64 *args = t->call.args;
    int flags = x->flags | MSG_DONTWAIT;
    long done;
    if (x->writing && x->name) TRY(check_unix_address(t, x->name, x->name_size));
    if (x->message) done = native_as(t, x->writing ? SYS_sendmsg : SYS_recvmsg, args[0], x->message, flags, 0);
    else done = native_as(t, t->call.number, args[0], args[1], args[2], flags);
    if (done == -EAGAIN && may_block(x)) return wait_on_socket(t, x->fd, x->writing);
    if (done <= 0 || (size_t)done >= total_size(x) || !wants_all(x) || !may_block(x)) return done;
    if (has_received_control(t, x)) return done;
    t->call.transferred = done;
    return transfer_on(t, x);
}

/* Return the call's result, and set `by_engine` unless the kernel has filled in the thread's structures. */
static long transfer(Thread *t, Transfer *x, bool needs_socket, bool *by_engine) {
    x->fd = use_duplicate(t, x->number);
    if (x->fd < 0) return -EBADF;
    x->status = status_of_duplicate(x->fd);
    bool is_socket = S_ISSOCK(x->status.st_mode);
    x->socket = is_socket ? find_socket(x->status.st_ino) : NULL;
    if (is_socket && !x->socket) x->reads_netlink = !x->writing && is_netlink(x->fd);
    *by_engine = x->socket || x->reads_netlink || !(x->name || x->control.size) || t->call.transferred;
    long result;
    if (needs_socket && !is_socket) result = -ENOTSOCK;
    else if (x->status.st_dev == proc_device) result = native(t); /* The kernel checks who writes these files. */
    else result = *by_engine ? transfer_on(t, x) : in_thread(t, x);
    if (!x->socket && t->call.transferred && x->result_flags & MSG_CTRUNC)
        refuse(t, "MSG_WAITALL and a later control message", 0);
    release_duplicate(x->fd);
    return result;
}

static long peek_parts(const Thread *t, Transfer *x, u64 address, u64 count) {
    if (count > LENGTH(parts)) return -EINVAL;
    x->parts = parts;
    x->part_count = count;
    return peek(t, address, parts, count * sizeof *parts) ? 0 : -EFAULT;
}

/* read and write, and their forms with vectors, offsets and flags */
long call_read_write(Thread *t) {
    u64 *args = t->call.args;
    long number = t->call.number;
    bool has_options = number == SYS_preadv2 || number == SYS_pwritev2;
    bool is_plain = number == SYS_read || number == SYS_write;
    struct iovec whole = {(void *)args[1], args[2]};
    Transfer x = {.number = args[0], .offset = args[3], .parts = &whole, .part_count = 1};
    x.writing = strstr(call_name(number), "write");
    x.has_offset = !is_plain && number != SYS_readv && number != SYS_writev;
    if (has_options) {
        x.has_offset = x.offset != -1;
        x.options = args[5];
    }
    if (x.has_offset && x.offset < 0) return -EINVAL;
    if (x.options & RWF_NOWAIT) return lack(t, "RWF_NOWAIT", -EOPNOTSUPP); /* It would reveal the host's cache. */
    if (!is_plain && number != SYS_pread64 && number != SYS_pwrite64)
        TRY(peek_parts(t, &x, args[1], (unsigned)args[2]));
    return transfer(t, &x, false, &(bool){0});
}

/* sendto and recvfrom */
long call_send_receive(Thread *t) {
    u64 *args = t->call.args;
    struct iovec whole = {(void *)args[1], args[2]};
    Transfer x = {.writing = t->call.number == SYS_sendto,
                  .number = args[0],
                  .flags = args[3],
                  .parts = &whole,
                  .part_count = 1,
                  .name = args[4],
                  .name_size = args[5]};
    return transfer(t, &x, true, &(bool){0});
}

static long transfer_message(Thread *t, bool writing, u64 address, int flags) {
    struct msghdr message;
    if (flags & MSG_CMSG_COMPAT) return -EINVAL;
    if (!peek(t, address, &message, sizeof message)) return -EFAULT;
    Transfer x = {.writing = writing,
                  .number = t->call.args[0],
                  .flags = flags,
                  .message = address,
                  .name = (u64)message.msg_name,
                  .name_size = writing ? message.msg_namelen : address + offsetof(struct msghdr, msg_namelen),
                  .control = {.address = (u64)message.msg_control, .size = message.msg_controllen}};
    bool by_engine = false;
    if (message.msg_iovlen > IOV_MAX) return -EMSGSIZE;
    TRY(peek_parts(t, &x, (u64)message.msg_iov, message.msg_iovlen));
    long result = transfer(t, &x, true, &by_engine);
    if (result >= 0 && by_engine && !writing) {
        x.result_flags |= flags & MSG_CMSG_CLOEXEC;
        poke(t, address + offsetof(struct msghdr, msg_controllen), &x.control.used, sizeof x.control.used);
        poke(t, address + offsetof(struct msghdr, msg_flags), &x.result_flags, sizeof x.result_flags);
    }
    return result;
}

/* sendmsg and recvmsg */
long call_message(Thread *t) {
    return transfer_message(t, t->call.number == SYS_sendmsg, t->call.args[1], t->call.args[2]);
}

static u64 current_message(const Call *call) {
    return call->args[1] + call->messages * sizeof(struct mmsghdr);
}

static long give_length(const Thread *t, unsigned length) {
    return give(t, current_message(&t->call) + offsetof(struct mmsghdr, msg_len), &length, sizeof length);
}

/* Return the result of a sendmmsg or recvmmsg that a signal interrupts, or 0 if it has transferred nothing. */
long count_messages(const Thread *t) {
    return t->call.messages + (t->call.transferred && !give_length(t, t->call.transferred));
}

/* An error after the first message is left to the next call. */
static void defer_error(const Thread *t, int error) {
    int fd = borrow(t, t->call.args[0]);
    Socket *socket = socket_of(fd);
    close(fd);
    if (socket && error != EAGAIN) socket->error = error;
}

static size_t size_of_message(const Thread *t, u64 address) {
    struct msghdr message;
    Transfer x;
    if (!peek(t, address, &message, sizeof message) || peek_parts(t, &x, (u64)message.msg_iov, message.msg_iovlen))
        return 0;
    return total_size(&x);
}

/* sendmmsg and recvmmsg. As in Linux, each message waits by itself, and the timeout is checked only after one. */
long call_messages(Thread *t) {
    Call *call = &t->call;
    bool writing = call->number == SYS_sendmmsg;
    u64 timeout_address = writing ? 0 : call->args[4], timeout;
    TRY(peek_time(t, timeout_address, 1, &timeout));
    u64 duration = virtual_duration(t->process->node, timeout),
        end = duration == NEVER ? NEVER : call->began + duration;
    unsigned count = writing ? MIN((unsigned)call->args[2], IOV_MAX) : (unsigned)call->args[2];
    while (call->messages < count) {
        int flags = call->args[3];
        if (!writing && call->messages && flags & MSG_WAITFORONE) flags |= MSG_DONTWAIT;
        u64 message = current_message(call);
        long size = transfer_message(t, writing, message, writing ? flags : flags & ~MSG_WAITFORONE);
        if (size == BLOCK || (size < 0 && !call->messages)) return size;
        if (size < 0 && !writing) defer_error(t, -size);
        if (size < 0) break;
        TRY(give_length(t, size));
        call->messages++;
        call->transferred = 0;
        call->retrying = false; /* The socket's own timeout starts again. */
        if (end <= NOW + MESSAGE_NS || (writing && (size_t)size < size_of_message(t, message))) break;
    }
    if (call->messages && end != NEVER) TRY(give_time(t, timeout_address, time_left(end - MIN(end, MESSAGE_NS)), 1));
    return call->messages;
}

static long send_from(Thread *t, Transfer *x, int source, u64 count) {
    u64 *args = t->call.args;
    off_t offset = lseek(source, 0, SEEK_CUR);
    if (args[2] && !peek(t, args[2], &offset, sizeof offset)) return -EFAULT;
    char *data = buffer_for(STREAM_BYTES_MAX);
    long size = pread(source, data, MIN(count, STREAM_BYTES_MAX), offset);
    if (size < 0) return errno == ESPIPE ? -EINVAL : -errno;
    int flags = fcntl(x->fd, F_GETFL);
    if ((flags & O_ACCMODE) == O_RDONLY) return -EBADF;
    if (flags & O_APPEND && !S_ISFIFO(x->status.st_mode)) return -EINVAL;
    if (!size) return 0;
    struct stat origin;
    MUST(!fstat(source, &origin));
    if (is_random_device(&origin)) fill_random(data, size);
    x->socket = socket_of(x->fd);
    long done = on_descriptor(t, x, data, size);
    if (done == -EAGAIN && may_block(x)) return wait_on_socket(t, x->fd, true);
    if (done < 0) return done;
    digest_written(data, done);
    flow_transfer(t, x->socket, true, 0, (struct iovec){data, done});
    io_happened = true;
    offset += done;
    if (!args[2]) lseek(source, offset, SEEK_SET);
    TRY(give(t, args[2], &offset, sizeof offset));
    return done;
}

/* A copy between regular files continues until the source ends. */
static long send_all_from(Thread *t, Transfer *x, int source) {
    struct stat origin;
    MUST(!fstat(source, &origin));
    u64 count = t->call.args[3], sent = 0;
    if (!S_ISREG(x->status.st_mode) || !S_ISREG(origin.st_mode)) return send_from(t, x, source, count);
    do {
        long done = send_from(t, x, source, count - sent);
        if (done <= 0) return sent ? (long)sent : done;
        sent += done;
    } while (sent < count);
    return sent;
}

long call_sendfile(Thread *t) {
    Transfer x = {.writing = true, .number = t->call.args[0], .fd = borrow(t, t->call.args[0])};
    int source = borrow(t, t->call.args[1]);
    long result = source < 0 || fstat(x.fd, &x.status) ? -EBADF : send_all_from(t, &x, source);
    close(source);
    close(x.fd);
    return result;
}
