/* The simulated IPv4 network. A program's TCP or UDP socket is really a Unix socket, which has no timers. The engine
 * carries its data with a seeded latency, and applies the faults of the link between the two nodes. */
#pragma once
#include "engine.h"

#include <netinet/in.h>
#include <sys/un.h>

typedef struct {
    uint32_t ip; /* Both in host byte order. */
    uint16_t port;
} Address;

typedef struct Socket {
    u64 id, inode; /* The inode number that programs see. */
    int type, node;
    int error; /* Reported once, by the next call. */
    Address own, peer;
    bool bound, listening, connected, reuses_port, aborts_on_close;
    struct Socket *next_bound;
    struct Socket *next_pending; /* From a listener: the connections that it has not accepted yet, oldest first. */
    struct Option *options;
} Socket;

typedef enum { LINK_HELD, LINK_RESETS, LINK_LATENCY, LINK_JITTER, LINK_RATE, LINK_SETTINGS } LinkSetting;
typedef enum { BYTES_HELD, BYTES_DELAYED, CONNECTIONS_RESET, PACKETS_LOST, UNIX_CONTACTS, LINK_COUNTERS } LinkCounter;

/* One direction between two nodes. The rate is in bytes per second, and 0 means unlimited. */
typedef struct {
    u64 settings[LINK_SETTINGS], counters[LINK_COUNTERS], busy_until;
} Link;

/* links.c */
Link *link_between(int from, int to);
u64 arrival_time(Link *link, size_t size);
long set_link(int from, int to, u64 setting, u64 value);

/* addresses.c */
extern bool separate_hosts;
long peek_address(const Thread *t, u64 address, u64 size, Address *out);
long give_address(const Thread *t, u64 address, u64 size_address, Address value);
bool is_local(Address address);
struct sockaddr_un name_of(const Socket *socket);
uint32_t source_ip(int node, Address target);
Address fresh_address(const Socket *socket, uint32_t ip);
long bind_socket(Socket *socket, int fd, Address address);
void write_listeners(FILE *out, int node);
Socket *find_receiver(const Socket *sender, Address address);

/* sockets.c and socket_options.c */
Socket *new_socket(int type, int node);
Socket *find_socket(ino_t inode);
Socket *socket_of(int fd);
Handler call_socket, call_bind, call_listen, call_connect, call_accept, call_socket_name, call_setsockopt,
    call_getsockopt;

/* tcp.c */
extern u64 next_segment;
long open_connection(Socket *client, int fd, Address target);
void collect_segments(void);
void deliver_segments(void);
void reset_connections(int from, int to);

/* udp.c */
extern u64 next_datagram;
long send_datagram(Socket *socket, int fd, Address target, const void *data, size_t size);
long receive_datagram(int fd, void *data, size_t size, int flags, Address *source);
void deliver_datagrams(void);
