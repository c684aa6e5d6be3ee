"""Finds out whether a store deletes a key on request, and does nothing else.

Some stores ignore the method of an HTTP request. Others delete by prefix, or never accept a deleted key again.

Invariant: the probe uses only keys that no generator uses, and it is not part of the history.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from seatrial.harness.workloads.base import Client, Request
from seatrial.history import Json, OpType

KEY_NUMBER: Final = 200_000_000
ATTEMPTS_PER_NODE: Final = 2
PAUSE_S: Final = 0.05
STALE_S_MAX: Final = 5.0


async def deletes_keys(client: Client, prefix: str, nodes: Sequence[int | None], *, may_be_stale: bool = False) -> bool:
    """Return whether a deletion removes its key on all `nodes`, spares a longer key, and allows a new write.

    If reads `may_be_stale`, each is repeated for a while until it has the expected result.
    """
    key, neighbor = f"{prefix}{KEY_NUMBER}", f"{prefix}{KEY_NUMBER}0"
    steps: list[tuple[Request, Json]] = [
        (Request("write", key, 1), 1),
        (Request("write", neighbor, 2), 2),
        (Request("read", key), 1),
        (Request("delete", key), None),
        *((Request("read", key, node=node), None) for node in nodes),
        (Request("read", neighbor), 2),
        (Request("write", key, 3), 3),
        (Request("read", key), 3),
    ]
    now = asyncio.get_running_loop().time
    try:
        for request, expected in steps:
            deadline = now() + (STALE_S_MAX if may_be_stale and request.f == "read" else 0)
            while not await _returns(client, request, expected, ATTEMPTS_PER_NODE * len(nodes)):
                if now() >= deadline:
                    return False
                await asyncio.sleep(PAUSE_S)
        return True
    finally:
        await client.close()


async def _returns(client: Client, request: Request, expected: Json, attempts: int) -> bool:
    """Repeat a request until it succeeds, and return whether it then has the expected result."""
    for _ in range(attempts):
        completion = await client.perform(request)
        if completion.type is OpType.OK:
            return bool(completion.value == expected)
        await client.reconnect()
        await asyncio.sleep(PAUSE_S)
    return False
