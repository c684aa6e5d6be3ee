/* Waiting for descriptors. The engine polls its own duplicates, so it needs no model of files or of epoll. */
#include "calls/calls.h"
#include "network/network.h"

#include <sys/epoll.h>
#include <sys/sysmacros.h>

#define EVENTS_MAX 1024 /* The kernel keeps further events for the next call. */
#define DESCRIPTORS_MAX (1 << 20)

/* Take over the caller's use of a duplicate, and block the thread until it is ready. */
long watch(Thread *t, int fd, short events) {
    if (t->watched_count == t->watched_capacity) {
        t->watched_capacity = 2 * t->watched_count + 1;
        t->watched = resize(t->watched, t->watched_capacity, sizeof *t->watched);
    }
    t->watched[t->watched_count++] = (struct pollfd){fd, events, 0};
    return BLOCK;
}

void unwatch(Thread *t) {
    for (; t->watched_count; t->watched_count--) release_duplicate(t->watched[t->watched_count - 1].fd);
}

static int poll_now(struct pollfd *list, size_t count) {
    for (;;) {
        int ready = poll(list, count, 0);
        if (ready >= 0) return ready;
        MUST(errno == EINTR);
    }
}

static bool may_be_ready(const Thread *t) {
    return t->blocked && t->watched_count && may_have_woken(t->process->node);
}

/* All descriptors belong to the sandbox, so their readiness changes only through the engine's own steps. */
void wake_ready_threads(void) {
    static struct pollfd *all;
    static size_t capacity;
    size_t count = 0;
    EACH_THREAD(t) {
        if (!may_be_ready(t)) continue;
        if (count + t->watched_count > capacity) {
            capacity = 2 * (count + t->watched_count);
            all = resize(all, capacity, sizeof *all);
        }
        memcpy(all + count, t->watched, t->watched_count * sizeof *all);
        count += t->watched_count;
    }
    if (!count || !poll_now(all, count)) return;
    count = 0;
    EACH_THREAD(t) {
        if (!may_be_ready(t)) continue;
        for (size_t i = 0; i < t->watched_count; i++)
            if (all[count + i].revents) t->blocked = false;
        if (!t->blocked && is_command()) delay_wake_up(t); /* Its data has had no latency. */
        count += t->watched_count;
    }
}

static u64 from_milliseconds(int timeout) {
    return timeout < 0 ? NEVER : timeout * MILLISECOND;
}

/* Only the kernel's list of an epoll instance's entries tells which socket an event belongs to. */
static void correct_socket_events(int epoll, struct epoll_event *events, int count) {
    char path[64], line[256];
    snprintf(path, sizeof path, "/proc/self/fdinfo/%d", epoll);
    FILE *entries = fopen(path, "r");
    MUST(entries);
    while (fgets(line, sizeof line, entries)) {
        unsigned asked, device;
        u64 data, inode;
        if (sscanf(line, "tfd: %*d events: %x data: %lx pos:%*d ino:%lx sdev:%x", &asked, &data, &inode, &device) != 4)
            continue;
        const Socket *socket = device == minor(socket_device) ? find_socket(inode) : NULL;
        if (!socket || !socket->was_reset) continue;
        for (int i = 0; i < count; i++) {
            if (events[i].data.u64 == data && events[i].events & EPOLLHUP)
                events[i].events |= socket_events(socket, asked, events[i].events);
        }
    }
    fclose(entries);
}

static bool has_hang_up(const struct epoll_event *events, int count) {
    for (int i = 0; i < count; i++)
        if (events[i].events & EPOLLHUP) return true;
    return false;
}

long call_epoll_wait(Thread *t) {
    static struct epoll_event events[EVENTS_MAX];
    u64 *args = t->call.args, timeout = from_milliseconds(args[3]);
    if (t->call.number != SYS_epoll_wait) t->call.mask_address = args[4];
    long error = t->call.number == SYS_epoll_pwait2 ? peek_time(t, args[3], 1, &timeout) : 0;
    if (error) return error;
    int fd = use_duplicate(t, args[0]), count = epoll_wait(fd, events, MIN((int)args[2], EVENTS_MAX), 0);
    if (count < 0) count = -errno;
    if (!count && !timed_out(t, timeout)) return watch(t, fd, POLLIN);
    if (has_hang_up(events, count)) correct_socket_events(fd, events, count);
    release_duplicate(fd);
    if (count <= 0) return count;
    if (!poke(t, args[1], events, count * sizeof *events)) return -EFAULT;
    return count;
}

