"""A node that overwrites one synced file in each of many ways and then listens, and its driver."""

import ctypes
import mmap
import os
import socket
import sys
from pathlib import Path

OLD, NEW = b"o" * 4096, b"n" * 4096


def source():
    descriptor = os.open("source", os.O_RDWR | os.O_CREAT)
    os.write(descriptor, NEW)
    return descriptor


def through_mapping(file):
    with mmap.mmap(file, len(NEW)) as memory:
        memory[:] = NEW
        memory.flush()


def sync_in_child(file):
    if os.fork() == 0:
        os.fsync(file)
        os._exit(0)
    os.wait()


def replace(name):
    file = os.open("new", os.O_WRONLY | os.O_CREAT)
    os.write(file, NEW)
    os.fsync(file)
    Path("new").rename(name)
    os.fsync(os.open(".", os.O_RDONLY))


libc = ctypes.CDLL(None)
WAYS = {
    "durable_syncfs": lambda f, name: (os.write(f, NEW), libc.syncfs(f)),  # This one would save the later ways.
    "durable_fsync": lambda f, name: (os.write(f, NEW), os.fsync(f)),
    "durable_fdatasync": lambda f, name: (os.writev(f, [NEW[:7], NEW[7:]]), os.fdatasync(f)),
    "durable_o_sync": lambda f, name: os.write(os.open(name, os.O_WRONLY | os.O_SYNC), NEW),
    "durable_o_dsync": lambda f, name: os.write(os.open(name, os.O_WRONLY | os.O_DSYNC), NEW),
    "durable_rwf_sync": lambda f, name: os.pwritev(f, [NEW], 0, os.RWF_SYNC),
    "durable_rwf_dsync": lambda f, name: os.pwritev(f, [NEW], 0, os.RWF_DSYNC),
    "durable_other_descriptor": lambda f, name: (os.write(f, NEW), os.fsync(os.open(name, os.O_RDONLY))),
    "durable_hard_link": lambda f, name: (os.write(f, NEW), os.link(name, "link"), os.fsync(os.open("link", 0))),
    "durable_child": lambda f, name: (os.write(f, NEW), sync_in_child(f)),
    "durable_mapping": lambda f, name: through_mapping(f),
    "durable_msync": lambda f, name: (os.write(f, NEW), mmap.mmap(f, len(NEW)).flush()),
    "durable_sendfile": lambda f, name: (os.sendfile(f, source(), 0, len(NEW)), os.fsync(f)),
    "durable_copy": lambda f, name: (os.copy_file_range(source(), f, len(NEW), 0), os.fsync(f)),
    "durable_rename": lambda f, name: replace(name),
    "durable_truncation": lambda f, name: (os.ftruncate(f, 0), os.write(f, NEW), os.fsync(f)),
    "unsynced_write": lambda f, name: os.write(f, NEW),
    "unsynced_writev": lambda f, name: os.pwritev(f, [NEW[:7], NEW[7:]], 0),
    "unsynced_sendfile": lambda f, name: os.sendfile(f, source(), 0, len(NEW)),
    "unsynced_copy": lambda f, name: os.copy_file_range(source(), f, len(NEW), 0),
    "unsynced_stray_msync": lambda f, name: (os.write(f, NEW), mmap.mmap(-1, 1).flush()),
    "unsynced_other_file": lambda f, name: (os.write(f, NEW), os.fsync(source())),
    "unsynced_directory": lambda f, name: (os.write(f, NEW), os.fsync(os.open(".", os.O_RDONLY))),
}

if __name__ == "__main__":
    os.chdir(sys.argv[1])
    for name, way in WAYS.items():
        file = os.open(name, os.O_RDWR | os.O_CREAT)
        os.pwrite(file, OLD, 0)
        os.fsync(file)
        way(file, name)
    with socket.create_server((sys.argv[2], int(sys.argv[3]))) as server:
        while True:
            server.accept()[0].close()
else:
    from seatrial.api import Driver

    class Writer(Driver):
        start_timeout = 60

        def start(self, node):
            return [sys.executable, "-I", "-S", __file__, node.directory, *node.address()]
