"""usage: writers_node.py DATA_DIR HOST PORT.  What is "kept" was synced, what is "LOST" was not."""

import os
import socket
import sys
from contextlib import suppress
from pathlib import Path

directory, host, port = sys.argv[1:]


def opened(name, flags=0):
    file = os.open(f"{directory}/{name}", os.O_RDWR | os.O_CREAT | flags)
    os.write(file, b"kept kept kept")
    os.fsync(file)
    return file


if not Path(directory, "write").exists():
    os.write(opened("write"), b" LOST")
    os.write(opened("append", os.O_APPEND), b" LOST")
    os.pwrite(opened("pwrite"), b"LOST", 5)
    os.writev(opened("writev"), [b" LOST", b" LOST"])
    os.pwritev(opened("pwritev"), [b"LO", b"ST", b"LOST"], 3)
    shrunk, grown = opened("ftruncate"), opened("fallocate")
    twice = opened("twice")
    os.pwrite(twice, b"LOST", 0)
    os.pwrite(twice, b"lost lost lost lost", 2)
    later = opened("synced-later")
    os.pwrite(later, b"KEPT", 0)
    os.fdatasync(later)
    os.pwrite(opened("at-once", os.O_DSYNC), b"KEPT", 0)
    for file, offset in ((later, -1), (later, -(2**63)), (999, 0)):  # refused by the kernel, and no trouble to anybody
        with suppress(OSError):
            os.pwrite(file, b"LOST", offset)
    os.ftruncate(shrunk, 3)  # These come after the last sync, which would commit them with the journal.
    os.posix_fallocate(grown, 0, 10_000)
    never = os.open(f"{directory}/never-synced", os.O_WRONLY | os.O_CREAT)
    os.write(never, b"LOST")

with socket.create_server((host, int(port))) as server:
    while True:
        server.accept()[0].close()
