"""`cut_connections.py CASE` prints what a TCP socket reports when its packets are lost, and after how long."""

import ctypes
import errno
import socket
import struct
import sys
import time

SO_ATTACH_FILTER, SO_DETACH_FILTER = 26, 27
SYS_CONTROL, SET_LINK = 1000, 8


def set_cut(is_cut, *ends):
    """Ask the engine to hold the link. On Linux, give the sockets a filter that drops every packet."""
    if ctypes.CDLL(None).syscall(*map(ctypes.c_long, (SYS_CONTROL, SET_LINK, 0, 0, 0, is_cut))) == 0:
        return
    drop = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0))
    option = SO_ATTACH_FILTER if is_cut else SO_DETACH_FILTER
    for end in ends:
        end.setsockopt(socket.SOL_SOCKET, option, struct.pack("HP", 1, ctypes.addressof(drop)))


def keep_alive(end):
    end.setsockopt(socket.SOL_TCP, socket.TCP_KEEPIDLE, 1)
    end.setsockopt(socket.SOL_TCP, socket.TCP_KEEPINTVL, 1)
    end.setsockopt(socket.SOL_TCP, socket.TCP_KEEPCNT, 2)
    end.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)


def user_timeout(near, far):
    near.setsockopt(socket.SOL_TCP, socket.TCP_USER_TIMEOUT, 1000)
    return all_retries(near, far)


def all_retries(near, far):
    set_cut(True, near, far)
    near.send(b"x")
    return near.recv(1)


def idle_with_user_timeout(near, far):
    near.setsockopt(socket.SOL_TCP, socket.TCP_USER_TIMEOUT, 300)
    set_cut(True, near, far)
    time.sleep(1)
    set_cut(False, near, far)
    near.send(b"x")
    return far.recv(1)


def full_window(near, far):
    near.setsockopt(socket.SOL_TCP, socket.TCP_USER_TIMEOUT, 1000)
    while True:
        near.send(bytes(1 << 16))


def keepalive(near, far):
    keep_alive(near)
    time.sleep(1.5)
    set_cut(True, near, far)
    return near.recv(1)


def keepalive_after_peer_gave_up(near, far):
    keep_alive(near)
    near.setsockopt(socket.SOL_TCP, socket.TCP_KEEPCNT, 100)
    try:
        user_timeout(far, near)
    except TimeoutError:
        set_cut(False, near, far)
    return near.recv(1)


def linger(near, far):
    near.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 1))
    set_cut(True, near, far)
    near.send(b"x")
    return near.close()


with socket.create_server(("127.0.0.1", 0)) as listener:
    pair = socket.create_connection(listener.getsockname()), listener.accept()[0]
began = time.monotonic()
try:
    result = globals()[sys.argv[1]](*pair)
except OSError as error:
    result = errno.errorcode[error.errno]
print(result, f"{time.monotonic() - began:.1f}")
