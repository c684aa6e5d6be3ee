"""Caches the tables of blocks, and writes each when the engine first needs it (`native/holds/block_tables.c`)."""

from __future__ import annotations

import os
import socket
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import Final

from seatrial.cache import cache_directory
from seatrial.engine.build import short_digest
from seatrial.engine.cache_lock import making
from seatrial.text.preparations import preparations

ANALYSIS_MODULES: Final = (
    *("elf", "golang", "functions", "decoding", "x86_64", "arm64", "tables"),
    *("project", "line_table", "sources"),  # These decide the own code of a command.
)
PACKET_BYTES: Final = 4096
KEPT_S: Final = 14 * 24 * 3600


def table_directory(*, of_command: bool = False) -> Path:
    """Return the directory for the tables of this version of the analysis, which differs for a command."""
    return cache_directory().absolute() / "exact" / "blocks" / (_analysis_version() + "-command" * of_command)


@cache
def _analysis_version() -> str:
    sources = [Path(__file__).with_name(f"{name}.py") for name in ANALYSIS_MODULES]
    return short_digest(b"".join(source.read_bytes() for source in sources))


@contextmanager
def disassembling(*, of_command: bool = False) -> Iterator[int]:
    """Run a thread that disassembles programs on the engine's request, and yield the engine's socket descriptor.

    The descriptor is the value for `Settings.disassembler`.
    """
    our_end, engine_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
    # The thread ends when the engine's end is closed. An interrupt does not wait for a long analysis.
    threading.Thread(target=_serve, args=(our_end, of_command), daemon=True).start()
    with engine_end:
        yield engine_end.fileno()


def _serve(channel: socket.socket, of_command: bool) -> None:
    with channel, suppress(ConnectionError):
        while True:
            path, descriptors, _, _ = socket.recv_fds(channel, PACKET_BYTES, 1)
            if not descriptors:
                return
            try:
                table = Path(os.fsdecode(path))
                program = Path(f"/proc/self/fd/{descriptors[0]}").readlink().name
                with preparations.of(f"disassembling {program}"), making(table):
                    if not table.exists():
                        _write_table(table, descriptors[0], of_command)
            except Exception as error:  # The engine ends the run with this message.
                channel.send(f"{type(error).__name__}: {error}".encode(errors="replace"))
            else:
                channel.send(b"done")
            finally:
                os.close(descriptors[0])


def _write_table(path: Path, descriptor: int, of_command: bool) -> None:
    """Analyze the program that is open as `descriptor`, and store its table of blocks atomically."""
    # Imported here, because most commands need no analysis.
    from seatrial.engine.blocks.tables import table_of

    # pread does not move the file's position, which the node shares.
    table = table_of(os.pread(descriptor, os.fstat(descriptor).st_size, 0), of_command=of_command)
    path.parent.mkdir(parents=True, exist_ok=True)
    _remove_old(path.parent.parent)
    with tempfile.NamedTemporaryFile(dir=path.parent, delete=False) as file:
        file.write(table)
    Path(file.name).chmod(0o644)
    Path(file.name).replace(path)


def _remove_old(root: Path) -> None:
    """Delete the cached tables that have not been read for a long time."""
    for table in root.glob("*/" + "[0-9a-f]" * 16):  # A table's path is VERSION/HASH, with 16 hex digits of hash.
        with suppress(FileNotFoundError):  # A concurrent run has removed it.
            if table.stat().st_atime < time.time() - KEPT_S:
                table.unlink()
