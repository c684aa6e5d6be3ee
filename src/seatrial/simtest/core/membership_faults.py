"""Membership changes and disk wipes, performed as an operator would, by retrying at the leader until they succeed.

Invariant: a node's disk is wiped only after its removal is committed, because a node that has lost its votes must not
count in any quorum that relies on them. It returns as a learner and is promoted once it has caught up.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, Final, TypeAlias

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
    for step in _PLANS[fault.mode]([NodeId(node_id) for node_id in fault.nodes]):
        while not is_done(step, cluster):
            if cluster.world.now_us >= until:
                return
            yield RETRY_US
        proof.bit = True


def wipe(cluster: CoreCluster, fault: FaultSpec, proof: FaultEvidence) -> Steps:
    """Remove a node, wipe its disk, and add it back as a new member."""
    until = cluster.world.now_us + (fault.duration_us or FOR_EVER_US)
    node_id, host = NodeId(fault.nodes[0]), cluster.hosts[fault.nodes[0]]
    while cluster.is_member_anywhere(node_id):
        is_done(_remove(node_id), cluster)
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
    for step in (_add_learner(node_id), _promote(node_id)):
        while not is_done(step, cluster):
            yield RETRY_US


def once_more(cluster: CoreCluster) -> list[Step]:
    """Return steps that verify that the membership can still be changed.

    The steps end any joint consensus that needs an explicit request to leave. Then they add an unused node id as a
    learner and remove it again.
    """
    stranger = NodeId(max(cluster.hosts) + 1)
    return [_not_joint, _add_learner(stranger), _remove(stranger)]


def leaves_by_itself(configuration: Configuration) -> bool:
    """Return whether the configuration is joint and the leader must leave it automatically."""
    return bool(configuration.voters_outgoing) and configuration.auto_leave


# -- steps: each returns whether it is done, and otherwise requests its change -----------------------------------------

Step: TypeAlias = Callable[[CoreCluster, Configuration], bool]


def is_done(step: Step, cluster: CoreCluster) -> bool:
    """Poll a step with the leader's committed configuration. Without a leader, no step is done."""
    leader = cluster.leader()
    return leader is not None and step(cluster, leader.node.committed_configuration)


def _at_leader(cluster: CoreCluster, action: Callable[[Any, int], object], what: object) -> None:
    if (leader := cluster.leader()) is not None:
        try:
            leader.call(action)
        except ProposalRefused as refused:
            cluster.log(f"node {leader.node_id} refuses {what}: {refused}")


def _ask(cluster: CoreCluster, changes: Sequence[tuple[int, NodeId]], *, explicit: bool = False) -> None:
    change = ConfigurationChange(changes, explicit)
    _at_leader(cluster, lambda node, now_us: node.propose_configuration(change, now_us), change)


def _not_joint(cluster: CoreCluster, committed: Configuration, *, impatient: bool = False) -> bool:
    """Ask the leader to leave joint consensus if it will not do so automatically, or if `impatient` is set."""
    if committed.voters_outgoing and (impatient or not committed.auto_leave):
        _at_leader(cluster, lambda node, now_us: node.leave_joint(now_us), "to leave joint consensus")
    return not committed.voters_outgoing


def _until(holds: Callable[[Configuration], bool], *changes: tuple[int, NodeId]) -> Step:
    """Return a step that proposes `changes` until the committed configuration is not joint and `holds`."""

    def step(cluster: CoreCluster, committed: Configuration) -> bool:
        if not committed.voters_outgoing and holds(committed):
            return True
        _ask(cluster, changes)
        return False

    return step


def _add_learner(node: NodeId) -> Step:
    return _until(lambda c: node in c.learners or node in c.voters, (ADD_LEARNER, node))


def _promote(node: NodeId) -> Step:
    return _until(lambda c: node in c.voters, (ADD_VOTER, node))


def _remove(node: NodeId) -> Step:
    return _until(lambda c: node not in c.voters and node not in c.learners, (REMOVE, node))


def _swap(old: NodeId, new: NodeId) -> Step:
    return _until(lambda c: new in c.voters and old not in c.voters, (REMOVE, old), (ADD_VOTER, new))


def _enter_joint(node: NodeId, cluster: CoreCluster, committed: Configuration) -> bool:
    """Enter joint consensus explicitly, by removing the node if it is a member, and else by adding it as a learner."""
    if not committed.voters_outgoing:
        is_member = node in committed.voters or node in committed.learners
        _ask(cluster, [(REMOVE if is_member else ADD_LEARNER, node)], explicit=True)
    return bool(committed.voters_outgoing)


_PLANS: Final[dict[str, Callable[[Sequence[NodeId]], list[Step]]]] = {
    "add-learner": lambda nodes: [_add_learner(nodes[0])],
    "add-voter": lambda nodes: [_add_learner(nodes[0]), _promote(nodes[0])],
    "promote": lambda nodes: [_promote(nodes[0])],
    "remove": lambda nodes: [_remove(nodes[0])],
    "replace": lambda nodes: [_add_learner(nodes[1]), _swap(nodes[0], nodes[1])],
    "joint-explicit": lambda nodes: [partial(_enter_joint, nodes[0]), partial(_not_joint, impatient=True)],
}
