/* When one side of a TCP connection gives up: after retransmissions, TCP_USER_TIMEOUT or keepalive probes. */
#include "network/network.h"

#define RETRANSMISSION_NS (400 * MILLISECOND) /* Linux counts from the first retransmission, after a loss probe. */
#define ALL_RETRIES_NS (924600 * MILLISECOND) /* With the default of net.ipv4.tcp_retries2. */

static u64 user_timeout(const Socket *socket) {
    return option_of(socket, SOL_TCP, TCP_USER_TIMEOUT) * MILLISECOND;
}

/* A receiver that does not read still answers, so only TCP_USER_TIMEOUT limits the wait for it. */
static u64 retransmission_deadline(const Socket *socket, const TcpTimers *timers) {
    u64 timeout = user_timeout(socket);
    if (!timeout && timers->is_cut) timeout = ALL_RETRIES_NS;
    if (!timeout) return NEVER;
    return timers->unacknowledged_since + RETRANSMISSION_NS + timeout;
}

static u64 idle_time(const Socket *socket) {
    return option_of(socket, SOL_TCP, TCP_KEEPIDLE) * SECOND;
}

static bool has_probed_enough(const Socket *socket, const TcpTimers *timers) {
    u64 timeout = user_timeout(socket);
    if (timeout) return timers->probes && NOW - timers->heard_at >= timeout;
    return timers->probes >= option_of(socket, SOL_TCP, TCP_KEEPCNT);
}

static int run_keepalive(const Socket *socket, TcpTimers *timers, u64 *next) {
    u64 interval = option_of(socket, SOL_TCP, TCP_KEEPINTVL) * SECOND;
    u64 due = timers->probes ? timers->probed_at + interval : timers->heard_at + idle_time(socket);
    if (due > NOW) {
        *next = MIN(*next, due);
        return 0;
    }
    if (has_probed_enough(socket, timers)) return ETIMEDOUT;
    if (timers->is_cut) {
        timers->probes++;
        timers->probed_at = NOW;
        *next = MIN(*next, NOW + interval);
        return 0;
    }
    if (timers->peer_is_gone) return ECONNRESET;
    note_answer(timers);
    return 0;
}

void note_answer(TcpTimers *timers) {
    timers->heard_at = NOW;
    timers->probes = 0;
}

static bool is_healthy(const TcpTimers *timers) {
    return !timers->is_cut && !timers->peer_is_gone && !timers->probes;
}

/* Probes on a healthy connection change nothing, so they are accounted for only when that state ends. */
void set_path_state(const Socket *socket, TcpTimers *timers, bool is_cut, bool peer_is_gone) {
    bool was_healthy = is_healthy(timers);
    timers->is_cut = is_cut;
    timers->peer_is_gone = peer_is_gone;
    if (was_healthy && !is_healthy(timers)) timers->heard_at = NOW - (NOW - timers->heard_at) % idle_time(socket);
}

/* Return the error with which the connection ends now. Otherwise return 0, and lower `next` to the next check. */
int run_tcp_timers(const Socket *socket, TcpTimers *timers, u64 *next) {
    if (timers->unacknowledged_since != NEVER) {
        u64 deadline = retransmission_deadline(socket, timers);
        if (deadline <= NOW) return ETIMEDOUT;
        *next = MIN(*next, deadline);
        return 0;
    }
    if (is_healthy(timers) || !option_of(socket, SOL_SOCKET, SO_KEEPALIVE)) return 0;
    return run_keepalive(socket, timers, next);
}
