"""`message_flags.py flags|waits` makes each call that sends or receives on each kind of socket, and prints the results.

`flags` tries every bit of the flags. `waits` tries the ways in which a call can wait. No result depends on how long
anything takes: a timeout is either endless, or expires while nothing else happens.
"""

import contextlib
import ctypes
import errno
import itertools
import select
import signal
import socket
import struct
import sys
import threading
import time

KINDS = ("tcp", "udp", "stream", "datagrams", "packets")
UNIX_TYPES = {"stream": socket.SOCK_STREAM, "datagrams": socket.SOCK_DGRAM, "packets": socket.SOCK_SEQPACKET}
SENDS, RECEIVES = ("sendto", "sendmsg", "sendmmsg"), ("recvfrom", "recvmsg", "recvmmsg")
MSG_WAITFORONE = 0x10000
LARGE = 3 << 20
PAUSE_S = 0.01
libc = ctypes.CDLL(None, use_errno=True)


class Part(ctypes.Structure):
    _fields_ = (("base", ctypes.c_void_p), ("size", ctypes.c_size_t))


class Message(ctypes.Structure):
    _fields_ = (
        *(("name", ctypes.c_void_p), ("name_size", ctypes.c_uint)),
        *(("parts", ctypes.POINTER(Part)), ("part_count", ctypes.c_size_t)),
        *(("control", ctypes.c_void_p), ("control_size", ctypes.c_size_t)),
        *(("flags", ctypes.c_uint), ("padding", ctypes.c_uint), ("size", ctypes.c_uint)),
    )


def pair(kind):
    if kind in UNIX_TYPES:
        return socket.socketpair(type=UNIX_TYPES[kind])
    if kind == "tcp":
        with socket.create_server(("127.0.0.1", 0)) as listener:
            client = socket.create_connection(listener.getsockname())
            client.setsockopt(socket.SOL_TCP, socket.TCP_NODELAY, 1)
            return client, listener.accept()[0]
    ends = [socket.socket(type=socket.SOCK_DGRAM) for _ in range(2)]
    for end in ends:
        end.bind(("127.0.0.1", 0))
    for end, other in (ends, ends[::-1]):
        end.connect(other.getsockname())
    return ends


def set_timeout(end, option):
    end.setsockopt(socket.SOL_SOCKET, option, struct.pack("2q", 0, 1000))


def call(name, end, flags=0, *, size=4, count=3, timeout=None, named=False):
    """Make a call with `count` messages of `size` bytes, or with one, and describe its result."""
    buffers = [ctypes.create_string_buffer(b"." * size, size) for _ in range(count)]
    address, address_size = ctypes.create_string_buffer(128), ctypes.c_uint(128)
    messages = (Message * count)()
    for message, buffer in zip(messages, buffers, strict=True):
        message.parts, message.part_count = ctypes.pointer(Part(ctypes.addressof(buffer), size)), 1
        if named:
            message.name, message.name_size = ctypes.addressof(address), len(address)
    limit = timeout and (ctypes.c_long * 2)(*timeout)
    flags = ctypes.c_uint(flags)
    if name in ("sendto", "recvfrom"):
        arguments = (buffers[0], size, flags, *((address, ctypes.byref(address_size)) if named else (None, None)))
    else:
        arguments = (messages, count, flags, limit) if "mmsg" in name else (messages, flags)
    result = getattr(libc, name)(end.fileno(), *arguments)
    if result < 0:
        return errno.errorcode[ctypes.get_errno()]
    details = [(each.size, each.flags, buffer.raw[:8]) for each, buffer in zip(messages, buffers, strict=True)]
    return result, details, limit and (limit[0] > 0, tuple(limit) == timeout)


def arrive(end):
    select.select([end], [], [], 60)


def rest_of(sender, receiver):
    """Return what the receiver has not read yet."""
    sender.send(b"$")
    parts = [b""]
    while not parts[-1].endswith(b"$"):
        parts.append(receiver.recv(99))
    return (b"" if receiver.type == socket.SOCK_STREAM else b"|").join(parts)


def try_flag(kind, name, flag, state):
    sender, receiver = pair(kind)
    with sender, receiver:
        set_timeout(receiver, socket.SO_RCVTIMEO)
        if state == "shut":
            sender.shutdown(socket.SHUT_WR)
            result = call(name, sender, flag)
            return result, bool(signal.sigtimedwait([signal.SIGPIPE], 0))
        if state == "data":
            sender.send(b"abcdef")
            arrive(receiver)
        result = call(name, sender, flag) if name in SENDS else call(name, receiver, flag, named=flag.bit_length() % 2)
        receiver.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, bytes(16))
        return result, rest_of(sender, receiver)


