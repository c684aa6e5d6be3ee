"""`generated_calls.py TOPIC FIRST LAST` makes a random sequence of calls for each seed, and prints their results.

The output shows no times, ports or other values that Linux may choose freely, so it is the same on every run. The calls
depend only on the seed, never on earlier results.
"""

import contextlib
import ctypes
import errno
import fcntl
import os
import random
import re
import select
import signal
import socket
import struct
import sys
import termios
import time
from collections import Counter
from pathlib import Path

STEPS = 20
SETTLE_S = 0.002  # Longer than a round trip under the engine.
ROUND_TRIPS = 4  # More than the packets in the longest exchange that one call starts.
libc = ctypes.CDLL(None, use_errno=True)
handled = Counter()

# Each topic has a set-up and a list of steps. Each <x|y> in them is replaced by one of its alternatives.
OPTION = (
    "<SOL_SOCKET, SO_KEEPALIVE|SOL_SOCKET, SO_REUSEADDR|SOL_TCP, TCP_NODELAY|SOL_TCP, TCP_KEEPCNT|SOL_TCP, TCP_KEEPIDLE"
    "|SOL_TCP, TCP_KEEPINTVL|SOL_TCP, TCP_USER_TIMEOUT|SOL_SOCKET, SO_BROADCAST>"
)
ON_SOCKETS = [
    "<a|b>.send(b'<x|y>' * <0|1|5|3000>)",
    "<a|b>.sendmsg([b'ab', b'c'])",
    "<a|b>.recv(<1|4|9000>, <0|0|MSG_PEEK|MSG_WAITALL>)",
    "<a|b>.recvmsg(<2|9000>)[:3]",
    "read(<a|b>.fileno(), <0|3>)",
    "polled(<a|b>)",
    "selected(<a|b>)",
    "unread(<a|b>)",
    "<a|b>.getsockopt(SOL_SOCKET, <SO_ERROR|SO_ERROR|SO_TYPE|SO_DOMAIN|SO_PROTOCOL|SO_ACCEPTCONN>)",
    "<a|b>.getpeername()[:1]",
    "<a.close()|polled(b)>",
]
IP_PKTINFO, IP_RECVTTL, SO_TIMESTAMP, SO_TIMESTAMPNS = 8, 12, 29, 35
PACKET_OPTIONS = [
    *(f"SOL_IP, {name}" for name in ("IP_PKTINFO", "IP_RECVTOS", "IP_RECVTTL")),
    *(f"IPPROTO_IPV6, IPV6_RECV{name}" for name in ("PKTINFO", "TCLASS", "HOPLIMIT")),
    *(f"SOL_SOCKET, {name}" for name in ("SO_TIMESTAMP", "SO_TIMESTAMPNS")),
]
PACKET_OPTION = f"<{'|'.join(PACKET_OPTIONS)}>"
HEADER_FIELD = (
    "(<SOL_IP, IP_TOS|SOL_IP, IP_TTL|IPPROTO_IPV6, IPV6_TCLASS|IPPROTO_IPV6, IPV6_HOPLIMIT>,"
    " (<0|1|2|3|185|256>).to_bytes(8, 'little')[:<4|4|4|4|1|8>])"
)
SOURCE = "source(<'0.0.0.0'|'127.0.0.1'|'127.0.0.7'|'::'|'::1'|'::ffff:127.0.0.8'|'192.0.2.1'>, <0|0|1|1|99>)"
TOPICS = {
    "packets": (
        "a, b, at_b = udp_route(<'0.0.0.0', '0.0.0.0', '127.0.0.2'|'127.0.0.3', '127.0.0.2', '127.0.0.2'"
        "|'::', '::1', '::1'|'::', '::', '::ffff:127.0.0.2'|'127.0.0.3', '::', '127.0.0.2'>)\n"
        + "\n".join(f"with contextlib.suppress(OSError): b.setsockopt({one}, <0|1|1>)" for one in PACKET_OPTIONS),
        [
            "a.sendto(b'x', at_b)",
            f"a.sendmsg([b'y'], [{HEADER_FIELD}], 0, at_b)",
            f"a.sendmsg([b'z'], [{HEADER_FIELD}, {SOURCE}][<0|1>:], 0, at_b)",
            "a.setsockopt(<SOL_IP, IP_TOS|SOL_IP, IP_TTL|IPPROTO_IPV6, IPV6_TCLASS|IPPROTO_IPV6, IPV6_UNICAST_HOPS>,"
            " <-1|2|185|257>)",
            f"b.setsockopt({PACKET_OPTION}, <0|1>)",
            f"b.getsockopt({PACKET_OPTION})",
            "packet_info(b, 256, <0|0|MSG_PEEK>)",
            "packet_info(b, <0|8|16|20|28|40|50|64|81|256>, <0|MSG_PEEK>)",
        ],
    ),
    "tcp": (
        "a, b = tcp_pair(<'127.0.0.1', '127.0.0.1'|'::1', '::1'|'::', '127.0.0.1'|'0.0.0.0', '::ffff:127.0.0.1'>)",
        [
            *ON_SOCKETS,
            "<a.shutdown(SHUT_WR)|b.shutdown(SHUT_WR)|b.shutdown(SHUT_RD)|b.shutdown(SHUT_RDWR)>",
            "a.setsockopt(SOL_SOCKET, SO_LINGER, struct.pack('ii', <0|1|1>, <0|0|1>))",
            "tcp_state(<a|b>)",
            "epolled(<a|b>)",
            f"<a|b>.setsockopt({OPTION}, <0|5000|-1|40000>)",
            f"<a|b>.getsockopt({OPTION}) > 0",
        ],
    ),
    "udp": (
        "a, b, at_a, at_b = udp_pair(<'127.0.0.1'|'::1'>)",
        [
            *ON_SOCKETS,
            "<a|b>.sendto(b'z' * <0|2|2000>, <at_a|at_b>)",
            "<a|b|b>.connect(<at_a|at_a|at_b>)",
            "<a|b>.recvfrom(3)[1] == at_a",
            "<a|b>.shutdown(<SHUT_RD|SHUT_WR|9|9>)",
            f"a.setsockopt({OPTION}, 1)",
        ],
    ),
    "unix": (
        "a, b = socketpair(AF_UNIX, <SOCK_STREAM|SOCK_DGRAM|SOCK_SEQPACKET> + SOCK_NONBLOCK)",
        [*ON_SOCKETS, "<a|b>.shutdown(<SHUT_RD|SHUT_WR>)", "epolled(<a|b>)"],
    ),
    "binding": (
        "kind = <SOCK_STREAM|SOCK_DGRAM>; a, b, c = unbound(AF_INET, kind, <0|1>), unbound(AF_INET6, kind, <0|1>), "
        "unbound(AF_INET, kind, <0|1>)",
        [
            "<a|c>.bind((<'0.0.0.0'|'127.0.0.1'|'127.0.0.2'>, port))",
            "b.bind((<'::'|'::1'|'::ffff:127.0.0.1'>, port))",
            "b.setsockopt(IPPROTO_IPV6, IPV6_V6ONLY, <0|1>)",
            "<a|b|c>.listen()",
            "<a|b|c>.getsockname()[0]",
            "polled(<a|b|c>)",
            "<a|b|c>.recv(1)",
            "<a.close()|polled(a)>",
        ],
    ),
    "connecting": (
        "a, b = unbound(AF_INET, SOCK_STREAM, 1), unbound(AF_INET, SOCK_STREAM, 1); a.bind(('127.0.0.1', port))",
        [
            "a.listen()",
            "connect_once(b, ('127.0.0.1', port))",
            "(c := a.accept()[0]).getsockopt(SOL_SOCKET, SO_REUSEADDR)",
            "<a.close()|c.close()|polled(a)>",
            "<polled|epolled|selected|tcp_state>(<a|b|b>)",
            "<b.send(b'x')|b.recv(1)|b.getpeername()[0]|b.getsockopt(SOL_SOCKET, SO_ERROR)>",
        ],
    ),
    "files": (
        "a = open('a', O_RDWR + O_CREAT); b = open('<a|b>', O_CREAT + <O_RDONLY|O_WRONLY|O_RDWR + O_APPEND>)",
        [
            "write(<a|b>, b'<x|y>' * <0|3|5000>)",
            "pwritev(<a|b>, [b'p', b'q'], <-1|0|7|-2>, <0|RWF_DSYNC|RWF_APPEND>)",
            "pwrite(<a|b>, b'r', <-1|2|5000>)",
            "<read(a, 9)|read(b, 9)|pread(a, 9, 1)|pread(b, 9, 1)>",
            "lseek(<a|b>, <0|2>, <SEEK_SET|SEEK_CUR|SEEK_END>)",
            "truncate(<a|b|'a'|'c'>, <-1|0|4>)",
            "posix_fallocate(<a|b|999>, <-1|0|5000|2**63 - 5>, <-1|0|20|9000>)",
            "<fsync|fdatasync>(<a|b|999>)",
            "sendfile(b, a, <0|None>, 2)",
            "<rename|link|symlink>('<a|b|c>', '<a|b|c>')",
            "<unlink|mkdir|rmdir>('<a|b|c>')",
            "close(open('<a|c>', O_RDWR + <O_TRUNC|O_CREAT|O_CREAT + O_EXCL|O_NOFOLLOW>))",
            "sorted(listdir('<.|c>'))",
            "fstat(<a|b>)[3:7:3]",
            "fcntl.flock(<a|b>, fcntl.LOCK_NB + fcntl.<LOCK_SH|LOCK_EX|LOCK_UN>)",
        ],
    ),
    "polling": (
        "r, w = pipe2(O_NONBLOCK); e = eventfd(0, EFD_NONBLOCK + <0|EFD_SEMAPHORE>); p = epoll()",
        [
            "write(w, b'x' * <1|70000>)",
            "len(read(r, <1|70000>))",
            "<eventfd_write(e, 2)|eventfd_read(e)|read(e, 1)|pread(r, 1, 0)>",
            "p.<register|modify>(<r|w|e>, <EPOLLIN|EPOLLOUT> + <0|EPOLLET|EPOLLONESHOT>)",
            "sorted((fd - r, events) for fd, events in p.poll(<0|0.001>))",
            "<polled|selected>(<r|w|e|p>)",
            "<p.unregister(e)|close(r)|close(w)|unread(r)>",
        ],
    ),
    "timers": (
        "t = call('timerfd_create', <0|1>, O_NONBLOCK)",
        [
            "set_timerfd(t, <0|1|8>, <0|1|10**12>, <0|0|-1>)",
            "<read(t, 8)|read(t, 4)|write(t, bytes(8))>",
            "<polled|selected>(t)",
            "close(call('timerfd_create', <1|2|99>, <0|1>))",
            "[round(x, -3) for x in setitimer(ITIMER_REAL, <0|5000>, <0|7000>)]",
            "round(alarm(<0|9000>), -3)",
            "time.<clock_gettime|clock_getres>(<0|1|2|3|7|99>) >= 0",
        ],
    ),
    "signals": (
        "s = signalfd(SIGUSR1, SIGRTMIN)",
        [
            "kill(getpid(), <SIGUSR1|SIGRTMIN|SIGCONT|0|99>)",
            "raise_signal(<SIGUSR1|SIGRTMIN|SIGCONT>)",
            "sorted(pthread_sigmask(<SIG_BLOCK|SIG_BLOCK|SIG_UNBLOCK>, [<SIGUSR1|SIGRTMIN|SIGCONT>]))",
            "sorted(sigpending()), sorted(handled.items())",
            "(sigtimedwait([<SIGUSR1|SIGRTMIN|SIGCONT>], <0|0.001>) or ())[:2]",
            "read(s, <8|128|512>)[::128]",
            "polled(s)",
            "<stop_and_continue()|polled(s)|selected(s)>",
        ],
    ),
}


