"""The harness's side of `engine/cues.c`, which reports the messages, log lines and syncs that end a node's silence."""

from __future__ import annotations

import asyncio
import os
import struct
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from seatrial.harness.cluster.cues import Cue, CueKind, Cues
from seatrial.harness.environments.exact.control import Request, control

RECORD: Final = struct.Struct("3I244s")
RECORDS_PER_READ: Final = 64
KINDS: Final = ((CueKind.MESSAGE, "{}"), (CueKind.LOG, "{}"), (CueKind.SYNC, "began to sync {}"))


@asynccontextmanager
async def watching_nodes(cues: Cues, silence_s: float) -> AsyncIterator[None]:
    """Emit the engine's cues during the block."""
    loop = asyncio.get_running_loop()
    descriptor = control(Request.WATCH_CUES, 0, int(silence_s * 1e9))

    def read() -> None:
        for number, node, peer, text in RECORD.iter_unpack(os.read(descriptor, RECORDS_PER_READ * RECORD.size)):
            kind, wording = KINDS[number]
            what = wording.format(text.partition(b"\0")[0].decode(errors="replace"))
            cues.emit(Cue(kind, node, what, peer or None))

    loop.add_reader(descriptor, read)
    try:
        yield
    finally:
        loop.remove_reader(descriptor)
        os.close(descriptor)
