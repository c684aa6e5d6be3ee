"""Membership changes and disk wipes, performed as an operator would, by retrying at the leader until they succeed.

Invariant: a node's disk is wiped only after its removal is committed, because a node that has lost its votes must not
count in any quorum that relies on them. It returns as a learner and is promoted once it has caught up.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final, TypeAlias

from seatrial.server.raft.errors import ProposalRefused
from seatrial.server.raft.ids import NodeId
from seatrial.server.raft.membership import ADD_LEARNER, ADD_VOTER, REMOVE, ConfigurationChange
from seatrial.server.raft.messages import Configuration
from seatrial.sim.case import FaultSpec
from seatrial.simtest.core.cluster import CoreCluster
from seatrial.simtest.core.evidence import FOR_EVER_US, FaultEvidence

Steps: TypeAlias = Iterator[int]
RETRY_US: Final = 50_000


def change_members(cluster: CoreCluster, fault: FaultSpec, proof: FaultEvidence) -> Steps:
    """Perform the membership change that `fault.mode` names, retrying until it succeeds or the fault ends.

    This generator yields the time in µs to wait before each retry. It records in `proof` that the fault took effect.
    """
    until = cluster.world.now_us + (fault.duration_us or FOR_EVER_US)
    for step in _PLANS[fault.mode](cluster, [NodeId(node_id) for node_id in fault.nodes]):
        while not step(cluster):
            if cluster.world.now_us >= until:
                return
            yield RETRY_US
        proof.bit = True


def wipe(cluster: CoreCluster, fault: FaultSpec, proof: FaultEvidence) -> Steps:
    """Remove a node, wipe its disk, and add it back as a new member."""
    until = cluster.world.now_us + (fault.duration_us or FOR_EVER_US)
    node_id, host = NodeId(fault.nodes[0]), cluster.hosts[fault.nodes[0]]
    while cluster.is_member_anywhere(node_id):
        for step in _remove(cluster, [node_id]):
            step(cluster)
        if cluster.world.now_us >= until:
            return
        yield RETRY_US
    host.crash("lost")
    cluster.forget_messages(node_id)
    host.wipe()
    proof.bit = True
    host.kept_down += 1
    try:
        yield RETRY_US
    finally:
        host.release()
    for step in (*_add_learner(cluster, [node_id]), *_promote(cluster, [node_id])):
        while not step(cluster):
            yield RETRY_US


def once_more(cluster: CoreCluster) -> list[Step]:
    """Return steps that verify that the membership can still be changed. Each step is polled until it returns True.

    The steps end any joint consensus that needs an explicit request to leave. Then they add an unused node id as a
    learner and remove it again.
    """
    stranger = [NodeId(max(cluster.hosts) + 1)]
    return [_not_joint, *_add_learner(cluster, stranger), *_remove(cluster, stranger)]


def leaves_by_itself(configuration: Configuration) -> bool:
    """Return whether the configuration is joint and the leader must leave it automatically."""
    return bool(configuration.voters_outgoing) and configuration.auto_leave


# -- steps: each returns whether it is done, and otherwise requests its change -----------------------------------------

Step: TypeAlias = Callable[[CoreCluster], bool]


def _ask(cluster: CoreCluster, changes: Sequence[tuple[int, NodeId]], *, explicit: bool = False) -> None:
    leader = cluster.leader()
    if leader is None or leader.paused:
        return
    change = ConfigurationChange(changes, explicit)
    try:
        leader.call(lambda node, now_us: node.propose_configuration(change, now_us))
    except ProposalRefused as refused:
        cluster.log(f"node {leader.node_id} refuses {change}: {refused}")


def _leave(cluster: CoreCluster) -> None:
    leader = cluster.leader()
    if leader is None or leader.paused:
        return
    try:
        leader.call(lambda node, now_us: node.leave_joint(now_us))
    except ProposalRefused as refused:
        cluster.log(f"node {leader.node_id} refuses to leave joint consensus: {refused}")


def _committed(cluster: CoreCluster) -> Configuration | None:
    """Return the leader's committed configuration, or None if there is no leader."""
    leader = cluster.leader()
    return None if leader is None else leader.node.committed_configuration


def _not_joint(cluster: CoreCluster) -> bool:
    """Return whether joint consensus has ended. If it will not end automatically, ask the leader to leave it."""
    configuration = _committed(cluster)
    if configuration is None:
        return False
    if configuration.voters_outgoing and not configuration.auto_leave:
        _leave(cluster)
    return not configuration.voters_outgoing


def _until(holds: Callable[[Configuration], bool], changes: Sequence[tuple[int, NodeId]]) -> Step:
    """Return a function to poll until a membership change is complete.

    It returns True once the committed configuration is not joint and satisfies the predicate `holds`. Until then, each
    call proposes `changes` to the leader and returns False.
    """

    def step(cluster: CoreCluster) -> bool:
        configuration = _committed(cluster)
        if configuration is None:
            return False
        if not configuration.voters_outgoing and holds(configuration):
            return True
        _ask(cluster, changes)
        return False

    return step


def _add_learner(cluster: CoreCluster, nodes: Sequence[NodeId]) -> list[Step]:
    node = nodes[0]
    return [_until(lambda c: node in c.learners or node in c.voters, [(ADD_LEARNER, node)])]


def _promote(cluster: CoreCluster, nodes: Sequence[NodeId]) -> list[Step]:
    node = nodes[0]
    return [_until(lambda c: node in c.voters, [(ADD_VOTER, node)])]


def _add_voter(cluster: CoreCluster, nodes: Sequence[NodeId]) -> list[Step]:
    return [*_add_learner(cluster, nodes), *_promote(cluster, nodes)]


def _remove(cluster: CoreCluster, nodes: Sequence[NodeId]) -> list[Step]:
    node = nodes[0]
    return [_until(lambda c: node not in c.voters and node not in c.learners, [(REMOVE, node)])]


def _replace(cluster: CoreCluster, nodes: Sequence[NodeId]) -> list[Step]:
    """Replace the first node with the second in one joint change."""
    old, new = nodes[0], nodes[1]
    swap = _until(lambda c: new in c.voters and old not in c.voters, [(REMOVE, old), (ADD_VOTER, new)])
    return [*_add_learner(cluster, [new]), swap]


def _joint_explicit(cluster: CoreCluster, nodes: Sequence[NodeId]) -> list[Step]:
    """Return steps that enter joint consensus and then leave it explicitly.

    The change removes `nodes[0]` if that node is a member, and otherwise adds it as a learner.
    """
    node = nodes[0]

    def enter(cluster: CoreCluster) -> bool:
        configuration = _committed(cluster)
        if configuration is None:
            return False
        if configuration.voters_outgoing:
            return True
        is_member = node in configuration.voters or node in configuration.learners
        _ask(cluster, [(REMOVE if is_member else ADD_LEARNER, node)], explicit=True)
        return False

    def left(cluster: CoreCluster) -> bool:
        configuration = _committed(cluster)
        if configuration is None:
            return False
        if not configuration.voters_outgoing:
            return True
        _leave(cluster)
        return False

    return [enter, left]


_PLANS: Final[dict[str, Callable[[CoreCluster, Sequence[NodeId]], list[Step]]]] = {
    "add-learner": _add_learner,
    "add-voter": _add_voter,
    "promote": _promote,
    "remove": _remove,
    "replace": _replace,
    "joint-explicit": _joint_explicit,
}
