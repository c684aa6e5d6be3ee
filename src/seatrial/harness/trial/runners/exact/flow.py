"""Reads the records of `engine/native/inspection/flow.c`: what the nodes sent, received and stored."""

from __future__ import annotations

import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from seatrial.harness.output.explain.life.events import Event, Kind

HEADER: Final = struct.Struct("11q")


def read_flow(path: Path, origin_ns: int) -> Iterator[Event]:
    """Yield the events in order, with times since `origin_ns`."""
    with path.open("rb") as file:
        while header := file.read(HEADER.size):
            kind, time_ns, node, process, channel, peer, position, synced_ns, *sizes = HEADER.unpack(header)
            name, stack, data = map(file.read, sizes)
            yield Event(
                Kind(kind),
                time_ns - origin_ns,
                node,
                process=process,
                channel=channel,
                peer=peer,
                position=position,
                synced_up_to_ns=synced_ns - origin_ns if synced_ns else None,
                name=name.rpartition(b"/")[2].decode(errors="replace"),
                stack=stack.decode(),
                data=data,
            )
