"""Reconcile the membership of each Raft group with the target membership in the cluster metadata.

Each group's leader changes its configuration step by step. Progress is reported by metadata commands:

    SettleReplicas   from a group's leader, when all members have the target configuration
    NodePromoted     from the metadata leader, when a joining node votes in the metadata and key-value groups
    ForgetNode       from the metadata leader, when a leaving node has left every group

Each step is derived from the difference between the actual and the desired configuration, so a lost step is simply
repeated.

Invariant: a step is proposed only by a leader that has applied an entry of its own term. It is reported only once it is
committed and durable on every member. Otherwise a member with the old configuration could be elected by nodes that have
since deleted their replicas.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Hashable, Sequence
from typing import Final, Protocol

from seatrial.marks import reached
from seatrial.server.errors import ProposalLost
from seatrial.server.json_logging import Logger
from seatrial.server.kafka.backend import BackendError
from seatrial.server.members.next_step import Target, cluster_target, next_step, partition_target, takes_part
from seatrial.server.partitions.base import HostedReplica
from seatrial.server.raft.errors import ConfigurationRefused, ProposalRefused
from seatrial.server.raft.ids import NodeId
from seatrial.server.replication.replica import Replica
from seatrial.server.state.metadata import (
    ForgetNode,
    MetadataMachine,
    MetadataResult,
    NodePromoted,
    NodeState,
    SettleReplicas,
    encode_command,
)
from seatrial.server.sweep import Sweep

PACE_S: Final = 0.05  # poll interval while a change is in progress
IDLE_S: Final = 1.0  # poll interval otherwise
REPORT_TIMEOUT_S: Final = 2.0


class BrokerView(Protocol):
    """The part of the broker that this module uses."""

    metadata: MetadataMachine
    metadata_replica: Replica
    key_value_replica: Replica

    def hosted(self) -> Sequence[HostedReplica]: ...

    def moving(self) -> Sequence[HostedReplica]:
        """Return this node's replicas of the partitions that are being reassigned."""

    def new_request_id(self) -> bytes: ...

    def propose_metadata(self, command: bytes, timeout_s: float) -> Awaitable[MetadataResult]: ...


