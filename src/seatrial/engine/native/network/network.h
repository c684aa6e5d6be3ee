/* The simulated loopback network. A program's TCP or UDP socket is really a Unix socket, which has no timers. The
 * engine carries its data with a seeded latency, and applies the faults of the link between the two nodes. */
#pragma once
#include "threads/threads.h"

#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/un.h>

typedef struct {
    uint32_t ip; /* Both in host byte order. */
    uint16_t port;
    bool is_ipv6; /* INADDR_ANY then stands for ::, and INADDR_LOOPBACK for ::1. A mapped address counts as IPv4. */
} Address;

typedef struct Socket {
    u64 id, inode; /* The inode number that programs see. */
    int family, type, node;
    int error; /* Reported once, by the next call. */
    Address own, peer;
    bool is_forwarded; /* It has connected to an address for clients. */
    bool bound, listening, connected;
    bool chose_ip;   /* It was bound to a particular address. */
    bool connecting; /* A connect that did not block has yet to report its result. */
    bool shut_read, shut_write, got_finish, was_reset;
    struct linger linger;
    struct End *end;  /* Its side of a TCP connection, for as long as that exists. */
    char *late_bytes; /* What TCP has received after SHUT_RD. The Unix socket takes no more then. */
    size_t late_size;
    struct Datagram *received;
    long received_bytes;
    int wakeups;
    int timestamps; /* SO_TIMESTAMP, SO_TIMESTAMPNS or 0. Each of these options replaces the other. */
    struct Socket *next_bound;
    struct Socket *next_pending; /* From a listener: the connections that it has not accepted yet, oldest first. */
    struct Option *options;
} Socket;

typedef enum {
    LINK_HELD,
    LINK_RESETS,
    LINK_LATENCY,
    LINK_JITTER,
    LINK_RATE,
    LINK_STRAGGLERS, /* The share of the messages that are late, in millionths. */
    LINK_STRAGGLE,   /* Their longest delay. */
    LINK_RESUME,     /* The longest time from the end of a hold to the first delivery on a connection. */
    LINK_SETTINGS
} LinkSetting;
typedef enum {
    BYTES_HELD,
    BYTES_DELAYED,
    CONNECTIONS_RESET,
    PACKETS_LOST,
    UNIX_CONTACTS,
    PACKETS_DROPPED, /* At random, whereas a cut loses all. */
    PACKETS_DUPLICATED,
    BYTES_SENT,
    LINK_COUNTERS
} LinkCounter;

/* One direction between two nodes. The rate is in bytes per second, and 0 means unlimited. */
typedef struct {
    u64 settings[LINK_SETTINGS], counters[LINK_COUNTERS], busy_until, last_arrival, last_sent, last_delivered;
} Link;

/* links.c */
#define CLIENTS (NODES - 1) /* The end of a link at which the forwarded connections begin. */
int link_end(const Socket *socket);
Link *link_between(int from, int to);
bool straggles(const Link *link);
u64 arrival_time(Link *link, size_t size);
long set_link(int from, int to, u64 setting, u64 value);

/* addresses.c */
extern bool separate_hosts;
long peek_address(const Thread *t, const Socket *socket, u64 address, socklen_t size, Address *out);
long give_address(const Thread *t, const Socket *socket, u64 address, u64 size_address, Address value);
bool is_same_address(Address first, Address second);
bool is_local(Address address);
long route(const Thread *t, const Socket *socket, Address *target);
void add_forwarding(Address from, Address to);
Address forwarded(Address target);
struct sockaddr_un name_of(const Socket *socket);
struct in6_addr to_ipv6(Address address);
Address default_source(const Socket *socket, Address target);
Address source_address(const Socket *socket, Address target);
Address with_fresh_port(const Socket *socket, Address address);
bool is_address_taken(const Socket *socket, Address address);
long bind_socket(Socket *socket, int fd, Address address);
long bind_if_needed(Socket *socket, int fd);
bool has_foreign_listener(int node, Address address);
void write_listeners(FILE *out, int node, int family);
Socket *find_receiver(const Socket *sender, Address source, Address target);

