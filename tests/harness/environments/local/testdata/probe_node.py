"""A node that records what it experiences: `probe_node.py SHAPE DIRECTORY HOST PORT`. `probe_node.go` is its twin.

The reports are in the parent of DIRECTORY, where no disk fault reaches them. Every worker appends "beat" to
`report-PID-THREAD` 100 times a second. When the file `request` changes to "NUMBER ACTION", every worker performs the
action and appends "NUMBER RESULT". On SIGTERM a process takes a while, longer than the first process does, and then
creates `terminated-PID`. The first process exits with status 3 on the action "crash".
"""

import mmap
import os
import signal
import socket
import sys
import threading
import time
from pathlib import Path

shape, directory, host, port = sys.argv[1], Path(sys.argv[2]), sys.argv[3], int(sys.argv[4])
reports = directory.parent
requests = os.open(reports / "request", os.O_RDONLY | os.O_CREAT)
asked_to_stop = []
# The free space between these objects lets the interpreter work under a memory limit.
reserve = [[bytes(size) for _ in range(count)][::400] for size, count in [(100, 20_000), (2_000, 801)]]


def perform(action, data):
    """Return the result of an action, which is an errno unless the action measures something."""
    began = time.monotonic()
    try:
        match action:
            case "clock":
                return time.time() - began
            case "write":
                os.write(data, b"x")
            case "sync":
                os.fsync(data)
            case "timed-sync":
                os.fsync(data)
                return time.monotonic() - began
            case "open":
                os.close(os.open(os.devnull, os.O_RDONLY))
            case "allocate":
                mmap.mmap(-1, 1 << 28, flags=mmap.MAP_PRIVATE).close()
            case "print":
                os.write(1, b"." * 8191 + b"\n")
            case "crash" if first:
                print("the probe was told to crash", file=sys.stderr, flush=True)
                os._exit(3)
    except OSError as error:
        return error.errno
    return 0


def work(thread):
    name, done = f"{os.getpid()}-{thread}", os.pread(requests, 64, 0)
    data = os.open(directory / f"data-{name}", os.O_WRONLY | os.O_CREAT)
    os.fsync(data)
    report = os.open(reports / f"report-{name}", os.O_WRONLY | os.O_CREAT)
    while not asked_to_stop:
        os.write(report, b"beat\n")
        if (request := os.pread(requests, 64, 0)) != done and request == os.pread(requests, 64, 0):
            done, (number, action) = request, request.decode().split()
            os.write(report, f"{number} {perform(action, data)}\n".encode())
        time.sleep(0.01)


def detach():
    """Return True in a grandchild that has a session of its own and whose parent has exited."""
    if child := os.fork():
        os.waitpid(child, 0)
        return False
    os.setsid()
    if os.fork():
        os._exit(0)
    return True


signal.signal(signal.SIGTERM, lambda *_: asked_to_stop.append(True))
first = True
if shape == "daemon" and not detach():
    os._exit(0)
if shape == "workers":
    if os.fork() == 0:
        os.setsid()
        first = False
    elif detach():
        first = False
if first:
    listener = socket.create_server((host, port), backlog=1024)
for number in (1, 2) if shape == "threads" else ():
    threading.Thread(target=work, args=[number]).start()
work(0)
time.sleep(0.05 if first else 0.3)
(reports / f"terminated-{os.getpid()}").touch()
