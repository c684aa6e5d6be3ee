/* The state of the links between nodes, and the time that data takes on them. */
#include "network/network.h"
#include "holds/holds.h"

#define LATENCY_NS_MIN (100 * MICROSECOND)
#define LATENCY_NS_SPREAD (400 * MICROSECOND)

static Link links[NODES][NODES];

Link *link_between(int from, int to) {
    return &links[from][to];
}

int link_end(const Socket *socket) {
    return socket->is_forwarded ? CLIENTS : socket->node;
}

bool straggles(const Link *link) {
    return link->settings[LINK_STRAGGLERS] && draw(NETWORK, MILLION) < link->settings[LINK_STRAGGLERS];
}

u64 arrival_time(Link *link, size_t size) {
    const u64 *settings = link->settings;
    u64 sent = NOW, delay = settings[LINK_LATENCY] + draw(NETWORK, 2 * settings[LINK_JITTER]);
    delay -= MIN(delay, settings[LINK_JITTER]);
    if (straggles(link)) delay += draw(NETWORK, settings[LINK_STRAGGLE]);
    if (settings[LINK_RATE]) {
        sent = MAX(NOW, link->busy_until) + size * SECOND / settings[LINK_RATE];
        link->busy_until = sent;
    }
    link->counters[BYTES_SENT] += size;
    if (delay || sent > NOW) link->counters[BYTES_DELAYED] += size;
    if (is_command()) return sent + delay_on_loopback(); /* Usually, the data is there when the sender returns. */
    return sent + delay + LATENCY_NS_MIN + draw(NETWORK, LATENCY_NS_SPREAD);
}

long set_link(int from, int to, u64 setting, u64 value) {
    if (setting >= LINK_SETTINGS) return -EINVAL;
    links[from][to].settings[setting] = value;
    if (setting == LINK_RATE) links[from][to].busy_until = NOW;
    review_all_connections();
    return 0;
}