/* Fill in `revents`, and return the number of ready entries. The thread then watches all of them. */
static long poll_for(Thread *t, struct pollfd *list, size_t count) {
    long ready = 0;
    for (size_t i = 0; i < count; i++) {
        int fd = use_duplicate(t, list[i].fd);
        refresh_signalfd(t, fd);
        watch(t, fd, list[i].events);
    }
    poll_now(t->watched, count);
    for (size_t i = 0; i < count; i++) {
        list[i].revents = list[i].fd >= 0 && t->watched[i].fd < 0 ? POLLNVAL : t->watched[i].revents;
        const Socket *socket = t->watched[i].revents ? socket_of(t->watched[i].fd) : NULL;
        if (socket) list[i].revents = socket_events(socket, list[i].events, list[i].revents);
        ready += list[i].revents != 0;
    }
    return ready;
}

long call_poll(Thread *t) {
    static struct pollfd *list;
    u64 *args = t->call.args, count = (unsigned)args[1], timeout = from_milliseconds(args[2]);
    if (t->call.number == SYS_ppoll) {
        t->call.mask_address = args[3];
        TRY(peek_time(t, args[2], 1, &timeout));
    }
    if (count > DESCRIPTORS_MAX) return -EINVAL;
    list = resize(list, count, sizeof *list);
    if (!peek(t, args[0], list, count * sizeof *list)) return -EFAULT;
    long ready = poll_for(t, list, count);
    if (!ready && !timed_out(t, timeout)) return BLOCK;
    return poke(t, args[0], list, count * sizeof *list) ? ready : -EFAULT;
}

/* For each of the three sets of select: the event that it asks for, and the events that satisfy it. */
static const short asked[] = {POLLIN, POLLOUT, POLLPRI};
static const short satisfying[] = {POLLIN | POLLHUP | POLLERR, POLLOUT | POLLERR, POLLPRI};
static unsigned char sets[3][DESCRIPTORS_MAX / 8];

static long select_ready(Thread *t, int limit) {
    static struct pollfd *list;
    size_t count = 0;
    long ready = 0;
    list = resize(list, limit, sizeof *list);
    for (int fd = 0; fd < limit; fd++) {
        list[count] = (struct pollfd){fd, 0, 0};
        for (int set = 0; set < 3; set++)
            if (sets[set][fd / 8] >> fd % 8 & 1) list[count].events |= asked[set];
        count += list[count].events != 0;
    }
    poll_for(t, list, count);
    for (size_t i = 0; i < count; i++) {
        if (list[i].revents & POLLNVAL) return -EBADF;
        long before = ready;
        for (int set = 0; set < 3; set++) {
            if (list[i].events & asked[set] && list[i].revents & satisfying[set]) ready++;
            else sets[set][list[i].fd / 8] &= ~(1 << list[i].fd % 8);
        }
        if (list[i].revents && ready == before) { /* A hang-up that select ignores must not wake the thread. */
            release_duplicate(t->watched[i].fd);
            t->watched[i].fd = -1;
        }
    }
    return ready;
}

long call_select(Thread *t) {
    u64 *args = t->call.args, unit = t->call.number == SYS_select ? MICROSECOND : 1, timeout;
    int limit = MIN((int)args[0], DESCRIPTORS_MAX);
    if (limit < 0) return -EINVAL;
    if (unit == 1 && args[5] && !peek(t, args[5], &t->call.mask_address, sizeof(u64))) return -EFAULT;
    TRY(peek_time(t, args[4], unit, &timeout));
    size_t bytes = (limit + 63) / 64 * 8;
    for (int set = 0; set < 3; set++) {
        memset(sets[set], 0, bytes);
        if (args[1 + set] && !peek(t, args[1 + set], sets[set], bytes)) return -EFAULT;
    }
    long ready = select_ready(t, limit);
    if (ready < 0) return ready;
    if (!ready && !timed_out(t, timeout)) return BLOCK;
    for (int set = 0; set < 3; set++) give(t, args[1 + set], sets[set], bytes);
    if (t->call.retrying) give_time(t, args[4], time_left(t->call.deadline), unit);
    return ready;
}
