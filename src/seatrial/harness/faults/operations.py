"""Administrative operations as faults: maintenance, invalid requests, leadership transfers and node replacements.

The system's driver performs each operation. The evidence is the number of operations that the system accepted, and for
a transfer the number of leader changes that were observed.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Collection
from contextlib import asynccontextmanager
from typing import Any, ClassVar

import httpx

from seatrial.env import Rng
from seatrial.fault_traits import Trait
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.driver import NoAnswer
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.faults.base import LEADER_TIMEOUT_S, Effect, Fault, Period, choose_group, start_again
from seatrial.harness.faults.membership import add_removed, begin_removal, remove
from seatrial.harness.faults.targets import Target
from seatrial.inputs.suggestions import unknown_name_message
from seatrial.inputs.system_names import shown_name
from seatrial.lifetimes.cancellation import cancel_and_wait
from seatrial.text.wording import node_names

OPERATION_S = 10.0
TRANSFER_S = 5.0
UNANSWERED = "unanswered"  # In the evidence, this maps each operation that has timed out to its node.
REFUSED = "refused_operations"  # This maps each operation that has failed in another way to its last error.
ACCEPTED = "accepted_operations"  # This maps each operation to the number of times that it succeeded.


def has_timed_out(error: BaseException | None) -> bool:
    """Return whether an error, or one of its causes, means that a request got no response in time."""
    if error is None or isinstance(error, httpx.ConnectTimeout):
        return False
    return isinstance(error, TimeoutError | httpx.ReadTimeout) or has_timed_out(error.__cause__)


@asynccontextmanager
async def _repeated(operation: Callable[[], Awaitable[None]], every_ms: float, effect: Effect) -> AsyncIterator[None]:
    """Call `operation` in the background during the block, with a pause of `every_ms` between calls.

    On exit, wait for the call in progress to finish. Failed calls are counted in `effect`.
    """
    over = asyncio.Event()

    async def repeat() -> None:
        while True:
            try:
                await asyncio.wait_for(operation(), OPERATION_S)
            except (NoAnswer, ClusterError, TimeoutError) as error:
                effect.details["failures"] = effect.details.get("failures", 0) + 1
                effect.details["note"] = f"the last failure was: {str(error) or 'a timeout'}"
            try:
                await asyncio.wait_for(over.wait(), every_ms / 1000)
                return
            except TimeoutError:
                continue

    repeating = asyncio.ensure_future(repeat())
    try:
        yield
        over.set()
        await repeating
    finally:
        await cancel_and_wait([repeating])


class Maintenance(Fault):
    """Repeatedly run one of the driver's maintenance operations on the targets, such as a snapshot or a compaction."""

    storm_weight: ClassVar[int] = 1
    traits: ClassVar[Collection[Trait]] = ()
    needs: ClassVar[str] = "maintenance"
    takes_out: ClassVar[bool] = False
    targets: ClassVar[tuple[Target, ...]] = (Target.LEADER, Target.ONE, Target.ALL)
    operation: str = ""  # The default is a random one each time.
    every_ms: Period = 500

    @classmethod
    def draw(cls, rng: Rng) -> dict[str, Any]:
        return {"every_ms": rng.choice((100, 500, 2000))}

    def unavailable(self, cluster: Cluster) -> str | None:
        known = cluster.driver.maintenance
        if known and self.operation and self.operation not in known:
            return unknown_name_message(
                f"maintenance operation of {shown_name(cluster.driver.name)}", self.operation, known
            )
        return super().unavailable(cluster)

    async def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        operations = (self.operation,) if self.operation else cluster.driver.maintenance
        effect = Effect(description=f"{', '.join(operations)} on {node_names(nodes)}")

        async def maintain() -> None:
            for node in nodes:
                try:
                    await cluster.maintain(operation := rng.choice(operations), node)
                except (NoAnswer, asyncio.CancelledError) as error:
                    if isinstance(error, asyncio.CancelledError) or has_timed_out(error):
                        effect.details.setdefault(UNANSWERED, {})[operation] = node
                    else:
                        effect.details.setdefault(REFUSED, {})[operation] = f"{error!s:.120}"
                    raise
                effect.counted[operation] += 1
                effect.details[ACCEPTED] = dict(effect.counted)

        async with _repeated(maintain, self.every_ms, effect):
            yield effect


