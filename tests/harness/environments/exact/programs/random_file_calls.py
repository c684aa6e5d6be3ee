"""A node that makes a seeded sequence of file operations on request."""

import errno
import os
import random
import socket
import sys
from contextlib import suppress
from pathlib import Path

NAMES = ("a.log", "b.log", "c.snap", "sub/d.log", "./sub/../e.tmp")


def operate(seed):
    """Make the seed's calls, and yield the numbers of those that failed with EIO."""
    rng = random.Random(seed)
    descriptors = [os.open("../outside.log", os.O_RDWR | os.O_CREAT)]

    def open_file():
        flags = rng.choice((0, os.O_CREAT, os.O_CREAT | os.O_DSYNC, os.O_CREAT | os.O_TRUNC, os.O_CREAT | os.O_EXCL))
        descriptors.append(os.open(name(), os.O_RDWR | flags))

    def name():
        return rng.choice(NAMES)

    calls = (
        *[open_file] * 3,
        lambda: os.write(rng.choice(descriptors), b"x"),
        lambda: os.writev(rng.choice(descriptors), [b"x", b"y"]),
        lambda: os.pwrite(rng.choice(descriptors), b"x", 3),
        lambda: os.fsync(rng.choice(descriptors)),
        lambda: os.fdatasync(rng.choice(descriptors)),
        lambda: os.ftruncate(rng.choice(descriptors), 2),
        lambda: os.truncate(name(), 1),
        lambda: Path(name()).rename(name()),
        lambda: os.link(name(), name()),
        lambda: Path(name()).unlink(),
        Path("empty").mkdir,
        Path("empty").rmdir,
    )
    for number in range(60):
        try:
            rng.choice(calls)()
        except OSError as error:
            if error.errno == errno.EIO:
                yield number
    for descriptor in descriptors:
        os.close(descriptor)


def serve(host, port, directory):
    os.chdir(directory)
    Path("sub").mkdir()
    with socket.create_server((host, int(port))) as listener:
        while True:
            with listener.accept()[0] as connection, suppress(ConnectionError):
                if seed := connection.recv(100):
                    connection.sendall(repr(list(operate(int(seed)))).encode())


if __name__ == "__main__":
    serve(*sys.argv[1:])
