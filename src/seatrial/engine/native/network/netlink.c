/* The kernel's answers about interfaces, addresses and routes. Each version adds attributes, and divides an answer
 * into datagrams in its own way. Programs get one datagram, with only the basic attributes of the run's devices. */
#include "network/network.h"

#include <linux/rtnetlink.h>

#define ANSWER_BYTES 32768
#define LOOPBACK_INDEX 1
#define BIT(number) (1ul << (number))
#define LINK_ATTRIBUTES                                                                                                \
    (BIT(IFLA_ADDRESS) | BIT(IFLA_BROADCAST) | BIT(IFLA_IFNAME) | BIT(IFLA_MTU) | BIT(IFLA_OPERSTATE))
#define ADDRESS_ATTRIBUTES (BIT(IFA_ADDRESS) | BIT(IFA_LOCAL) | BIT(IFA_LABEL) | BIT(IFA_BROADCAST))
#define ROUTE_ATTRIBUTES (BIT(RTA_DST) | BIT(RTA_OIF) | BIT(RTA_GATEWAY) | BIT(RTA_PREFSRC) | BIT(RTA_TABLE))

typedef struct {
    char *data;
    size_t size;
} Answer;

static Map unread; /* By socket. An answer stays here after MSG_PEEK. */

bool is_netlink(int fd) {
    int domain = 0;
    getsockopt(fd, SOL_SOCKET, SO_DOMAIN, &domain, &(socklen_t){sizeof domain});
    return domain == AF_NETLINK;
}

static void append(Answer *answer, const void *data, size_t size) {
    answer->data = resize(answer->data, answer->size + NLMSG_ALIGN(size), 1);
    memset(answer->data + answer->size, 0, NLMSG_ALIGN(size));
    memcpy(answer->data + answer->size, data, size);
    answer->size += NLMSG_ALIGN(size);
}

static void append_filtered(Answer *answer, struct nlmsghdr *message, size_t fixed_size, u64 kept) {
    size_t start = answer->size;
    append(answer, message, NLMSG_SPACE(fixed_size));
    struct rtattr *each = (void *)((char *)message + NLMSG_SPACE(fixed_size));
    for (int left = NLMSG_PAYLOAD(message, fixed_size); RTA_OK(each, left); each = RTA_NEXT(each, left))
        if (each->rta_type < 64 && kept & BIT(each->rta_type)) append(answer, each, each->rta_len);
    ((struct nlmsghdr *)(answer->data + start))->nlmsg_len = answer->size - start;
}

/* Some modules, such as ipip, add a device to every network namespace. */
static void append_message(Answer *answer, struct nlmsghdr *message) {
    const struct ifinfomsg *link = NLMSG_DATA(message);
    switch (message->nlmsg_type) {
    case RTM_NEWLINK:
        if (link->ifi_index == LOOPBACK_INDEX || link->ifi_index == ETHERNET_INDEX)
            append_filtered(answer, message, sizeof *link, LINK_ATTRIBUTES);
        break;
    case RTM_NEWADDR: append_filtered(answer, message, sizeof(struct ifaddrmsg), ADDRESS_ATTRIBUTES); break;
    case RTM_NEWROUTE: append_filtered(answer, message, sizeof(struct rtmsg), ROUTE_ATTRIBUTES); break;
    default: append(answer, message, message->nlmsg_len);
    }
}

static void collect(int fd, Answer *answer) {
    _Alignas(struct nlmsghdr) static char datagram[ANSWER_BYTES];
    for (bool has_more = true; has_more;) {
        long left = recv(fd, datagram, sizeof datagram, MSG_DONTWAIT);
        has_more = false;
        for (struct nlmsghdr *each = (void *)datagram; NLMSG_OK(each, left); each = NLMSG_NEXT(each, left)) {
            append_message(answer, each);
            has_more = each->nlmsg_flags & NLM_F_MULTI && each->nlmsg_type != NLMSG_DONE;
        }
    }
}

/* Return the answer's full size, which can exceed `size`, or -EAGAIN. */
long receive_netlink(int fd, ino_t inode, void *data, size_t size, int flags) {
    if (!map_get(&unread, 0, inode)) map_put(&unread, 0, inode, allocate(sizeof(Answer)));
    Answer *answer = map_get(&unread, 0, inode);
    if (!answer->size) collect(fd, answer);
    size_t length = answer->size;
    if (!length) return -EAGAIN;
    memcpy(data, answer->data, MIN(size, length));
    if (flags & MSG_PEEK) return length;
    free(answer->data);
    *answer = (Answer){0};
    return length;
}

/* Store the address of an answer's sender, if the program has asked for it. */
long give_kernel_address(const Thread *t, u64 address, u64 size_address) {
    struct sockaddr_nl kernel = {.nl_family = AF_NETLINK};
    socklen_t room;
    if (!address) return 0;
    if (!peek(t, size_address, &room, sizeof room)) return -EFAULT;
    TRY(give(t, address, &kernel, MIN(room, sizeof kernel)));
    return give(t, size_address, &(socklen_t){sizeof kernel}, sizeof room);
}
