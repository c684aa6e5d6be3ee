"""Orders the steps of an episode that ends without a full heal, and chooses the minority that stays away.

The fault with the key `ending` begins while the episode's last faults are still active. Those are then healed, any
later faults of the episode run, and only then does its wait for writes begin.

Invariant: every wait here ends when the task of the awaited fault does, however that task ends.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress

from seatrial.env import Rng
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.faults.episodes import WITHOUT_MAJORITY_US, end_us
from seatrial.harness.faults.outages import Never
from seatrial.harness.faults.plan import PlannedFault
from seatrial.harness.faults.targets import Role, Target

# Lets the ending begin, and returns when the caller's faults may be undone. With a reason, it skips the ending instead.
AwaitEnding = Callable[[str], Awaitable[None]]


class Ending:
    """The progress of one episode with an ending. Its faults are identified by their numbers in the plan.

    Attributes:
        planned: The fault that keeps the minority away.
        called_off: The reason why that fault and the later ones are skipped, or "".
    """

    def __init__(self, number: int, episode: Mapping[int, PlannedFault]) -> None:
        self.planned = episode[number]
        self.called_off = ""
        self.earlier = {other: fault for other, fault in episode.items() if other < number}
        self._number = number
        self._later = [other for other in episode if other > number]
        self._is_over = {other: asyncio.Event() for other in episode}
        self._may_heal = asyncio.Event()
        self._is_rest_healed = asyncio.Event()

    def follows(self, number: int) -> bool:
        """Return whether this is one of the last faults before the ending, which stay active until it has begun."""
        return number in self.earlier and end_us([self.earlier[number]]) == end_us([*self.earlier.values()])

    async def await_turn(self, number: int) -> None:
        """If this fault comes after the ending's own, wait until the earlier ones are healed."""
        if number in self._later:
            await self._is_rest_healed.wait()

    async def await_beginning(self) -> None:
        """Wait until the minority has been away for the planned overlap, or the ending has been skipped."""
        await self._may_heal.wait()

    async def heal_the_rest(self, failover_s: float) -> bool:
        """Let the other faults run to their ends. Return false if a node's start may be waiting for the absent ones."""
        self._may_heal.set()
        with suppress(TimeoutError):
            async with asyncio.timeout(max(WITHOUT_MAJORITY_US / 1e6, failover_s)):
                await self._all_over(self.earlier)
            self._is_rest_healed.set()
            await self._all_over(self._later)
            return True
        self.called_off = "a node did not become ready while the minority was away"
        return False

    def note_over(self, number: int) -> None:
        """Record that a fault has been healed or skipped."""
        self._is_over[number].set()
        if number == self._number and not self._is_rest_healed.is_set():
            self.called_off = self.called_off or "no minority was away"
            self._may_heal.set()
            self._is_rest_healed.set()

    async def _all_over(self, numbers: Iterable[int]) -> None:
        for number in numbers:
            await self._is_over[number].wait()


def endings_of(faults: Sequence[PlannedFault]) -> dict[int, Ending]:
    """Return the ending of each fault's episode by the fault's number, for the episodes that have one."""
    endings: dict[int, Ending] = {}
    for number, planned in enumerate(faults):
        if planned.ending:
            episode = {other: fault for other, fault in enumerate(faults) if fault.episode == planned.episode}
            endings |= dict.fromkeys(episode, Ending(number, episode))
    return endings


def choose_minority(target: Target | Role | tuple[int, ...], cluster: Cluster, rng: Rng) -> tuple[int, ...]:
    """Return the largest minority of the voters that has the target, so that each other one is needed. Raises Never.

    The target `leader` is the latest one, even if it has lost its majority. Only running nodes are chosen, because the
    fault that has stopped a node is about to start it, and it may not become ready without a majority.
    """
    membership, leader = cluster.membership, cluster.cues.leader
    running = [node for node in cluster.running() if node in membership.voters]
    candidates = rng.sample(running, len(running))
    if isinstance(target, tuple):
        candidates.sort(key=lambda node: node not in target)
    elif target is Target.LEADER:
        candidates.sort(key=lambda node: node != leader)
    elif target is Target.FOLLOWER:
        candidates.sort(key=lambda node: node == leader)
    # A shard may have fewer replicas than the cluster has nodes.
    size = min(1, membership.spare_voters) if cluster.driver.sharded else membership.spare_voters
    minority = tuple(sorted(candidates[:size]))
    if not minority or not membership.can_spare(minority):
        raise Never(f"no running node could stay away from the {membership.describe()}")
    return minority