/* sockets.c */
typedef long SocketHandler(Thread *t, Socket *socket, int fd);
extern dev_t socket_device;
Socket *new_socket(int family, int type, int node);
Socket *find_socket(ino_t inode);
Socket *socket_of(int fd);
long with_socket(Thread *t, SocketHandler *handler);
long take_error(Socket *socket, int fd);
unsigned socket_events(const Socket *socket, unsigned asked, unsigned events);
SocketHandler control_socket;
Handler call_socket, call_bind, call_listen, call_connect, call_accept, call_socket_name, call_shutdown, call_close;

/* socket_options.c */
extern bool any_socket_lingers;
int option_of(const Socket *socket, int level, int name);
void inherit_options(Socket *accepted, const Socket *listener);
void inherit_kernel_options(int accepted, int listener);
Handler call_setsockopt, call_getsockopt;

/* unix_sockets.c */
long check_unix_address(Thread *t, u64 address, socklen_t size);
long connect_unix(Thread *t, int fd);

/* tcp_timers.c */
typedef struct {
    u64 unacknowledged_since; /* NEVER if the peer has acknowledged everything. */
    u64 heard_at, probed_at;
    int probes; /* The keepalive probes that the peer has not answered. */
    bool is_cut, peer_is_gone;
} TcpTimers;
void note_answer(TcpTimers *timers);
void set_path_state(const Socket *socket, TcpTimers *timers, bool is_cut, bool peer_is_gone);
int run_tcp_timers(const Socket *socket, TcpTimers *timers, u64 *next);

/* tcp.c */
extern u64 next_segment;
void review_connection(struct End *end);
void review_all_connections(void);
long open_connection(Socket *client, int fd, Address dialed);
int tcp_state(const Socket *socket);
void describe_connection(const Socket *socket, struct tcp_info *info);
size_t unacknowledged_bytes(const Socket *socket);
long read_late_bytes(Socket *socket, char *data, size_t size, int flags);
bool is_closing(const Socket *socket);
void collect_segments(void);
void deliver_segments(void);
void reset_connections(int from, int to);

/* packet_info.c */
typedef struct {
    Address source, target;
    int interface;
    uint8_t traffic_class, hops;
    u64 arrived; /* On the receiver's clock. */
} Packet;
typedef struct {
    u64 address; /* In the thread's memory. */
    size_t size, used;
    bool is_truncated;
} ControlBuffer;
long prepare_packet(const Thread *t, const Socket *socket, Address target, ControlBuffer control, Packet *packet);
void note_arrival(const Socket *socket, Packet *packet);
void give_packet_info(const Thread *t, const Socket *socket, const Packet *packet, ControlBuffer *control);

/* udp.c */
extern u64 next_datagram;
long send_datagram(Socket *socket, Packet packet, const void *data, size_t size);
long receive_datagram(Socket *socket, int fd, void *data, size_t size, int flags, Packet *packet);
size_t next_datagram_size(const Socket *socket);
void drain_wakeups(Socket *socket, int fd);
void drop_datagrams(Socket *socket);
void deliver_datagrams(void);

/* netlink.c */
bool is_netlink(int fd);
long receive_netlink(int fd, ino_t inode, void *data, size_t size, int flags);
long give_kernel_address(const Thread *t, u64 address, u64 size_address);

/* ethernet.c */
#define ETHERNET_INDEX 100          /* Some modules add devices to each namespace, which take the first numbers. */
#define ETHERNET_ADDRESS 0x0ad50002 /* 10.213.0.2 */
void add_ethernet_device(void);

/* contacts.c */
void note_bound_port(int type, uint16_t port);
void note_contact(const Thread *t, int type, u64 address, socklen_t size);
void report_contacts(void);