class InvalidRequests(Fault):
    """Repeatedly send the targets requests that the system must reject, beside the requests of the workloads."""

    needs: ClassVar[str] = "invalid-requests"
    takes_out: ClassVar[bool] = False
    targets: ClassVar[tuple[Target, ...]] = (Target.LEADER, Target.ONE, Target.ALL)
    every_ms: Period = 50

    async def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        effect = Effect(description=f"invalid requests to {node_names(nodes)}")

        async def send() -> None:
            await cluster.operate("send_invalid_requests", rng.choice(nodes))
            effect.counted["batches_rejected"] += 1

        async with _repeated(send, self.every_ms, effect):
            yield effect


class TransferLeadership(Fault):
    """Repeatedly make the current leader transfer its leadership to another node."""

    storm_weight: ClassVar[int] = 1
    traits: ClassVar[Collection[Trait]] = ()
    needs: ClassVar[str] = "transfers"
    nodes_min: ClassVar[int] = 2
    takes_out: ClassVar[bool] = False
    targets: ClassVar[tuple[Target, ...]] = (Target.ALL,)
    every_ms: Period = 1000
    to_stopped: bool = False  # Choose a successor that is stopped or cut off, so that the transfer cannot complete.

    @classmethod
    def draw(cls, rng: Rng) -> dict[str, Any]:
        return {"every_ms": rng.choice((100, 500, 2000))}

    async def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        effect = Effect(description=f"transfer the leadership{' to a node that is away' if self.to_stopped else ''}")

        async def transfer() -> None:
            group, leader, running = await choose_group(cluster, rng, LEADER_TIMEOUT_S)
            if not (others := [node for node in running if node != leader]):
                raise ClusterError("no other node is running")
            await cluster.operate("transfer_leadership", leader, rng.choice(others))
            await cluster.wait_for_leader(TRANSFER_S, other_than=leader, group=group)
            effect.counted["leader_changes"] += 1

        async def transfer_to_stopped() -> None:
            _, leader, _ = await choose_group(cluster, rng, LEADER_TIMEOUT_S)
            present = cluster.connected_majority() or cluster.running()
            if not (stopped := [node for node in cluster.membership.voters if node not in present]):
                raise ClusterError("every node is running and connected")
            await cluster.operate("transfer_leadership", leader, rng.choice(stopped))
            effect.counted["transfers_begun"] += 1

        async with _repeated(transfer_to_stopped if self.to_stopped else transfer, self.every_ms, effect):
            yield effect


class Wipe(Fault):
    """Kill the targets, delete all their data, and restart them; this breaks the assumptions of most protocols."""

    traits: ClassVar[Collection[Trait]] = (Trait.STOPS_PROCESS, Trait.ERASES_DATA)
    targets: ClassVar[tuple[Target, ...]] = (Target.ONE,)
    needs: ClassVar[str] = "files"
    nodes_min: ClassVar[int] = 2
    explicit_only: ClassVar[bool] = True

    async def leave(self, cluster: Cluster, node: int) -> None:
        """Hook that runs before the node's data is deleted. A subclass can remove the node from the membership here."""

    async def join(self, cluster: Cluster, node: int) -> None:
        """Hook that runs before the wiped node is restarted. A subclass can add the node to the membership here."""

    async def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        effect = Effect()
        for node in nodes:
            await self.leave(cluster, node)
            if cluster.node_state(node).state != "down":
                await cluster.kill(node)
            await cluster.wipe(node)
            effect.counted["nodes_wiped"] += 1
        yield effect
        for node in nodes:
            await self.join(cluster, node)
            await start_again(cluster, [node])


class ReplaceNode(Wipe):
    """Remove the targets from the cluster's members, delete their data, and add them again as new members."""

    traits: ClassVar[Collection[Trait]] = (Trait.STOPS_PROCESS, Trait.ERASES_DATA, Trait.NEEDS_LOAD)
    targets: ClassVar[tuple[Target, ...]] = (Target.LEADER, Target.ONE)
    needs: ClassVar[str] = "membership"
    nodes_min: ClassVar[int] = 3
    may_exit: ClassVar[bool] = True  # A node may exit when it learns of its removal.

    async def leave(self, cluster: Cluster, node: int) -> None:
        await begin_removal(cluster, node, members_min=self.nodes_min - 1)
        await remove(cluster, node)

    async def join(self, cluster: Cluster, node: int) -> None:
        await add_removed(cluster, node)
