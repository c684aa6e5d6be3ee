"""A node that records what it experiences: `probe_node.py SHAPE DIRECTORY HOST PORT`.

Every worker appends "MONOTONIC WALL" to `beats-PID` 100 times a second. On SIGTERM it takes a while, longer than the
first process does, and then creates `terminated-PID`. The first worker exits with status 3 if a file `crash` exists.
"""

import os
import signal
import socket
import sys
import threading
import time
from pathlib import Path

shape, directory, host, port = sys.argv[1], Path(sys.argv[2]), sys.argv[3], int(sys.argv[4])
asked_to_stop = []


def beat():
    with (directory / f"beats-{os.getpid()}").open("a", buffering=1) as beats:
        while not asked_to_stop:
            beats.write(f"{time.monotonic()} {time.time()}\n")
            if first and (directory / "crash").exists():
                print("the probe was told to crash", file=sys.stderr, flush=True)
                os._exit(3)
            time.sleep(0.01)
    time.sleep(0.05 if first else 0.3)
    (directory / f"terminated-{os.getpid()}").touch()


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
if shape == "threads":
    thread = threading.Thread(target=beat)
    thread.start()
    while thread.is_alive():
        thread.join(0.01)
else:
    beat()
