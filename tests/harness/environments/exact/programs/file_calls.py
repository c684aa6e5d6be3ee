"""`file_calls.py SCRIPT` or `file_calls.py --engine SCRIPT...` runs code that uses `os` and the functions below.

The file `a`, which is open as `f`, starts with the durable content "old".
"""

import ctypes
import mmap
import os
import struct
import sys
import threading
import time

libc = ctypes.CDLL(None, use_errno=True)
MS_ASYNC, MS_SYNC = 1, 4
PUNCH_HOLE = 3
AIO_WRITE, AIO_FSYNC = 1, 2


def call(name, *arguments):
    result = getattr(libc, name)(*map(ctypes.c_long, arguments))
    assert result >= 0, os.strerror(ctypes.get_errno())
    return result


def address_of(buffer):
    return ctypes.addressof(ctypes.c_char.from_buffer(buffer))


def opened(name, flags=0):
    return os.open(name, os.O_RDWR | os.O_CREAT | flags, 0o600)


def aligned(data):
    buffer = mmap.mmap(-1, max(len(data), 1))
    buffer.write(data)
    return buffer


def msync(descriptor, flags):
    mapping = mmap.mmap(descriptor, 1)
    call("msync", address_of(mapping), 1, flags)


def submit(*requests):
    """Submit requests of Linux AIO in one call, and wait for them. Each is (command, file, data, offset, flags)."""
    context = ctypes.c_long()
    count = len(requests)
    call("syscall", 206, count, ctypes.addressof(context))
    buffers, blocks = [], []
    for command, descriptor, data, offset, flags in requests:
        buffers.append(aligned(data))
        address = address_of(buffers[-1]) if data else 0
        blocks.append(aligned(struct.pack("<12xIH2xIQQq16x", flags, command, descriptor, address, len(data), offset)))
    pointers = (ctypes.c_long * count)(*map(address_of, blocks))
    events = (ctypes.c_long * (4 * count))()
    assert call("syscall", 209, context.value, count, ctypes.addressof(pointers)) == count
    assert call("syscall", 208, context.value, count, count, ctypes.addressof(events), 0) == count
    assert sorted(events[2::4]) == sorted(len(request[2]) for request in requests)


def write_during_sync(descriptor, data, offset):
    syncing = threading.Thread(target=os.fsync, args=[descriptor])
    syncing.start()
    while syncing.is_alive() and not is_in_fsync(syncing):
        time.sleep(0.001)
    os.pwrite(descriptor, data, offset)
    syncing.join()


def is_in_fsync(thread):
    try:
        return os.read(os.open(f"/proc/self/task/{thread.native_id}/syscall", os.O_RDONLY), 3) == b"74 "
    except OSError:  # The engine has no such file, but its time passes only when all threads wait.
        time.sleep(0.01)
        return True


def run(script):
    exec(script, vars(os) | globals() | {"f": opened("a")})


def run_in_engine(scripts):
    """Run each script as a node with a slow disk, and cut its power."""
    from pathlib import Path

    from seatrial.engine.control import DiskSetting, Request, control
    from seatrial.harness.environments.exact.power import lose_writes

    for number, script in enumerate(scripts):
        directory = Path(str(number)).absolute()
        directory.mkdir()
        (directory / "a").write_bytes(b"old")
        control(Request.SET_DISK_DIRECTORY, 1, bytes(directory))
        control(Request.SET_DISK, 1, DiskSetting.SYNC_DELAY, 10**8)
        control(Request.TRACK_WRITES, 1)
        control(Request.SET_NEXT_NODE, 1)
        if not os.fork():
            os.chdir(directory)
            run(script)
            os._exit(0)
        assert os.wait()[1] == 0, script
        lose_writes(1, directory, 0)


if sys.argv[1] == "--engine":
    run_in_engine(sys.argv[2:])
else:
    run(sys.argv[1])
