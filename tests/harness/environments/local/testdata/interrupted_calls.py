"""Makes calls under a timer whose handler lacks SA_RESTART, and prints their errors as JSON.

The arguments are the place of the calls, the pid of a process to stop during each call or 0, and the calls' names.
"""

import contextlib
import ctypes
import errno
import json
import os
import signal
import socket
import sys
import threading
import time

libc = ctypes.CDLL(None, use_errno=True)
place, supervisor, names = sys.argv[1], int(sys.argv[2]), sys.argv[3:]
CREATE = os.O_WRONLY | os.O_CREAT
file = os.open("file", os.O_RDWR | os.O_CREAT)
os.pwrite(file, b"data", 0)
os.mkfifo("fifo")
sockets = socket.socketpair()


def filled(descriptor, *, blocking):
    os.set_blocking(descriptor, False)
    with contextlib.suppress(BlockingIOError):
        while True:
            os.write(descriptor, bytes(4096))
    os.set_blocking(descriptor, blocking)
    return descriptor


CALLS = {
    "write": (libc.write, file, b"x", 1),
    "pwrite": (libc.pwrite, file, b"x", 1, 0),
    "fsync": (libc.fsync, file),
    "ftruncate": (libc.ftruncate, file, 4),
    "create": (libc.open, b"new", CREATE, 0o600),
    "rename": (libc.rename, b"file", b"renamed"),
    "mkdir": (libc.mkdir, b"directory", 0o700),
    "unlink-missing": (libc.unlink, b"missing"),
    "write-closed": (libc.write, 999, b"x", 1),
    "write-pipe": (libc.write, os.pipe()[1], b"x", 1),
    "write-full-pipe": (libc.write, filled(os.pipe()[1], blocking=True), b"x", 1),
    "write-full-pipe-nonblocking": (libc.write, filled(os.pipe()[1], blocking=False), b"x", 1),
    "write-socket": (libc.write, sockets[0].fileno(), b"x", 1),
    "write-full-socket": (libc.write, filled(sockets[1].fileno(), blocking=True), b"x", 1),
    "open-fifo": (libc.open, b"fifo", CREATE, 0o600),
    "open-fifo-nonblocking": (libc.open, b"fifo", CREATE | os.O_NONBLOCK, 0o600),
    "splice-empty-pipe": (libc.splice, os.pipe()[0], None, file, None, 1, 0),
    "sendfile-full-socket": (libc.sendfile, sockets[1].fileno(), file, ctypes.byref(ctypes.c_long(0)), 1),
    "read-empty-pipe": (libc.read, os.pipe()[0], ctypes.create_string_buffer(1), 1),
    "sigaction": (libc.signal, signal.SIGUSR2, 1),
}


def stop_supervisor():
    """Stop it until this thread has had several signals in its next call, or that call has returned."""
    status, own = f"/proc/{supervisor}/stat", f"/proc/{threading.get_native_id()}/status"
    returned, has_returned = os.pipe()
    os.kill(supervisor, signal.SIGSTOP)
    while read(status).rpartition(") ")[2][0] != "T":
        time.sleep(0.001)
    if not os.fork():
        os.close(has_returned)
        os.set_blocking(returned, False)
        enough = switches(own) + 30
        while switches(own) < enough:
            with contextlib.suppress(BlockingIOError):
                os.read(returned, 1)
                break
            time.sleep(0.001)
        os.kill(supervisor, signal.SIGCONT)
        os._exit(0)
    return has_returned


def read(path):
    with open(path) as opened:  # noqa: PTH123
        return opened.read()


def switches(status):
    return int(read(status).split("\nvoluntary_ctxt_switches:")[1].split()[0])


def error_of(function, *arguments):
    has_returned = stop_supervisor() if supervisor else os.dup(0)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGALRM})
    signal.setitimer(signal.ITIMER_REAL, 0.005, 0.005)
    error = errno.errorcode[ctypes.get_errno()] if function(*arguments) == -1 else ""
    signal.setitimer(signal.ITIMER_REAL, 0)
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGALRM})
    os.close(has_returned)
    if supervisor:
        os.wait()
    return error


def report():
    installed.wait()
    print(json.dumps({name: error_of(*CALLS[name]) for name in names}), flush=True)


installed = threading.Event()
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGALRM})
thread = threading.Thread(target=report)
if place == "older-thread":
    thread.start()
signal.signal(signal.SIGALRM, lambda *_: None)
installed.set()
if place == "newer-thread":
    thread.start()
elif place == "main" or (place == "fork" and not os.fork()):
    report()
elif place == "fork":
    os.wait()
