"""Writes one large value before an episode, and reads it from every node afterwards.

The operations are part of the history, so the workload's checkers judge them. A read is recorded with the written
number only if the whole value came back, and `trial/judge/large_values` reports any damage.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from seatrial.harness.faults.plan import LARGE_VALUE_BYTES
from seatrial.harness.trial.live.context import RunContext
from seatrial.harness.workloads.base import Client, Completion, Request
from seatrial.harness.workloads.generators import LARGE_KEY, LARGE_TIMEOUT_S
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.harness.workloads.runner import attempt
from seatrial.history import OpType

SHOWN_CHARACTERS: Final = 20
UNPADDED: Final = "the client returned only the number, without its padding"


async def write_large_value(run: RunContext, workload: KvWorkload) -> None:
    """Offer the value to one node after another, until one acknowledges it."""
    for node in workload.addressed_nodes(run.endpoints):
        write = Request("write", f"{workload.prefix}{LARGE_KEY}", workload.registers.fresh_value(), node)
        if (await _perform(run, workload, write)).type is OpType.OK:
            return


async def read_large_value(run: RunContext, workload: KvWorkload) -> None:
    for read in workload.reads_of([f"{workload.prefix}{LARGE_KEY}"], run.endpoints):
        await _perform(run, workload, read)


async def _perform(run: RunContext, workload: KvWorkload, request: Request) -> Completion:
    recorder = run.collected.recorder
    large = workload.with_timeout(LARGE_TIMEOUT_S).returning_text(LARGE_VALUE_BYTES)
    number = 2 * workload.clients + 1  # A client with an odd number does not retry.
    client = _Measuring(large.client(run.endpoints, number, run.rng.child(f"large value {recorder.events}")))
    try:
        return await attempt(client, request, recorder, recorder.new_client())
    finally:
        await client.close()


class _Measuring:
    """A client wrapper that compares the text of a read with the padded number that it begins with."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self.reconnect, self.close = client.reconnect, client.close

    async def perform(self, request: Request) -> Completion:
        completion = await self._client.perform(request)
        if request.f != "read" or completion.type is not OpType.OK or completion.value is None:
            return completion
        return measured(completion)


def measured(read: Completion) -> Completion:
    """Return the read with its number if the value is whole. Otherwise it has failed, and its value is the damage.

    A bare number is no damage, because a store of numbers may rightly drop the padding.
    """
    text = str(read.value).strip("\r\n").strip('"')
    digits = text.rstrip(" ")
    if 0 < len(text) <= SHOWN_CHARACTERS:
        return replace(read, type=OpType.FAIL, value=None, error=UNPADDED)
    if len(text) == LARGE_VALUE_BYTES and digits.isdecimal() and len(digits) <= SHOWN_CHARACTERS:
        return replace(read, value=int(digits))
    damage = f"{digits[:SHOWN_CHARACTERS]}... ({len(text):,} of {LARGE_VALUE_BYTES:,} bytes)"
    return replace(read, type=OpType.FAIL, value=damage, error="the value is damaged")
