"""Waits while a child keeps sending signals, and prints how each wait ended as JSON.

The argument is a JSON list. Each item has the name of a wait, the names of the signals, and the period in seconds.
"""

import ctypes
import errno
import itertools
import json
import os
import select
import signal
import socket
import struct
import sys
import time

TIMEOUT_MS = 100
libc = ctypes.CDLL(None, use_errno=True)
signal.signal(signal.SIGUSR1, lambda *_: None)
signal.signal(signal.SIGUSR2, signal.SIG_IGN)
epoll, buffer, context = select.epoll(), ctypes.create_string_buffer(128), ctypes.c_ulong()
libc.syscall(206, 1, ctypes.byref(context))
timespec = (ctypes.c_long * 2)(0, TIMEOUT_MS * 1_000_000)
sockets, listener = socket.socketpair(), socket.create_server(("127.0.0.1", 0))
for one in (sockets[0], listener):
    one.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("2l", 0, TIMEOUT_MS * 1000))
timer = libc.timerfd_create(time.CLOCK_MONOTONIC, 0)
timer_epoll = select.epoll()
timer_epoll.register(timer, select.EPOLLIN)


def wait_without_timeout():
    libc.timerfd_settime(timer, 0, (ctypes.c_long * 4)(0, 0, *timespec), None)
    return libc.epoll_wait(timer_epoll.fileno(), buffer, 1, -1)


WAITS = {
    "epoll_wait": lambda: libc.epoll_wait(epoll.fileno(), buffer, 1, TIMEOUT_MS),
    "epoll_pwait": lambda: libc.epoll_pwait(epoll.fileno(), buffer, 1, TIMEOUT_MS, None),
    "epoll_wait without a timeout": wait_without_timeout,
    "sigtimedwait": lambda: libc.sigtimedwait(ctypes.create_string_buffer(128), None, timespec),
    "io_getevents": lambda: libc.syscall(208, context, 1, 1, buffer, timespec),
    "recv": lambda: libc.recv(sockets[0].fileno(), buffer, 1, 0),
    "accept": lambda: libc.accept(listener.fileno(), None, None),
    "poll": lambda: libc.poll(None, 0, TIMEOUT_MS),
    "nanosleep": lambda: libc.nanosleep(timespec, None),
}


def outcome(wait, names, period_s):
    parent, sender = os.getpid(), os.fork()
    if not sender:
        for name in itertools.cycle(names):
            os.kill(parent, signal.Signals[name])
            time.sleep(period_s)
    result = None
    # A busy host may not run the sender during a wait. A signal with a handler must end one in the end.
    while result is None or ("SIGUSR1" in names and result != "EINTR"):
        began = time.monotonic()
        result = WAITS[wait]()
        result = errno.errorcode[ctypes.get_errno()] if result == -1 else result
    is_early = result != "EINTR" and time.monotonic() - began < 0.9 * TIMEOUT_MS / 1000
    os.kill(sender, signal.SIGKILL)
    os.waitpid(sender, 0)
    return {"result": result, "is_early": is_early, "blocked": sorted(signal.pthread_sigmask(signal.SIG_BLOCK, ()))}


signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGHUP})
print(json.dumps([outcome(*case) for case in json.loads(sys.argv[1])]), flush=True)
