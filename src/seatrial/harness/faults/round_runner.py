"""Plays rounds on a cluster. The nemesis injects their faults, and the trial's clients send their requests.

Invariants:
- A round's partitions begin before those of the previous round end, so no message slips through between them.
- Every wait within a round is bounded, and its expiry is only recorded.
- A node that starts is never kept from a majority for long, because some are ready only once they have one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final, Protocol

from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.cluster.status import NodeStatus
from seatrial.harness.faults.base import Fault
from seatrial.harness.faults.ending import AwaitEnding
from seatrial.harness.faults.episodes import WITHOUT_MAJORITY_US
from seatrial.harness.faults.network import Partition, Reorder
from seatrial.harness.faults.rounds import (
    PAST_SNAPSHOT,
    Change,
    Pivot,
    PlayedRound,
    Restarted,
    Round,
    RoundOutcome,
    Rounds,
    Sent,
    Shape,
    Writes,
)
from seatrial.harness.faults.targets import budget_of
from seatrial.lifetimes.cancellation import run_shielded

# These times are in failover times.
FIRST_LEADER: Final = 10.0
LEADER: Final = 3.0
POLL: Final = 0.1
PAUSE: Final = 0.2  # after a round's writes, so that the followers get them
WITH_OUTSIDERS: Final = 1.0  # so that a minority and the removed nodes beside it can attempt an election
REORDER_PERCENT: Final = 40
WRITES_PER_DELAY: Final = 5
SLOW_START: Final = "its links were healed, because a node did not become ready without them"


class RoundClients(Protocol):
    """The requests of rounds. The cluster gets no others meanwhile."""

    async def silence(self) -> None:
        """Stop the load."""

    async def statuses(self, nodes: Sequence[int]) -> Mapping[int, NodeStatus]:
        """Return the status of each of these nodes that gives one."""

    async def serving_leader(self, among: Sequence[int]) -> NodeStatus | None:
        """Look once for a leader that answers a request."""

    async def strand(self, sent: Sent, count: int) -> None:
        """Send writes that probably get no response, and count them in `sent`. Some may still be in flight after it."""

    async def write(self, sent: Sent, count: int, writers: int, gap_s: float = 0) -> None:
        """Send writes at least `gap_s` apart until one is not acknowledged, and count them in `sent`."""

    async def settle(self) -> bool:
        """Give the healed replicas the least that they may need to converge, and return whether they did."""

    async def close(self) -> None:
        """End the requests that are still in flight."""


@dataclass(frozen=True, slots=True)
class ActiveFault:
    """A fault that is undone once `over` is set. Its `task` ends after that."""

    over: asyncio.Event
    task: asyncio.Future[None]


# Injects a fault for the round with this number. It raises ClusterError if the fault could not start.
Begin = Callable[[int, Fault, tuple[int, ...]], Awaitable[ActiveFault]]


class RoundRunner:
    """One execution of rounds. `played` has a record for each, which is complete when `run` has ended.

    `objection` returns why a fault may not be injected, or "".
    """

    def __init__(
        self,
        rounds: Rounds,
        cluster: Cluster,
        clients: RoundClients,
        begin: Begin,
        now_ns: Callable[[], int],
        objection: Callable[[Fault], str] = lambda fault: "",
    ) -> None:
        self.played = [
            PlayedRound(outcome=RoundOutcome.NOT_REACHED, is_faultless=not (one.has_fault or previous.kills_leader))
            for previous, one in pairwise((Round(), *rounds.rounds))
        ]
        self._rounds = rounds
        self._cluster = cluster
        self._clients = clients
        self._begin = begin
        self._now_ns = now_ns
        self._objection = objection
        self._failover_s = rounds.failover_ms / 1000
        self._number = 0  # of the current round, from 1
        self._leaders: list[int] = []  # the nodes that have served, the latest first
        self._acknowledged = 0
        self._begun: list[ActiveFault] = []
        self._cuts: list[ActiveFault] = []
        self._removals: dict[int, ActiveFault] = {}  # by node
        self._killed: tuple[int, ActiveFault] | None = None

    async def run(self, duration_s: float, await_ending: AwaitEnding | None = None) -> None:
        """Play the rounds that can begin within this time. However it ends, all their faults are then undone.

        An ending replaces the last heal.
        """
        try:
            await self._clients.silence()
            await self._play_all(self._now_ns() + int(duration_s * 1e9), await_ending)
        finally:
            await run_shielded(self._finish())

    async def _finish(self) -> None:
        try:
            await _end(self._begun)
        finally:
            await self._clients.close()

    async def _play_all(self, deadline_ns: int, await_ending: AwaitEnding | None) -> None:
        await self._await_leader(FIRST_LEADER)
        await self._pause(PAUSE)
        leaderless = 0
        for planned, record in zip(self._rounds.rounds, self.played, strict=True):
            if self._number and self._now_ns() >= deadline_ns:
                break
            self._number += 1
            if not await self._play(planned, record):
                if await_ending is not None:
                    await await_ending("the replicas had not converged")
                return
            leaderless = 0 if record.served else leaderless + 1
            if leaderless == self._rounds.leaderless_max:
                break
        if await_ending is not None:
            await await_ending("")
            return
        await _end(self._begun)
        await self._clients.settle()

    @property
    def _record(self) -> PlayedRound:
        return self.played[self._number - 1]

    async def _play(self, planned: Round, record: PlayedRound) -> bool:
        """Play one round. Return false if the healed replicas have not converged, which further writes could hide."""
        record.outcome, record.time_ns = RoundOutcome.CUT_SHORT, self._now_ns()
        record.leader_before = self._leaders[0] if self._leaders else None
        statuses = await self._clients.statuses(self._cluster.running())
        pivot, *others = self._arranged(planned, statuses)
        await self._connect(planned, pivot, others)
        if planned.restart is not Restarted.NONE:
            nodes = {Restarted.PIVOT: [pivot], Restarted.OTHER: others[-1:], Restarted.ALL: [pivot, *others]}
            await self._restart(nodes[planned.restart])
            statuses = await self._clients.statuses(self._cluster.running())
        await self._strand(planned.stranded, statuses)
        if planned.shape is Shape.HEALED and self._killed is None and not await self._clients.settle():
            return False
        outcome = RoundOutcome.NO_LEADER
        killed_before = self._killed
        if planned.changing_fault is not None:
            await self._change_members(planned, planned.changing_fault)
        if leader := await self._await_leader(LEADER) or await self._leader_without_reads(planned):
            outcome = await self._serve(planned, leader)
        else:
            await self._pause(PAUSE)
        if planned.shape is Shape.SPLIT and self._outsiders():
            await self._pause(WITH_OUTSIDERS)
        if killed_before is not None:
            record.returned, outage = killed_before
            self._killed = None if self._killed is killed_before else self._killed
            await self._start_again(outage)
        if record.stranded:
            record.acknowledged_at_once = record.stranded.acknowledged
        elif planned.stranded and outcome is RoundOutcome.TOOK_PLACE:
            outcome = RoundOutcome.WRITES_MISSING
        record.outcome = RoundOutcome.FAULT_MISSING if record.obstacle else outcome
        return True

    # -- members

    async def _change_members(self, planned: Round, fault: Fault) -> None:
        """Begin a change, and give it some time. If it needs longer, it goes on during the next rounds."""
        cluster, record = self._cluster, self._record
        leader = await self._await_leader(LEADER)
        if leader is None or (planned.change is Change.ADD and not self._removals):
            record.obstacle = f"{fault.name} was not injected: {'no node was removed' if leader else 'no node led'}"
            return
        if planned.change is Change.ADD:
            await _end([*self._removals.values()])
            node, _ = self._removals.popitem()
            record.added = node if await self._inject(fault, (node,)) else None
        else:
            followers = [node for node in self._in_order(planned) if node != leader.node]
            node = followers[-1] if planned.change is Change.REMOVE_FOLLOWER else leader.node
            if removal := await self._inject(fault, (node,)):
                record.removed, self._removals[node] = node, removal
        deadline_ns = self._now_ns() + int(LEADER * self._failover_s * 1e9)
        while cluster.membership.undecided and self._now_ns() < deadline_ns:
            await self._pause(POLL)
        record.membership = cluster.membership

    def _outsiders(self) -> list[int]:
        """Return the removed nodes that are still running."""
        return [node for node in self._cluster.running() if not self._cluster.is_meant_to_run(node)]

    def _ranked(self) -> list[int]:
        """Return the members by their ranks: the last leader, the earlier ones, and then the others."""
        return list(filter(self._cluster.is_meant_to_run, dict.fromkeys([*self._leaders, *self._cluster.nodes])))

    def _in_order(self, planned: Round) -> list[int]:
        ranked = self._ranked()
        chosen = [ranked[rank] for rank in planned.order if rank < len(ranked)]
        return list(dict.fromkeys([*chosen, *ranked]))

    # -- nodes and links

    def _arranged(self, planned: Round, statuses: Mapping[int, NodeStatus]) -> list[int]:
        """Return the pivot, and then the other members in the round's order."""
        ranked, ordered = self._ranked(), self._in_order(planned)
        followers = [node for node in ordered if node != ranked[0]]
        if planned.pivot is Pivot.LEADER:
            pivot = ranked[0]
        elif planned.pivot is Pivot.PREVIOUS:
            pivot = ranked[1] if ranked[1] in self._leaders else followers[0]
        else:
            pivot = min(followers, key=lambda node: _position(statuses.get(node)) or 0)
        return [pivot, *(node for node in ordered if node != pivot)]

    async def _connect(self, planned: Round, pivot: int, others: Sequence[int]) -> None:
        record = self._record
        record.shape, record.pivot = planned.shape, pivot
        record.sides = _sides_of(planned, pivot, others, self._outsiders())
        previous, self._cuts = self._cuts, []
        for targets, peers in _cuts_of(planned.shape, record.sides, others):
            if cut := await self._inject(Partition(mode=self._rounds.mode, peers=peers), targets):
                self._cuts.append(cut)
        await _end(previous)

    def _with_majority(self) -> list[int]:
        """Return the running members that reach a majority."""
        cluster, running = self._cluster, self._cluster.running_members()

        def reached_by(node: int) -> list[int]:
            return [other for other in running if not cluster.has_links or cluster.links.cuts.connected(node, other)]

        return [node for node in running if cluster.membership.is_majority(reached_by(node))]

    async def _restart(self, nodes: Sequence[int]) -> None:
        targets = tuple(node for node in self._cluster.running() if node in nodes)
        if targets and (outage := await self._inject(self._rounds.stopping_fault, targets)):
            self._record.restarted = targets
            await self._start_again(outage)

    async def _start_again(self, outage: ActiveFault) -> None:
        outage.over.set()
        await asyncio.wait([outage.task], timeout=WITHOUT_MAJORITY_US / 1e6)
        if not outage.task.done() and (self._cuts or self._killed):
            self._record.obstacle = SLOW_START
            self._cuts, self._killed = [], None
            await _end(self._begun)
        await _end([outage])

    async def _inject(self, fault: Fault, targets: tuple[int, ...]) -> ActiveFault | None:
        """Begin a fault, or record why that is not possible."""
        if objection := self._objection(fault):
            self._record.obstacle = f"{fault.name} was not injected: {objection}"
            return None
        try:
            self._begun.append(await self._begin(self._number, fault, targets))
        except ClusterError as error:
            self._record.obstacle = f"{fault.name} was not injected: {error}"
            return None
        return self._begun[-1]

    # -- leaders and writes

    async def _await_leader(self, failovers: float) -> NodeStatus | None:
        deadline_ns = self._now_ns() + int(failovers * self._failover_s * 1e9)
        while self._now_ns() < deadline_ns and (candidates := self._with_majority()):
            if leader := await self._clients.serving_leader(candidates):
                self._leaders = list(dict.fromkeys([leader.node, *self._leaders]))
                return leader
            await self._pause(POLL)
        return None

    async def _leader_without_reads(self, planned: Round) -> NodeStatus | None:
        """A leader that appends no entry of its own may answer no read until a write has committed the earlier ones.

        Return such a leader if it has just been elected, or if this round has writes, which show whether it serves.
        """
        claims = _claims_among(await self._clients.statuses(self._with_majority()))
        if not claims:
            return None
        leader = claims[0]
        if leader.node == self._record.leader_before and not self._count_of(planned.served, leader):
            return None
        self._leaders = list(dict.fromkeys([leader.node, *self._leaders]))
        return leader

    async def _strand(self, writes: Writes, statuses: Mapping[int, NodeStatus]) -> None:
        """Write to the newest leader without a majority. If no status tells, only the last leader is known."""
        leaders = self._leaders[:1]
        if self._cluster.driver.tells_leader:
            leaders = [status.node for status in _claims_among(statuses)]
        cut_off = set(self._cluster.running()) - set(self._with_majority())
        node = next((leader for leader in leaders if leader in cut_off), None)
        if node is not None and (count := self._count_of(writes, statuses.get(node))):
            self._record.stranded = Sent(node=node)
            await self._clients.strand(self._record.stranded, count)

    async def _serve(self, planned: Round, leader: NodeStatus) -> RoundOutcome:
        record = self._record
        record.served, record.term = Sent(node=leader.node), leader.term
        delay = None
        if planned.reorder_ms:
            delay = await self._inject(Reorder(percent=REORDER_PERCENT, delay_ms=planned.reorder_ms), (leader.node,))
            record.was_reordered = delay is not None
        count = self._count_of(planned.served, leader)
        gap_s = planned.reorder_ms / 1000 / WRITES_PER_DELAY
        await self._clients.write(record.served, count, planned.writers, gap_s)
        self._acknowledged += record.served.acknowledged
        if planned.kills_leader and (outage := await self._inject(self._rounds.stopping_fault, (leader.node,))):
            record.killed, self._killed = leader.node, (leader.node, outage)
        await self._pause(PAUSE)
        await _end([delay] if delay else [])
        return RoundOutcome.TOOK_PLACE if record.served.acknowledged == count else RoundOutcome.WRITES_MISSING

    def _count_of(self, writes: Writes, leader: NodeStatus | None) -> int:
        """Return a number of writes. Without an index in the status, the writes so far stand for the log's length."""
        if isinstance(writes, int):
            return writes
        position = _position(leader)
        length = self._acknowledged if position is None else position
        to_snapshot = self._rounds.snapshot_every - length % self._rounds.snapshot_every
        return max(0, to_snapshot + PAST_SNAPSHOT[writes])

    async def _pause(self, failovers: float) -> None:
        await asyncio.sleep(failovers * self._failover_s)


