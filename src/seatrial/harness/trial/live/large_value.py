"""Writes a large value before an episode, and reads it from every node afterwards.

The operations are part of the history, so the workload's checkers judge them. A read is recorded with the written
number only if the whole value came back, and `trial/judge/large_values` reports any damage.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import Final

from seatrial.harness.faults.plan import LARGE_VALUE_BYTES
from seatrial.harness.trial.live.context import RunContext, broken
from seatrial.harness.workloads.base import Client, Completion, Request
from seatrial.harness.workloads.generators import LARGE_KEY, LARGE_TIMEOUT_S
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.harness.workloads.load import PaddingClient
from seatrial.harness.workloads.runner import attempt
from seatrial.history import OpType

SHOWN_CHARACTERS: Final = 20
PAUSE_S: Final = 0.5
UNPADDED: Final = "the client returned only the number, without its padding"
TRIMMED: Final = "the client returned the number with only a part of its padding"


async def write_large_value(run: RunContext, workload: KvWorkload) -> None:
    """Write a number with spaces after it. If the store keeps any, replace it by a number with spaces before it.

    A store of numbers or words accepts the first form. Only the second tells a truncation, which loses the number, from
    a trimming of spaces, which an SQL column may rightly do.
    """
    write = await _offer(run, workload, aligns_right=False)
    if write is None:
        return
    read = await _perform(run, workload, Request("read", write.key, node=write.node))
    is_whole = read.type is OpType.OK and read.value is not None
    if is_whole or read.error == TRIMMED:
        await _offer(run, workload, aligns_right=True)


async def _offer(run: RunContext, workload: KvWorkload, *, aligns_right: bool) -> Request | None:
    """Offer a value to one node after another, and return the write that was acknowledged, if any."""
    for node in workload.addressed_nodes(run.endpoints):
        write = Request("write", f"{workload.prefix}{LARGE_KEY}", workload.registers.fresh_value(), node)
        if (await _perform(run, workload, write, aligns_right=aligns_right)).type is OpType.OK:
            return write
    return None


async def await_other_writes(run: RunContext, workload: KvWorkload) -> None:
    """Offer a small value to one node after another, and end the run unless one accepts it in time.

    This shows that the large value has not stopped the cluster, before a fault can repair that.
    """
    now, recorder = asyncio.get_running_loop().time, run.collected.recorder
    deadline = now() + run.timeout
    while not broken(run):
        is_last_attempt = now() >= deadline
        for node in workload.addressed_nodes(run.endpoints):
            write = workload.registers.single_write(node)
            client = _client_without_retries(run, workload)
            try:
                completion = await attempt(client, write, recorder, recorder.new_client())
            finally:
                await client.close()
            workload.registers.completed(write, completion)
            if completion.type is OpType.OK:
                return
        if is_last_attempt:  # Stopping makes the run `broken`, which ends the loop.
            run.stop_at_outage(
                f"after a write of {LARGE_VALUE_BYTES >> 20} MiB, no node accepted a small value for {run.timeout:g} s "
                f"while no fault was active (last error: {completion.error}): {run.next_steps()}"
            )
        await asyncio.sleep(PAUSE_S)


async def read_large_value(run: RunContext, workload: KvWorkload) -> None:
    for read in workload.reads_of([f"{workload.prefix}{LARGE_KEY}"], run.endpoints):
        await _perform(run, workload, read)


async def _perform(
    run: RunContext, workload: KvWorkload, request: Request, *, aligns_right: bool = False
) -> Completion:
    recorder = run.collected.recorder
    plain = _client_without_retries(run, workload.with_timeout(LARGE_TIMEOUT_S).returning_text())
    client = _Measuring(PaddingClient(plain, LARGE_VALUE_BYTES, aligns_right=aligns_right))
    try:
        reader = recorder.new_client()
        completion = await attempt(client, request, recorder, reader)
        if request.f == "read" and completion.type is OpType.OK and completion.value is not None:
            run.collected.note_whole_read(reader)
        return completion
    finally:
        await client.close()


def _client_without_retries(run: RunContext, workload: KvWorkload) -> Client:
    number = 2 * workload.clients + 1  # A client with an odd number does not retry.
    return workload.client(run.endpoints, number, run.rng.child(f"large value {run.collected.recorder.events}"))


class _Measuring:
    """A client wrapper that checks whether the text of a read is a whole padded number."""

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

    A number with fewer spaces is no damage, because a store may rightly trim them.
    """
    text = str(read.value).strip("\r\n").strip('"')
    digits = text.strip(" ")
    is_number = digits.isdecimal() and len(digits) <= SHOWN_CHARACTERS
    if 0 < len(text) <= SHOWN_CHARACTERS:
        return replace(read, type=OpType.FAIL, value=None, error=UNPADDED)
    if is_number and len(text) < LARGE_VALUE_BYTES:
        return replace(read, type=OpType.FAIL, value=None, error=TRIMMED)
    if is_number and len(text) == LARGE_VALUE_BYTES:
        return replace(read, value=int(digits))
    shown = f"{digits[:SHOWN_CHARACTERS]}..." if digits else "a blank text"
    damage = f"{shown} ({len(text):,} of {LARGE_VALUE_BYTES:,} bytes)"
    return replace(read, type=OpType.FAIL, value=damage, error="the value is damaged")
