"""The identity of a data directory: a random id by which peers recognize it, and its number of starts.

Invariant: the id is generated once, on first use, and is durable before it is sent to any peer. A node that lost its
disk comes back with a different id. Its peers can therefore tell that it has forgotten its votes and the entries that
it acknowledged.

`storage.directory` locks the directory and records which node owns it.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from hashlib import blake2b
from typing import Final

from seatrial.env import Clock, Files, Rng
from seatrial.server.errors import StartError

_FILE: Final = "incarnation"


@dataclass(frozen=True, slots=True, kw_only=True)
class Directory:
    """The identity of a data directory.

    `number` is its random id, which is never 0. `incarnation` counts the node's starts, from 1. `joined` is true if the
    directory was created to join an existing cluster.
    """

    number: int
    incarnation: int
    joined: bool


def start_directory(files: Files, data_dir: str, rng: Rng, clock: Clock, *, joins: bool) -> Directory:
    """Durably increment the directory's start count. This process must already hold the directory's lock.

    Raises:
        StartError: The directory was created by an initial member and cannot be used to join another cluster.
    """
    path = f"{data_dir}/{_FILE}"
    known = _read(files, path)
    if known is None:
        # Mix in the clocks, because a simulated node gets the same seed again after its disk is wiped.
        drawn = f"{rng.bytes(16).hex()} {clock.wall_ms()} {clock.now_us()}".encode()
        number = int.from_bytes(blake2b(drawn, digest_size=8).digest(), "big") >> 1 | 1
        known = Directory(number=number, incarnation=0, joined=joins)
    if joins and not known.joined:
        raise StartError(
            11,
            f"the data directory {data_dir} belongs to an initial member of a cluster, so it cannot --join "
            "another; omit --join, or give an empty --data-dir",
        )
    started = Directory(number=known.number, incarnation=known.incarnation + 1, joined=known.joined)
    _write(files, data_dir, path, started)
    return started


def _read(files: Files, path: str) -> Directory | None:
    if not files.exists(path):
        return None
    file = files.open(path)
    try:
        content = file.read(0, file.size())
    finally:
        file.close()
    try:
        found = json.loads(content)
        return Directory(number=found["number"], incarnation=found["incarnation"], joined=found["joined"])
    except (ValueError, TypeError, KeyError):
        raise StartError(13, f"{path} is damaged and cannot be parsed; it begins with {content[:80]!r}") from None


def _write(files: Files, data_dir: str, path: str, directory: Directory) -> None:
    content = {"incarnation": directory.incarnation, "joined": directory.joined, "number": directory.number}
    file = files.open(f"{path}.tmp", create=True)
    try:
        file.truncate(0)
        file.write(0, [json.dumps(content).encode() + b"\n"])
        file.sync()
    finally:
        file.close()
    files.replace(f"{path}.tmp", path)
    files.sync_directory(data_dir)