def call(name, *arguments):
    result = getattr(libc, name)(*arguments)
    if result < 0:
        raise OSError(ctypes.get_errno(), name)
    return result


def family_of(host):
    return socket.AF_INET6 if ":" in host else socket.AF_INET


def unbound(family, kind, reuses):
    new = socket.socket(family, kind | socket.SOCK_NONBLOCK)
    new.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, reuses)
    return new


def tcp_pair(listening, target):
    with socket.socket(family_of(listening)) as listener:
        listener.bind((listening, 0))
        listener.listen()
        client = socket.socket(family_of(target))
        client.connect((target, listener.getsockname()[1]))
        pair = client, listener.accept()[0]
    for end in pair:
        end.setblocking(False)
        end.setsockopt(socket.SOL_TCP, socket.TCP_NODELAY, 1)
    return pair


def udp_pair(host):
    pair = [unbound(family_of(host), socket.SOCK_DGRAM, 0) for _ in range(2)]
    for end in pair:
        end.bind((host, 0))
    return *pair, *(end.getsockname() for end in pair)


def udp_route(sender, receiver, target):
    pair = [unbound(family_of(host), socket.SOCK_DGRAM, 0) for host in (sender, receiver)]
    for end, host in zip(pair, (sender, receiver), strict=True):
        end.bind((host, 0))
    return *pair, (target, pair[1].getsockname()[1])