def _claims_among(statuses: Mapping[int, NodeStatus]) -> list[NodeStatus]:
    """Return the statuses of the nodes that claim to lead, the newest first."""
    claims = [status for status in statuses.values() if status.role == "leader"]
    return sorted(claims, key=lambda status: status.term or 0, reverse=True)


def _position(status: NodeStatus | None) -> int | None:
    return None if status is None else status.position


def _sides_of(
    planned: Round, pivot: int, others: Sequence[int], outsiders: Sequence[int]
) -> tuple[tuple[int, ...], ...]:
    if planned.shape is Shape.SPLIT:
        companions = min(planned.companions, budget_of(1 + len(others)) - 1)
        return (pivot, *sorted([*others[:companions], *outsiders])), tuple(sorted(others[companions:]))
    if planned.shape is Shape.BRIDGE:
        half = len(others) // 2
        return tuple(sorted(others[:half])), tuple(sorted(others[half:]))
    return ()


def _cuts_of(
    shape: Shape, sides: Sequence[tuple[int, ...]], others: Sequence[int]
) -> Iterator[tuple[tuple[int, ...], tuple[int, ...]]]:
    """Yield the targets and the peers of each partition that a shape consists of."""
    if sides:
        yield sides[0], sides[1]
    elif shape is Shape.STAR:
        tips = sorted(others)
        for place, tip in enumerate(tips[:-1]):
            yield (tip,), tuple(tips[place + 1 :])


async def _end(faults: Sequence[ActiveFault]) -> None:
    """Undo faults at the same time, because a node may start only once its links work."""
    for fault in faults:
        fault.over.set()
    if faults:
        await asyncio.wait([fault.task for fault in faults])
    for fault in faults:
        fault.task.result()
