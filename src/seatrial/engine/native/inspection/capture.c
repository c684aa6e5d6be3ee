/* The capture of network traffic that messages.py reads. Its lines are:
 *
 *   sent NUMBER TIME KIND NODE ADDRESS NODE ADDRESS SIZE HEX
 *   arrived NUMBER TIME
 *   lost NUMBER TIME
 */
#include "inspection/inspection.h"
#include "network/network.h"

static FILE *capture;
static u64 count;
static Map peer_nodes; /* By socket: 1 + the node at the other end. */

void open_capture(void) {
    if (!options.capture) return;
    capture = fopen(options.capture, "we");
    if (!capture) fail("cannot write %s: %s", options.capture, strerror(errno));
}

bool close_capture(void) {
    return !capture || !fclose(capture);
}

void print_address(FILE *out, Address address) {
    uint32_t ip = address.ip;
    if (address.is_ipv6) fprintf(out, "[%s]:%u", ip ? "::1" : "::", address.port);
    else fprintf(out, "%u.%u.%u.%u:%u", ip >> 24, ip >> 16 & 255, ip >> 8 & 255, ip & 255, address.port);
}

static void print_party(Party party) {
    fprintf(capture, " %d ", party.node);
    print_address(capture, party.address);
}

/* Return the message's number. `kind` is "connect", "data", "close", "reset" or "udp". */
u64 log_sent(const char *kind, Party from, Party to, const void *data, size_t size) {
    static const char digits[] = "0123456789abcdef";
    if (!capture) return 0;
    count++;
    fprintf(capture, "sent %lu %lu %s", count, NOW, kind);
    print_party(from);
    print_party(to);
    fprintf(capture, " %zu ", size);
    const unsigned char *bytes = data;
    for (size_t i = 0; i < MIN(size, options.capture_bytes); i++) {
        fputc_unlocked(digits[bytes[i] >> 4], capture);
        fputc_unlocked(digits[bytes[i] & 15], capture);
    }
    fputc('\n', capture);
    return count;
}

u64 log_segment(const char *kind, const Socket *from, const Socket *to, const void *data, size_t size) {
    return log_sent(kind, (Party){from->node, from->own}, (Party){to->node, to->own}, data, size);
}

void log_fate(u64 message, bool arrived) {
    if (capture) fprintf(capture, "%s %lu %lu\n", arrived ? "arrived" : "lost", message, NOW);
}

void log_connection(const Socket *client, const Socket *server) {
    u64 message = log_segment("connect", client, server, "", 0);
    log_fate(message, true);
    if (!options.trace && !options.flow) return;
    map_put(&peer_nodes, 0, client->id, (void *)(server->node + 1l));
    map_put(&peer_nodes, 0, server->id, (void *)(client->node + 1l));
}

/* Return the node at the other end of a TCP connection, or -1. */
int peer_node(const Socket *socket) {
    return (long)map_get(&peer_nodes, 0, socket->id) - 1;
}
