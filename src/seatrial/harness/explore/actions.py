"""Actions shared by single-node and cluster experiments: set-up, feature detection and maintenance operations."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace

from seatrial.harness.cluster.driver import NoAnswer
from seatrial.harness.explore.conversation import Conversation, Refused
from seatrial.harness.explore.registers import Abilities, Registers
from seatrial.harness.explore.subject import Subject
from seatrial.harness.local.cluster import ProcessCluster
from seatrial.harness.trial.phases import endpoints_of
from seatrial.harness.workloads.base import Request
from seatrial.harness.workloads.detect_protocol import find_dialect, with_http
from seatrial.history import OpType
from seatrial.inputs import plugins


async def set_up(cluster: ProcessCluster, talk: Conversation, timeout: float, *, recovering: bool) -> None:
    """Run the driver's step that forms the cluster, and then the workload's setup.

    Set `recovering` after a crash, when the cluster may already be formed. Raises Refused or SetupFailed.
    """

    async def form() -> bool:
        if not cluster.driver.implements("form") or await _attempt(talk, cluster.form()):
            return True
        # After a crash, `form` may fail because it already succeeded before the crash. If the node serves a read, treat
        # the cluster as formed.
        reads = talk.workload.final(talk.endpoints) if recovering else ()
        return bool(reads) and (await talk.perform(reads[0], scripted=False)).type is OpType.OK

    await talk.until(form, timeout)
    await talk.workload.setup(talk.endpoints, timeout=timeout)


async def maintain(
    cluster: ProcessCluster,
    talk: Conversation,
    operation: str,
    node: int,
    timeout: float,
    *,
    excused: Callable[[], Awaitable[bool]],
) -> None:
    """Run one of the driver's maintenance operations on a node, retrying until it succeeds.

    The retries also stop if `excused()` returns True, which means that a failure is expected. Raises Refused after
    `timeout` seconds.
    """

    async def attempt() -> bool:
        return await _attempt(talk, cluster.maintain(operation, node)) or await excused()

    try:
        await talk.until(attempt, timeout)
    except Refused as error:
        raise Refused(f"the maintenance operation {operation} failed: {error}") from None


async def _attempt(talk: Conversation, call: Awaitable[object]) -> bool:
    try:
        await call
    except NoAnswer as error:
        talk.last_error = str(error)
        return False
    return True


async def probe(subject: Subject, cluster: ProcessCluster, timeout: float) -> Abilities:
    """Detect which protocol a running key-value store uses, and whether it supports long values and deletion.

    Raises Refused if a written value cannot be read back.
    """
    kind, endpoints, found = subject.register_client(), endpoints_of(cluster), Abilities()
    if kind is None:
        found = Abilities(dialect=await find_dialect(with_http(endpoints, "kv"), timeout=timeout))

    async def supports(wanted: Abilities, *, required: bool = False) -> bool:
        talk = Conversation(Registers(kind, wanted, subject.seed), endpoints, [], subject.seed)
        try:
            await talk.read_everything(timeout)
            supported = await _round_trip(talk, wanted, timeout if required else 0)
        finally:
            await talk.close()
        if required and not supported:
            raise Refused(f"a value that was written cannot be read back ({talk.last_error})")
        return supported

    await supports(found, required=True)
    long_values = await supports(replace(found, long_values=True))
    return replace(found, long_values=long_values, deletes=await supports(replace(found, deletes=True)))


async def _round_trip(talk: Conversation, abilities: Abilities, retry_s: float) -> bool:
    write, read = Request("write", "kv.probe", 0 if abilities.long_values else 1), Request("read", "kv.probe")

    async def succeeds(request: Request) -> bool:
        return (await talk.perform(request)).type is OpType.OK

    try:
        if retry_s:
            await talk.until(lambda: succeeds(write), retry_s)
        elif not await succeeds(write):
            return False
        if abilities.deletes and not await succeeds(Request("delete", write.key)):
            return False
        found = await talk.perform(read)
    except plugins.BadExtension:
        if not abilities.long_values:
            raise
        return False
    if found.type is OpType.OK:
        talk.last_error = f"the read returned {found.value}"
    return found.type is OpType.OK and found.value == (None if abilities.deletes else write.value)
