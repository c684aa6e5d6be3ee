"""The harness's side of the engine's `call_rules.c` and `sites.c`, which stop a node's threads before their calls."""

from __future__ import annotations

import ctypes
import os
import struct
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

from seatrial.engine.control import Request, control
from seatrial.harness.cluster.machine_faults import SITE_KINDS, HeldCall, HeldThread

RULE: Final = struct.Struct("4Q16s4096s4096s")
DESCRIPTION_BYTES: Final = 512


def add_rule(
    node: int, directory: Path, on: str, files: str, *, nth: int, times: int, delay_ns: int = 0, error: int = 0
) -> int:
    """Delay, fail or else hold a node's operations on the files below a directory, and return the rule's id."""
    texts = map(os.fsencode, (on, str(directory), files))
    return control(Request.ADD_RULE, node, RULE.pack(nth, times, delay_ns, error, *texts))


@asynccontextmanager
async def held_call(node: int, directory: Path, call: str, files: str, nth: int) -> AsyncIterator[HeldCall]:
    rule = add_rule(node, directory, call, files, nth=nth, times=1)

    async def held() -> str | None:
        return _description(Request.HELD_CALL, rule) or None

    try:
        yield held
    finally:
        control(Request.REMOVE_RULE, node, rule)


@asynccontextmanager
async def held_thread(nodes: Sequence[int], site: str, linger_us: int) -> AsyncIterator[HeldThread]:
    kind, _, wanted = site.partition(":")
    mask = sum(1 << node for node in set(nodes))
    watch = control(Request.ARM_SITES, 0, mask, SITE_KINDS.index(kind), int(wanted or "0", 16))

    def held() -> tuple[int, str, str] | None:
        if not (description := _description(Request.HELD_SITE, watch)):
            return None
        node, key, call = description.split(" ", 2)
        return int(node), f"{kind}:{key}", call.strip()

    try:
        yield held
    finally:
        control(Request.RELEASE_SITE, 0, watch, linger_us * 1000)


def _description(request: Request, number: int) -> str:
    buffer = ctypes.create_string_buffer(DESCRIPTION_BYTES)
    size = control(request, 0, number, ctypes.addressof(buffer), DESCRIPTION_BYTES)
    return buffer.raw[:size].decode(errors="replace")