def try_flags():
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGPIPE])
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    for kind, name, flag in itertools.product(KINDS, SENDS + RECEIVES, [0, *(1 << bit for bit in range(32))]):
        for state in ("open", "shut") if name in SENDS else ("empty", "data"):
            print(kind, name, hex(flag), state, "->", try_flag(kind, name, flag, state), flush=True)


@contextlib.contextmanager
def meanwhile(*steps):
    def run():
        for step in steps:
            time.sleep(PAUSE_S)
            step()

    thread = threading.Thread(target=run)
    thread.start()
    yield
    thread.join()


def all_arrive_late(name, sender, receiver, named):
    """For a stream, each message takes all of its four bytes."""
    with meanwhile(*[lambda: sender.send(b"late")] * 3):
        return call(name, receiver, timeout=(600, 0), named=named)


def only_the_first_is_awaited(name, sender, receiver, named):
    with meanwhile(lambda: sender.send(b"late")):
        return call(name, receiver, MSG_WAITFORONE, named=named)


def the_timeout_is_noticed_after_a_message(name, sender, receiver, named):
    with meanwhile(*[lambda: sender.send(b"late")] * 2):
        return call(name, receiver, timeout=(0, 1), named=named)


def the_timeout_is_invalid(name, sender, receiver, named):
    sender.send(b"data")
    return call(name, receiver, timeout=(0, 10**9), named=named)


def the_sockets_timeout_expires(name, sender, receiver, named):
    set_timeout(receiver, socket.SO_RCVTIMEO)
    sender.send(b"ab")
    arrive(receiver)
    return call(name, receiver, socket.MSG_WAITALL, named=named), call(name, receiver, named=named)


def the_parts_arrive_late(name, sender, receiver, named):
    with meanwhile(*[lambda: sender.send(b"ab")] * 2):
        return call(name, receiver, socket.MSG_WAITALL, count=1, named=named)


def the_stream_ends(name, sender, receiver, named):
    if receiver.type == socket.SOCK_DGRAM:
        return None
    with meanwhile(lambda: sender.send(b"ab"), sender.close):
        return call(name, receiver, socket.MSG_WAITALL, named=named)


def a_signal_arrives(name, sender, receiver, named):
    sender.send(b"ab")
    arrive(receiver)
    signal.signal(signal.SIGALRM, lambda *_: None)
    signal.setitimer(signal.ITIMER_REAL, PAUSE_S, PAUSE_S)
    result = call(name, receiver, socket.MSG_WAITALL, named=named)
    signal.setitimer(signal.ITIMER_REAL, 0)
    return result


def the_receiver_is_slow(name, sender, receiver, _):
    if receiver.type != socket.SOCK_STREAM:
        return None
    with meanwhile(lambda: receiver.recv((2 if name == "sendmmsg" else 1) * LARGE, socket.MSG_WAITALL)):
        return call(name, sender, size=LARGE, count=2)


def the_receiver_does_not_read(name, sender, receiver, _):
    if receiver.type != socket.SOCK_STREAM:
        return None
    set_timeout(sender, socket.SO_SNDTIMEO)
    result, details, _ = call(name, sender, size=10 * LARGE, count=2)
    return result == 1 if name == "sendmmsg" else result < 10 * LARGE, details[0][0] < 10 * LARGE, details[1][0]


def a_descriptor_precedes_much_data(name, sender, receiver, _):
    if (name, receiver.family, receiver.type) != ("sendmsg", socket.AF_UNIX, socket.SOCK_STREAM):
        return None
    received = []

    def receive():
        data, descriptors, _, _ = socket.recv_fds(receiver, 1, 1)
        received.extend([len(descriptors), len(data + receiver.recv(LARGE - 1, socket.MSG_WAITALL))])

    with meanwhile(receive):
        sent = socket.send_fds(sender, [bytes(LARGE)], [0])
    return sent, received


RECEIVING = (
    *(all_arrive_late, only_the_first_is_awaited, the_timeout_is_noticed_after_a_message, the_timeout_is_invalid),
    *(the_sockets_timeout_expires, the_parts_arrive_late, the_stream_ends, a_signal_arrives),
)
SENDING = (the_receiver_is_slow, the_receiver_does_not_read, a_descriptor_precedes_much_data)


def try_waits():
    cases = [*itertools.product(RECEIVING, RECEIVES, (False, True)), *itertools.product(SENDING, SENDS, (False,))]
    for kind, (case, name, named) in itertools.product(KINDS, cases):
        sender, receiver = pair(kind)
        with sender, receiver:
            print(kind, name, case.__name__, named, "->", case(name, sender, receiver, named), flush=True)


if __name__ == "__main__":
    {"flags": try_flags, "waits": try_waits}[sys.argv[1]]()
