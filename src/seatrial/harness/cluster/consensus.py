"""Decides from successive polls whether the nodes are in consensus. The logs of an idle group may have a tail.

A tail is the end of a log that is not applied. The leader may not have committed it, or it may hold the library's own
entries, such as a new leader's no-op, which many libraries never pass to the state machine.

Invariant: a tail is accepted only after it has stood still, because most are applied at once, and until then the nodes
can agree on less than was acknowledged.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Final

from seatrial.harness.cluster.status import NodeStatus, StatusByNode, disagreement, replicas_of
from seatrial.idle_leader import committed_by_leader, has_applied

STANDSTILL_S: Final = 2.0


class Consensus:
    """The state of one wait for consensus.

    If the leader reports no commit index, a tail looks like a leader that is stuck. It is then accepted only if
    `requests_follow`, which will tell the two apart.
    """

    def __init__(self, *, requests_follow: bool = True, standstill_s: float = STANDSTILL_S) -> None:
        self._requests_follow = requests_follow  # whether clients will send more requests after this wait
        self._standstill_s = standstill_s
        self._now = asyncio.get_running_loop().time
        # The latest statuses of the replicas that differ only by a tail (unapplied entries at the end of their logs).
        self._tails: list[NodeStatus] = []
        self._tails_changed_at = self._now()

    def disagreement(self, statuses: StatusByNode, nodes: Collection[int]) -> str | None:
        """Return why the nodes are not in consensus, or None if they are.

        The replicas may differ only by a tail, which is the unapplied entries at the end of their logs. That counts
        as consensus once their statuses have not changed for `standstill_s`.
        """
        reason = disagreement(statuses, nodes)
        tails = self._statuses_with_tails(statuses, nodes) if reason else []
        if tails != self._tails:
            self._tails, self._tails_changed_at = tails, self._now()
        is_stable = self._now() - self._tails_changed_at >= self._standstill_s
        return None if tails and is_stable else reason

    def _statuses_with_tails(self, statuses: StatusByNode, nodes: Collection[int]) -> list[NodeStatus]:
        """Return the statuses of the groups whose replicas differ only by the last entries of their logs (a tail).

        The list is empty if the nodes also disagree in another way.
        """
        all_statuses = [status for node_statuses in statuses.values() for status in node_statuses]
        without_indexes = {}
        for node, node_statuses in statuses.items():
            without_indexes[node] = [_without_indexes(status) for status in node_statuses]
        if disagreement(without_indexes, nodes):
            return []
        tails = []
        for group in sorted({status.group for status in all_statuses}):
            replicas = replicas_of(statuses, group)
            group_agrees = disagreement({node: [status] for node, status in replicas.items()}, replicas) is None
            if group_agrees:
                continue
            group_statuses = list(replicas.values())
            differs_only_by_tail = self._have_caught_up(group_statuses) or _have_same_unapplied_entries(group_statuses)
            if not differs_only_by_tail:
                return []
            # The digest is cleared, so that a change of it alone does not restart the wait for a standstill.
            tails += [replace(status, digest=None) for status in group_statuses]
        return tails

    def _have_caught_up(self, replicas: Sequence[NodeStatus]) -> bool:
        """Return whether each replica has applied all that it or the leader knows to be committed."""
        if self._requests_follow:
            # Assume that a missing commit index equals the applied index. That can hide a stuck leader, but the
            # requests that follow would reveal it.
            replicas = [_with_commit_index(replica) for replica in replicas]
        # Assume that a missing applied index equals the commit index.
        replicas = [_with_applied_index(replica) for replica in replicas]
        leader_commit_index = committed_by_leader(replicas)
        each_applied_its_commits = all(replica.commit_index in (None, replica.last_applied) for replica in replicas)
        return each_applied_its_commits and all(has_applied(replica, leader_commit_index) for replica in replicas)


def _have_same_unapplied_entries(replicas: Sequence[NodeStatus]) -> bool:
    """Return whether all replicas have the same commit index, and the same applied index below it.

    The entries in between are usually internal, such as a new leader's no-op, and are never applied. Statuses cannot
    show whether they are clients' writes instead, so `trial/judge/conditions` checks that separately.
    """
    positions = {(replica.last_applied, replica.commit_index) for replica in replicas}
    if len(positions) > 1:
        return False
    applied, committed = positions.pop()
    return applied is not None and committed is not None and applied < committed


def _without_indexes(status: NodeStatus) -> NodeStatus:
    return replace(status, commit_index=None, last_applied=None, last_index=None)


def _with_commit_index(status: NodeStatus) -> NodeStatus:
    return status if status.commit_index is not None else replace(status, commit_index=status.last_applied)


def _with_applied_index(status: NodeStatus) -> NodeStatus:
    return status if status.last_applied is not None else replace(status, last_applied=status.commit_index)
