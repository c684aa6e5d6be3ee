"""Says what the nodes are doing while a cluster takes long to start."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from seatrial.harness.cluster.logs import message_of
from seatrial.harness.output.rundir import RunDirectory
from seatrial.text.terminal import printable_line, without_colors

STARTING: Final = "starting the cluster"
PERIOD_S: Final = 10.0
TAIL_BYTES: Final = 4096
QUOTE_MAX: Final = 100


@contextmanager
def announcing_start(run: RunDirectory, phase: Callable[[str], None], period_s: float = PERIOD_S) -> Iterator[None]:
    """Announce the newest line of the nodes' logs at intervals until the block ends."""
    loop = asyncio.get_running_loop()
    began = loop.time()
    timer: asyncio.TimerHandle

    def announce() -> None:
        nonlocal timer
        phase(f"{STARTING} for {loop.time() - began:.0f} s: {_activity(run)}")
        timer = loop.call_later(period_s, announce)

    timer = loop.call_later(period_s, announce)
    try:
        yield
    finally:
        timer.cancel()


def _activity(run: RunDirectory) -> str:
    logs = list(run.root.glob("nodes/*/std*.log"))
    if not logs:
        return "the system is being fetched, built or set up"
    written = [log for log in logs if log.stat().st_size]
    if not written:
        return "waiting for the nodes to be ready; none has logged anything"
    newest = max(written, key=lambda log: log.stat().st_mtime_ns)
    with newest.open("rb") as file:
        file.seek(max(0, file.seek(0, os.SEEK_END) - TAIL_BYTES))
        line = without_colors(file.read().decode(errors="replace")).rstrip().rpartition("\n")[2]
    return f"node {newest.parent.name} last logged: {printable_line(message_of(line)[:QUOTE_MAX])}"
