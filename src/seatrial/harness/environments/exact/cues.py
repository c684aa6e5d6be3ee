"""The harness's side of the engine's `cues.c`, which reports the messages, log lines and syncs that end a silence."""

from __future__ import annotations

import asyncio
import os
import struct
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from seatrial.engine.control import Request, control
from seatrial.harness.cluster.cues import Cue, CueKind, Cues

RECORD: Final = struct.Struct("3I244s")
RECORDS_PER_READ: Final = 64
KINDS: Final = ((CueKind.MESSAGE, "{}"), (CueKind.LOG, "{}"), (CueKind.SYNC, "began to sync {}"))


class CueWatch:
    """Emits the engine's cues. The engine has one watch, so overlapping blocks share that of the first."""

    def __init__(self, cues: Cues) -> None:
        self._cues = cues
        self._blocks = 0
        self._descriptor = -1

    @asynccontextmanager
    async def watching(self, silence_s: float) -> AsyncIterator[None]:
        loop = asyncio.get_running_loop()
        if not self._blocks:
            self._descriptor = control(Request.WATCH_CUES, 0, int(silence_s * 1e9))
            loop.add_reader(self._descriptor, self._read)
        self._blocks += 1
        try:
            yield
        finally:
            self._blocks -= 1
            if not self._blocks:
                loop.remove_reader(self._descriptor)
                os.close(self._descriptor)

    def _read(self) -> None:
        records = os.read(self._descriptor, RECORDS_PER_READ * RECORD.size)
        for number, node, peer, text in RECORD.iter_unpack(records):
            kind, wording = KINDS[number]
            what = wording.format(text.partition(b"\0")[0].decode(errors="replace"))
            self._cues.emit(Cue(kind, node, what, peer or None))