def source(host, interface):
    """Return the control message that chooses the source of a packet."""
    address = socket.inet_pton(family_of(host), host)
    if family_of(host) == socket.AF_INET:
        return socket.SOL_IP, IP_PKTINFO, struct.pack("i4s4x", interface, address)
    return socket.IPPROTO_IPV6, socket.IPV6_PKTINFO, struct.pack("16si", address, interface)


def packet_info(end, room, flags):
    data, messages, flags, sender = end.recvmsg(9, room, flags)
    shown = [(kind, is_recent(value) if level == socket.SOL_SOCKET else value.hex()) for level, kind, value in messages]
    return data, shown, flags, sender[0]


def is_recent(timestamp):
    return abs(time.time() - int.from_bytes(timestamp[:8], "little")) < 600


def connect_once(client, address):
    """Connect, and ask for the result if it is a success. The engine cannot reuse a socket that was once connected."""
    result = client.connect_ex(address)
    if tcp_state(client) == "established":
        return result, client.connect_ex(address)
    return result


def tcp_state(end):
    """Return the state. Those that differ by a delayed acknowledgement have the same name."""
    names = {1: "established", 4: "fin-wait", 5: "fin-wait", 7: "closed", 8: "close-wait", 9: "closed", 10: "listen"}
    return names[end.getsockopt(socket.SOL_TCP, socket.TCP_INFO, 1)[0]]


