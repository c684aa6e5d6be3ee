/* Gives a command a network device with a private address, because many programs refuse to advertise a loopback one.
 *
 * It leads nowhere. If the kernel has no veth devices, the command has only loopback, as some hosts do.
 */
#include "network/network.h"

#include <linux/rtnetlink.h>
#include <net/if.h>
#include <netinet/in.h>
#include <sys/ioctl.h>

#define NAME "eth0"
#define NETMASK 0xffffff00
#define POLL_US 200
#define POLLS_MAX 10000

static bool create_device(void) {
    struct {
        struct nlmsghdr header;
        struct ifinfomsg link;
        struct rtattr name_header;
        char name[8];
        struct rtattr address_header;
        char address[8];
        struct rtattr details_header, kind_header;
        char kind[4];
    } request = {
        {sizeof request, RTM_NEWLINK, NLM_F_REQUEST | NLM_F_CREATE, 0, 0},
        {.ifi_index = ETHERNET_INDEX},
        {RTA_LENGTH(sizeof NAME), IFLA_IFNAME},
        NAME,
        {RTA_LENGTH(6), IFLA_ADDRESS},
        {2, 0, 0, 0, 0, 2},
        {RTA_LENGTH(RTA_LENGTH(4)), IFLA_LINKINFO},
        {RTA_LENGTH(4), IFLA_INFO_KIND},
        {'v', 'e', 't', 'h'},
    };
    int fd = socket(AF_NETLINK, SOCK_RAW, NETLINK_ROUTE);
    bool is_sent = send(fd, &request, sizeof request, 0) == sizeof request;
    close(fd);
    return is_sent && if_nametoindex(NAME) == ETHERNET_INDEX;
}

static bool set_address(int fd, unsigned request, uint32_t ip) {
    struct ifreq device = {.ifr_name = NAME};
    memcpy(&device.ifr_addr, &(struct sockaddr_in){AF_INET, 0, {htonl(ip)}, {0}}, sizeof(struct sockaddr_in));
    return !ioctl(fd, request, &device);
}

/* An IPv6 address would appear at a random time. */
static bool disable_ipv6_on_new_devices(void) {
    int fd = open("/proc/sys/net/ipv6/conf/default/disable_ipv6", O_WRONLY);
    if (fd < 0) return errno == ENOENT;
    bool is_written = write(fd, "1", 1) == 1;
    close(fd);
    return is_written;
}

void add_ethernet_device(void) {
    if (!disable_ipv6_on_new_devices() || !create_device()) return;
    struct ifreq device = {.ifr_name = NAME, .ifr_flags = IFF_UP}, peer = {.ifr_name = "veth0", .ifr_flags = IFF_UP};
    int fd = socket(AF_INET, SOCK_DGRAM, 0);
    MUST(set_address(fd, SIOCSIFADDR, ETHERNET_ADDRESS) && set_address(fd, SIOCSIFNETMASK, NETMASK));
    MUST(!ioctl(fd, SIOCSIFFLAGS, &peer) && !ioctl(fd, SIOCSIFFLAGS, &device));
    for (int polls = 0; polls < POLLS_MAX && !(device.ifr_flags & IFF_RUNNING); polls++) {
        if (polls) usleep(POLL_US); /* The kernel notices the carrier in the background. */
        MUST(!ioctl(fd, SIOCGIFFLAGS, &device));
    }
    close(fd);
}
