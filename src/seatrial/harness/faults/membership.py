"""Changes a cluster's members through its driver, and records each node's standing in the cluster.

Invariants:
- One change is in progress at a time. Its node is undecided from before the first request until one is accepted.
- A removed node runs only until its fault ends. Sound Raft lets it disturb elections, so no check waits beside it.
- A node is emptied only if no running node has missed its removal. Those two could otherwise elect a leader.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection
from contextlib import suppress
from functools import partial
from typing import Any, ClassVar, Final

from seatrial.env import Rng
from seatrial.fault_traits import Trait
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.complaints import commonest, error_in
from seatrial.harness.cluster.cues import Cue, CueKind
from seatrial.harness.cluster.driver import Driver, NoAnswer, operations_lack
from seatrial.harness.cluster.errors import CannotRunHere, ClusterError, DeadlineExceeded, NodeExited, StartTimedOut
from seatrial.harness.cluster.log_tail import LogTail
from seatrial.harness.cluster.status import StatusByNode, is_led, majority_of
from seatrial.harness.faults.base import LEADER_TIMEOUT_S, Delay, Effect, Fault, NoTarget, start_again
from seatrial.harness.faults.targets import Target
from seatrial.lifetimes.cancellation import cancel_and_wait
from seatrial.membership import Standing
from seatrial.text.terminal import without_colors
from seatrial.text.wording import plural

REQUEST_S: Final = 10.0
# The timeout of a membership change. A system may reject one until it has been healthy for a while.
MEMBERSHIP_S: Final = 40.0
# A new member starts once it has been added, or else after this time. etcd refuses to add one for up to 5 s.
ADDED_FIRST_S: Final = 7.0
CATCH_UP_S: Final = 20.0  # for a learner, once the other faults have ended
RETRY_S: Final = 0.2
NOT_A_MEMBER: Final = "not_a_member"  # In a fault's evidence, this is the node that could not be added again.
NOT_REMOVED: Final = "not_removed"  # This is the node whose removal was never accepted.
# Without --silent, curl writes a table of its progress before its error.
_CURL_PROGRESS: Final = re.compile(r"(?s)(?<=: ).*--:--:--.*?(?=curl: \(\d+\))")


class MembershipUnchanged(DeadlineExceeded):
    """No request to add or remove `node` was accepted in time. `outcome` is a clause on the last one."""

    def __init__(self, operation: str, node: int, timeout: float, outcome: str) -> None:
        super().__init__(f"successful {operation} of node {node}", timeout, {node: outcome})
        # A node that was not added is missing through the harness's doing. One that was not removed still runs.
        is_removal = operation == "remove_member"
        self.evidence: dict[str, Any] = {NOT_REMOVED: node} if is_removal else {NOT_A_MEMBER: node, "undo_failed": True}
        self.args = (f"{operation} of node {node} kept failing for {timeout:g} s: {outcome}",)


class RemoveMember(Fault):
    """Remove one node from the members for the rest of the run, or until `add-member` adds it again.

    The change is requested until it is accepted, while other faults go on. If `keeps_running` is set and the system
    allows it, the node runs with its old data until the fault ends. Otherwise it is stopped once it is removed.
    """

    traits: ClassVar[Collection[Trait]] = (Trait.CHANGES_MEMBERS, Trait.NEEDS_LOAD)
    needs: ClassVar[str] = "removal"
    nodes_min: ClassVar[int] = 3
    takes_out: ClassVar[bool] = False
    explicit_only: ClassVar[bool] = True
    may_exit: ClassVar[bool] = True  # A node may exit when it learns of its removal.
    keeps_running: bool = True

    @classmethod
    def draw(cls, rng: Rng) -> dict[str, Any]:
        return {"keeps_running": rng.chance(0.85)}

    async def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        node = _only(nodes, self.name)
        await begin_removal(cluster, node, members_min_of(cluster.driver, len(cluster.nodes)))
        keeps_running = self.keeps_running and cluster.driver.removed_nodes != "stopped"
        effect = Effect(description=f"remove node {node} from the members{'' if keeps_running else ' and stop it'}")
        over = asyncio.Event()

        async def change() -> None:
            await _persistently(partial(remove, cluster, node), over)
            effect.counted["members_removed"] += 1
            if keeps_running:
                await over.wait()
            if not cluster.is_meant_to_run(node):  # It may have been added again.
                await _stop(cluster, node)

        changing = asyncio.ensure_future(change())
        try:
            yield effect
            over.set()
            await changing
        finally:
            await cancel_and_wait([changing])


class AddMember(Fault):
    """Empty a removed node, and add it as a new member for the rest of the run.

    The change is requested until it is accepted, while other faults go on. If `as_learner` is set and the system has
    learners, the node is one for `learner_ms` or until the fault ends, and is promoted once it has caught up.
    """

    traits: ClassVar[Collection[Trait]] = (Trait.CHANGES_MEMBERS, Trait.ERASES_DATA, Trait.NEEDS_LOAD)
    targets: ClassVar[tuple[Target, ...]] = (Target.REMOVED,)
    needs: ClassVar[str] = "membership"
    nodes_min: ClassVar[int] = 3
    takes_out: ClassVar[bool] = False
    explicit_only: ClassVar[bool] = True
    may_exit: ClassVar[bool] = True  # A node may refuse to run until it is a member.
    as_learner: bool = True
    learner_ms: Delay = 0

    @classmethod
    def draw(cls, rng: Rng) -> dict[str, Any]:
        return {"as_learner": rng.chance(0.7), "learner_ms": rng.choice((0, 3_000, 60_000))}

    async def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        node = _only(nodes, self.name)
        await _begin_addition(cluster, node)
        as_learner = self.as_learner and not operations_lack(cluster.driver, "learners")
        effect = Effect(description=f"empty node {node} and add it as a {'learner' if as_learner else 'member'}")
        over = asyncio.Event()

        async def change() -> None:
            if as_learner:
                await self._add_and_promote(cluster, node, over)
            else:
                await _persistently(partial(add_removed, cluster, node), over)
            if node in cluster.membership.voters:
                effect.counted["members_added"] += 1
            else:
                effect.details["note"] = f"the learner did not catch up within {CATCH_UP_S:g} s: see the system's logs"

        changing = asyncio.ensure_future(change())
        try:
            yield effect
            over.set()
            await changing
        finally:
            await cancel_and_wait([changing])

    async def _add_and_promote(self, cluster: Cluster, node: int, over: asyncio.Event) -> None:
        async def catch_up(timeout: float) -> None:
            await _try_to_start(cluster, node)
            await _await_replicas(cluster, timeout)

        await _persistently(partial(add_removed, cluster, node, operation="add_learner"), over)
        with suppress(TimeoutError):
            await asyncio.wait_for(over.wait(), self.learner_ms / 1000)
        try:
            await _persistently(catch_up, over, last_timeout=CATCH_UP_S)
        except DeadlineExceeded:  # It stays a learner, and the checks that follow report a replica that is stuck.
            return
        await _persistently(partial(add_removed, cluster, node, operation="promote_learner"), over)


def members_min_of(driver: Driver, nodes: int) -> int:
    """Return the fewest members that a lasting removal leaves. Emptied nodes then never are a majority of all."""
    return min(nodes, max(driver.members_min, majority_of(nodes)))


def _only(nodes: tuple[int, ...], fault: str) -> int:
    if len(nodes) != 1:
        raise CannotRunHere(f"{fault} changes one node at a time, but its target has {len(nodes)}")
    return nodes[0]


async def _persistently(
    step: Callable[[float], Awaitable[None]], over: asyncio.Event, last_timeout: float = MEMBERSHIP_S
) -> None:
    """Repeat a step that takes a timeout. It may fail only after `over`, because other faults may block it."""
    while not over.is_set():
        with suppress(DeadlineExceeded):
            await step(REQUEST_S)
            return
    await step(last_timeout)


async def _await_turn(cluster: Cluster) -> None:
    """Wait briefly until there is a leader and no other change is in progress. Raises ClusterError."""

    def is_ready(statuses: StatusByNode) -> bool | None:
        return True if cluster.leaders_in(statuses) and not cluster.membership.undecided else None

    await cluster.wait_until("leader without a change of members in progress", LEADER_TIMEOUT_S, is_ready)


async def begin_removal(cluster: Cluster, node: int, members_min: int) -> None:
    """Make a voter undecided, if the cluster can do without it. Raises ClusterError."""
    await _await_turn(cluster)
    members = cluster.membership
    if node not in members.voters:
        raise CannotRunHere(f"node {node} is not among the {members.describe()}")
    if len(members.voters) <= members_min:
        raise CannotRunHere(f"no removal may leave fewer than {members_min} members")
    keeps_majority = cluster.majority_under(members.changed(node, Standing.UNDECIDED)) is not None
    if not keeps_majority and cluster.survival.majority_assumed_by:
        raise NoTarget(f"the members would have no connected majority without node {node}")
    cluster.standings[node] = Standing.UNDECIDED


async def remove(cluster: Cluster, node: int, timeout: float = MEMBERSHIP_S) -> None:
    """Complete the removal that `begin_removal` has begun. Raises MembershipUnchanged."""
    await change_members(cluster, "remove_member", node, timeout)
    cluster.standings[node] = Standing.REMOVED


async def _begin_addition(cluster: Cluster, node: int) -> None:
    """Empty a removed node, and make it undecided. Raises ClusterError."""
    await _await_turn(cluster)
    if node not in cluster.membership.removed:
        raise CannotRunHere(f"node {node} has not been removed: inject remove-member first")
    await _await_replicas(cluster, LEADER_TIMEOUT_S)
    if cluster.membership.undecided:
        raise NoTarget("another change of members is in progress")
    removed = cluster.membership.removed
    cluster.standings[node] = Standing.UNDECIDED
    for outsider in removed:
        await _stop(cluster, outsider)
    await cluster.wipe(node)


async def _await_replicas(cluster: Cluster, timeout: float) -> None:
    """Wait until all members follow a leader, and have what any of them had applied by then."""
    goals: dict[str, int] = {}

    def have_caught_up(statuses: StatusByNode) -> bool | None:
        of_replicas = {node: statuses[node] for node in cluster.membership.replicas}
        if not is_led(of_replicas):
            return None
        answers = [status for of_node in of_replicas.values() for status in of_node]
        positions = [(status.group, status.position) for status in answers if status.position is not None]
        for group, position in sorted(positions, reverse=True):
            goals.setdefault(group, position)
        return all(position >= goals[group] for group, position in positions) or None

    await cluster.wait_until("member without a lag", timeout, have_caught_up)


async def _stop(cluster: Cluster, node: int) -> None:
    try:
        await cluster.kill(node)
    except ClusterError:
        if cluster.node_state(node).state != "down":  # It may have exited by itself, or another fault has stopped it.
            raise


async def _try_to_start(cluster: Cluster, node: int) -> None:
    """Start a new member, which may not come up until it is known and connected. It is then started again."""
    with suppress(NodeExited, StartTimedOut):
        await start_again(cluster, [node])


async def add_removed(
    cluster: Cluster, node: int, timeout: float = MEMBERSHIP_S, operation: str = "add_member"
) -> None:
    """Add an emptied node or promote a learner, and record its standing. Raises MembershipUnchanged."""
    cluster.standings[node] = Standing.UNDECIDED
    await add_member(cluster, node, timeout, operation)
    cluster.standings[node] = Standing.LEARNER if operation == "add_learner" else Standing.VOTER
    await _try_to_start(cluster, node)


async def add_member(cluster: Cluster, node: int, timeout: float = MEMBERSHIP_S, operation: str = "add_member") -> None:
    """Add a stopped node. Some systems must know it before it starts, and others add it only once it has caught up."""
    adding = asyncio.ensure_future(change_members(cluster, operation, node, timeout))
    try:
        await asyncio.wait([adding], timeout=ADDED_FIRST_S)
        cluster.on_older_build -= {node}  # Only the newer build's driver knows that the node must join.
        if not adding.done():
            await _try_to_start(cluster, node)
        await adding
    finally:
        await cancel_and_wait([adding])


async def change_members(cluster: Cluster, operation: str, node: int, timeout: float = MEMBERSHIP_S) -> None:
    """Send a membership change to the current leader until it is accepted. Raises MembershipUnchanged."""
    seconds = timeout + (cluster.driver.start_timeout or 0)  # The change may need a node that is still starting.
    logs = {member: LogTail(partial(cluster.log_files, member)) for member in cluster.nodes}
    leader, outcome = None, "no leader was found"
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            while True:
                asked = None
                with suppress(TimeoutError):
                    asked = await cluster.wait_for_leader(LEADER_TIMEOUT_S)
                if asked is not None:
                    if asked != leader:
                        leader, outcome = asked, f"the leader, node {asked}, did not answer"
                        cluster.cues.emit(Cue(CueKind.OPERATION, leader, f"was sent {operation}"))
                    try:
                        return await asyncio.wait_for(cluster.operate(operation, node, leader), REQUEST_S)
                    except (NoAnswer, TimeoutError) as error:
                        if answer := " ".join(_CURL_PROGRESS.sub("", str(error)).split()):
                            outcome = f'the leader, node {leader}, answered "{answer}"'
                await asyncio.sleep(RETRY_S)
    logged = _logged_error(logs[leader]) if leader in logs else ""
    raise MembershipUnchanged(operation, node, seconds, outcome + logged)


def _logged_error(log: LogTail) -> str:
    """Return a clause that quotes the log's most frequent error, or "". An answer is often only a status code."""
    errors = [error for line in log.read() if (error := error_in(without_colors(line)))]
    telling = [error for error in errors if not error.is_about_reachability]  # The node was down for a while.
    found = commonest(telling or errors)
    if found is None:
        return ""
    error, count = found
    return f", and logged {error.quoted()} {plural(count, 'time')}"