class Membership:
    """The membership reconciler of one node."""

    def __init__(self, cluster: BrokerView, loop: asyncio.AbstractEventLoop, logger: Logger) -> None:
        self._cluster = cluster
        self._loop = loop
        self._logger = logger
        self._changed = asyncio.Event()
        self._reports: dict[Hashable, asyncio.Task[None]] = {}
        self._looked_everywhere_s = loop.time() - IDLE_S
        self._sweep = Sweep(cluster.hosted)
        self.waiting_for: dict[str, str] = {}  # for groups led here: name -> what its change is waiting for

    def wake(self) -> None:
        """Make the reconciler run again, after a change of nodes or of a group's leader, configuration or target."""
        self._changed.set()

    async def run(self) -> None:
        """Reconcile until cancelled."""
        while True:
            self._changed.clear()
            pace = PACE_S if self._reconcile() else IDLE_S
            try:
                await asyncio.wait_for(self._changed.wait(), pace)
            except TimeoutError:
                continue
            await asyncio.sleep(PACE_S / 10)  # coalesce changes that arrive together

    def close(self) -> None:
        for report in self._reports.values():
            report.cancel()

    # ---- checking --------------------------------------------------------------------------------------------------

    def _reconcile(self) -> bool:
        """Take every step that is possible now, and return whether any change is still in progress."""
        busy = self._look_at_cluster_groups()
        looked_at = dict.fromkeys(self._cluster.moving())
        if self._loop.time() - self._looked_everywhere_s >= IDLE_S:
            self._looked_everywhere_s = self._loop.time()
            looked_at.update(dict.fromkeys(self._sweep.some()))
        for hosted in looked_at:
            placement = hosted.placement
            if not is_established(hosted.replica):
                self.waiting_for.pop(hosted.replica.name, None)
            elif not self._advance(hosted.replica, partition_target(placement)):
                busy = True
            elif not placement.settled:
                busy = True
                settled = SettleReplicas(hosted.topic_id, hosted.partition, placement.target_index)
                self._report(("settled", hosted.topic_id, hosted.partition), settled)
        return busy

    def _look_at_cluster_groups(self) -> bool:
        cluster = self._cluster
        metadata, busy = cluster.metadata, False
        for replica in (cluster.metadata_replica, cluster.key_value_replica):
            if not is_established(replica):
                self.waiting_for.pop(replica.name, None)
                continue
            # A leaving node leaves the metadata group last, because the metadata instructs it to delete its other
            # replicas.
            leaving = [n.node_id for n in metadata.nodes.values() if n.state == NodeState.LEAVING]
            kept = [n for n in leaving if replica is cluster.metadata_replica and self._holds(n)]
            target = cluster_target(
                replica.node.configuration, metadata.nodes.values(), metadata.removed.keys(), kept=kept
            )
            if not self._advance(replica, target) or leaving:
                busy = True
        if is_established(cluster.metadata_replica):
            self._report_members()
        return busy

    def _holds(self, node: NodeId) -> str | None:
        """Return the name of a group, other than the metadata group, that the node still belongs to, or None."""
        if takes_part(self._cluster.key_value_replica.node.committed_configuration, node):
            return "kv"
        for name in sorted(self._cluster.metadata.topics):
            for partition in self._cluster.metadata.topics[name].partitions:
                if node in partition.hosts:
                    return f"{name}/{partition.index}"
        return None

    def _report_members(self) -> None:
        """Record in the metadata which joining nodes have become voters and which leaving nodes have left all groups.

        Only the metadata leader calls this.
        """
        cluster = self._cluster
        configurations = [
            replica.node.committed_configuration for replica in (cluster.metadata_replica, cluster.key_value_replica)
        ]
        for node in list(cluster.metadata.nodes.values()):
            node_id = node.node_id
            if node.state == NodeState.JOINING:
                if all(node_id in configuration.voters for configuration in configurations):
                    self._report(("promoted", node_id), NodePromoted(node_id))
            elif node.state == NodeState.LEAVING and self._holds(node_id) is None:
                gone = not any(takes_part(configuration, node_id) for configuration in configurations)
                if gone and is_known_to_all(cluster.metadata_replica):
                    self._report(("forgotten", node_id), ForgetNode(node_id))

    def what_keeps(self, node: NodeId) -> str | None:
        """Return the name of a Raft group that the leaving `node` still belongs to, or None if it has left them all."""
        held = self._holds(node)
        if held is None and takes_part(self._cluster.metadata_replica.node.committed_configuration, node):
            return "metadata"
        return held

    # ---- acting ----------------------------------------------------------------------------------------------------

    def _advance(self, replica: Replica, target: Target) -> bool:
        """Propose the next membership change that takes the replica's Raft group towards `target`, if there is one.

        Return True once the target configuration is reached and is durable on every member.
        """
        node = replica.node
        caught_up = [follower.node_id for follower in node.followers() if follower.caught_up]
        step = next_step(node.configuration, target, caught_up)
        waiting_for = step.waiting_for
        if step.change is not None:
            try:
                replica.reconfigure(step.change)
                waiting_for = "the change to be committed"
                self._logger.info("members_changing", group=replica.name, change=repr(step.change))
            except ConfigurationRefused as refused:
                reached("a step of a change of members was refused for now")
                waiting_for = str(refused)
            except ProposalRefused as refused:
                waiting_for = str(refused)
        elif not waiting_for and not is_known_to_all(replica):
            waiting_for = "every member to have the new configuration on disk"
        if waiting_for:
            self.waiting_for[replica.name] = waiting_for
            return False
        self.waiting_for.pop(replica.name, None)
        return True

    def _report(self, key: Hashable, command: SettleReplicas | NodePromoted | ForgetNode) -> None:
        """Propose `command` to the metadata group in the background.

        `key` identifies the command, so that it is not proposed again while an earlier proposal is in flight.
        """
        if key not in self._reports:
            task = self._loop.create_task(self._propose(command))
            self._reports[key] = task
            task.add_done_callback(lambda ended: self._reports.pop(key, None))

    async def _propose(self, command: SettleReplicas | NodePromoted | ForgetNode) -> None:
        encoded = encode_command(command, request_id=self._cluster.new_request_id())
        try:
            result = await self._cluster.propose_metadata(encoded, REPORT_TIMEOUT_S)
        except (BackendError, ProposalLost) as error:
            reached("a report about members was lost and had to be repeated")
            self._logger.debug("members_report_failed", command=repr(command), reason=str(error))
            return
        if result.error:
            self._logger.debug("members_report_refused", command=repr(command), reason=result.message)
        else:
            self._logger.info("members_changed", command=repr(command))


def is_established(replica: Replica) -> bool:
    """Return whether the replica is leader and has applied an entry of its own term, so that its state is current."""
    return not replica.closed and replica.node.is_leader and replica.applied_term == replica.node.term


def is_known_to_all(replica: Replica) -> bool:
    """Return whether the group's latest configuration is committed and is on every member's disk.

    `replica` must be the group's leader.
    """
    node = replica.node
    index = node.configuration_index
    if index > node.commit_index or index > node.durable_index:
        return False
    return all(follower.match_index >= index for follower in node.followers())