def polled(file, kind=select.poll):
    poller = kind()
    poller.register(file, select.POLLIN | select.POLLOUT | select.POLLRDHUP)
    return [hex(events) for _, events in poller.poll(0)]


def epolled(file):
    return polled(file, select.epoll)


def selected(file):
    return [len(ready) for ready in select.select([file], [file], [file], 0)]


def unread(file):
    return struct.unpack("i", fcntl.ioctl(file, termios.FIONREAD, bytes(4)))


def set_timerfd(timer, flags, value_ns, interval_ns):
    """Set a timer that is due at once or much later. In the first case, wait for it."""
    if flags and value_ns > 1:
        value_ns *= 4 * 10**6
    old = (ctypes.c_long * 4)()
    call("timerfd_settime", timer, flags, struct.pack("4q", 0, interval_ns, *divmod(value_ns, 10**9)), old)
    if value_ns == 1:
        select.select([timer], [], [], 60)
    return old[2] > 0


def signalfd(*numbers):
    mask = sum(1 << number - 1 for number in numbers)
    return call("signalfd", -1, mask.to_bytes(128, "little"), os.O_NONBLOCK)


def stop_and_continue():
    child = os.fork()
    while not child:
        signal.pause()
    statuses = []
    for number, flags in [(signal.SIGSTOP, os.WUNTRACED), (signal.SIGCONT, os.WCONTINUED), (signal.SIGKILL, 0)]:
        os.kill(child, number)
        statuses.append(os.waitpid(child, flags)[1])
    return statuses


def outcome(step, names):
    try:
        result = repr(eval(step, names))
    except OSError as error:
        return errno.errorcode[error.errno]
    except (ValueError, NameError):
        return "no such socket"
    return result if len(result) < 300 else f"{result[:40]}...{result[-20:]} ({len(result)})"


def settle():
    """Wait until the packets of the last call, and the answers to them, have arrived.

    A busy kernel can defer packets. Those of one CPU keep their order, so they arrive before a later datagram does.
    """
    time.sleep(SETTLE_S)
    with socket.socket(type=socket.SOCK_DGRAM) as echo:
        echo.bind(("127.0.0.9", 1999))
        for _ in range(ROUND_TRIPS):
            echo.sendto(b"x", echo.getsockname())
            echo.recv(1)


def run(topic, seed):
    rng = random.Random(seed)

    def expand(template):
        return re.sub(r"<(.*?)>", lambda match: rng.choice(match[1].split("|")), template)

    for number in (signal.SIGUSR1, signal.SIGRTMIN, signal.SIGCONT):
        signal.signal(number, lambda number, frame: handled.update([number]))
    names = vars(socket) | vars(os) | vars(select) | vars(signal) | globals() | {"port": 2000 + seed}
    setup, steps = TOPICS[topic]
    lines = [f"seed {seed}", expand(setup)]
    exec(lines[-1], names)
    for _ in range(STEPS):
        step = expand(rng.choice(steps))
        lines.append(f"{step} -> {outcome(step, names)}")
        if topic in ("tcp", "udp", "packets", "connecting"):
            settle()
    print(*lines, sep="\n", end="\n\n", flush=True)


def main(topic, first, last):
    with socket.socket() as control, contextlib.suppress(PermissionError):  # Under the engine, loopback is up already.
        fcntl.ioctl(control, 0x8914, struct.pack("16sH22x", b"lo", 1))
    for seed in range(int(first), int(last)):
        if not os.fork():
            Path(str(seed)).mkdir()
            os.chdir(str(seed))
            run(topic, seed)
            os._exit(0)
        assert os.wait()[1] == 0, seed


if __name__ == "__main__":
    main(*sys.argv[1:])
