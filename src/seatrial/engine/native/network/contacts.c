/* Reports the addresses outside the run that a command has tried to reach. contacts.py decides which are services. */
#include "network/network.h"

#include <arpa/inet.h>
#include <sys/un.h>

#define CONTACTS_MAX 1000
#define TEXT_BYTES 128

typedef struct {
    int type;
    uint16_t port; /* It is 0 unless the address is a local one of IP. */
    char text[TEXT_BYTES];
} Contact;

static Contact contacts[CONTACTS_MAX];
static size_t count;
static bool was_bound[2][UINT16_MAX + 1];

void note_bound_port(int type, uint16_t port) {
    was_bound[type == SOCK_STREAM][port] = true;
}

static bool is_runs_own(const Contact *contact) {
    return contact->port && was_bound[contact->type == SOCK_STREAM][contact->port];
}

static bool is_local_ipv4(uint32_t ip) {
    return ip == INADDR_ANY || ntohl(ip) >> 24 == IN_LOOPBACKNET || ntohl(ip) == ETHERNET_ADDRESS;
}

static bool is_local_ipv6(const struct in6_addr *ip) {
    if (IN6_IS_ADDR_V4MAPPED(ip)) return is_local_ipv4(ip->s6_addr32[3]);
    return IN6_IS_ADDR_LOOPBACK(ip) || IN6_IS_ADDR_UNSPECIFIED(ip);
}

static bool describe(const Thread *t, u64 address, socklen_t size, Contact *contact) {
    union {
        struct sockaddr_in ipv4;
        struct sockaddr_in6 ipv6;
        struct sockaddr_un path;
        char terminated[sizeof(struct sockaddr_un) + 1];
    } in;
    memset(&in, 0, sizeof in);
    if (!peek(t, address, &in, MIN(size, sizeof in.path))) return false;
    int family = in.ipv4.sin_family;
    if (family == AF_UNIX) {
        snprintf(contact->text, TEXT_BYTES, "unix 0 %.*s", (int)strcspn(in.path.sun_path, "\n"), in.path.sun_path);
        return *in.path.sun_path == '/';
    }
    char ip[INET6_ADDRSTRLEN];
    if (!inet_ntop(family, family == AF_INET ? (void *)&in.ipv4.sin_addr : &in.ipv6.sin6_addr, ip, sizeof ip))
        return false;
    uint16_t port = ntohs(in.ipv4.sin_port);
    if (family == AF_INET ? is_local_ipv4(in.ipv4.sin_addr.s_addr) : is_local_ipv6(&in.ipv6.sin6_addr))
        contact->port = port;
    snprintf(contact->text, TEXT_BYTES, "%s %u %s", contact->type == SOCK_STREAM ? "tcp" : "udp", port, ip);
    return true;
}

/* Called with the address of a connection or a datagram. */
void note_contact(const Thread *t, int type, u64 address, socklen_t size) {
    Contact contact = {.type = type};
    if (!is_command() || count == CONTACTS_MAX || !describe(t, address, size, &contact)) return;
    if (is_runs_own(&contact)) return;
    for (size_t i = 0; i < count; i++)
        if (!strcmp(contacts[i].text, contact.text)) return;
    contacts[count++] = contact;
}

/* A port that the run has bound at any time is one of its own servers, which was down or had not started. */
void report_contacts(void) {
    for (size_t i = 0; i < count; i++)
        if (!is_runs_own(&contacts[i])) report("contact %s", contacts[i].text);
}
