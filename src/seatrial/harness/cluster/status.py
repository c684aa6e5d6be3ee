"""Node statuses, and the conclusions that can be drawn from all of them together.

A node counts as the leader only if a majority reports it as the leader of the same term. A status may be outdated by
the time that it is read.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final, TypeAlias

UP: Final = "up"  # the role of a responding node if the system does not report leaders
REPLICA: Final = "replica"  # the role of a node that does not lead, if the system does not report whom it follows


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeStatus:
    """One node's status for one Raft group. If it did not respond, `error` is set and `role` is None.

    The fields are those of history.StatusSample without the time. `incarnation` counts the node's starts from 1.
    """

    node: int
    group: str
    role: str | None = None  # "follower", "pre-candidate", "candidate", "leader"; UP
    term: int | None = None
    leader: int | None = None
    commit_index: int | None = None
    last_applied: int | None = None
    last_index: int | None = None
    digest: str | None = None
    incarnation: int | None = None
    error: str | None = None

    @property
    def position(self) -> int | None:
        """The applied index, or else the commit index."""
        return self.commit_index if self.last_applied is None else self.last_applied

    def describe(self) -> str:
        """Format the status as one line."""
        if self.error is not None:
            return f"{self.group}: {self.error}"
        parts = [f"{self.group}: {self.role}"]
        parts += [f"leader {self.leader or 'unknown'}"] if self.role != REPLICA else []
        parts += [f"term {self.term}"] if self.term is not None else []
        parts += [f"commit {self.commit_index}"] if self.commit_index is not None else []
        parts += [f"applied {self.last_applied}"] if self.last_applied is not None else []
        return ", ".join(parts)


@dataclass(frozen=True, slots=True, kw_only=True)
class WitnessStatus(NodeStatus):
    """The status of a node that is declared to store no data. It has no indexes and no digest."""

    @property
    def is_spare(self) -> bool:
        """Whether it seems never to have been in the group. Some libraries begin in term 1."""
        return self.leader is None and (self.term or 0) <= 1


StatusByNode: TypeAlias = Mapping[int, Sequence[NodeStatus]]


def majority_of(count: int) -> int:
    """Return the smallest majority of `count` voters."""
    return count // 2 + 1


def of_group(statuses: StatusByNode, group: str) -> dict[int, NodeStatus]:
    """Return each responding node's status for one group."""
    return {
        node: status
        for node, answers in sorted(statuses.items())
        for status in answers
        if status.group == group and status.error is None
    }


def replicas_of(statuses: StatusByNode, group: str) -> dict[int, NodeStatus]:
    """Like `of_group`, but without the witnesses."""
    return {node: status for node, status in of_group(statuses, group).items() if not isinstance(status, WitnessStatus)}


def _voters_of(statuses: StatusByNode, group: str) -> list[NodeStatus]:
    answers = of_group(statuses, group).values()
    return [status for status in answers if not (isinstance(status, WitnessStatus) and status.is_spare)]


def agreed_leader(statuses: StatusByNode, group: str, nodes: Collection[int]) -> int | None:
    """Return the node that claims to lead `group` and that a majority of `nodes` names in its term, or None.

    An isolated leader of an old term still claims to lead, but no majority names it. If a system reports no terms, all
    terms count as equal.
    """
    answers = of_group(statuses, group)
    for node, status in answers.items():
        if status.role != "leader":
            continue
        is_alone = all(s.role != "leader" or s.term != status.term for n, s in answers.items() if n != node)
        followers = [
            n
            for n, s in answers.items()
            if (s.leader == node or (s.role == REPLICA and is_alone)) and s.term == status.term
        ]
        if len(followers) >= majority_of(len(nodes)):
            return node
    return None


def without_claims_of(nodes: Collection[int], statuses: StatusByNode) -> StatusByNode:
    """Return the statuses as if these nodes did not claim to lead.

    If a system reports roles but no terms, the claim of a leader that is cut off would hide its successor.
    """

    def without_claim(status: NodeStatus) -> NodeStatus:
        return replace(status, role=UP, leader=None) if status.role == "leader" else status

    return {node: [*map(without_claim, said)] if node in nodes else said for node, said in statuses.items()}


def shard_leaders(statuses: StatusByNode) -> dict[str, int]:
    """Return the leader of each group that has one. A majority of the nodes that report the group must confirm it."""
    groups = sorted({status.group for answers in statuses.values() for status in answers})
    leaders = {group: agreed_leader(statuses, group, of_group(statuses, group)) for group in groups}
    return {group: leader for group, leader in leaders.items() if leader is not None}


def disagreement(statuses: StatusByNode, nodes: Collection[int]) -> str | None:
    """Return why the nodes are not in consensus, or None if they are.

    Consensus means that every node responds, and that each group has one leader and the same term, commit index and
    applied index on all its replicas. Every entry in their logs must also be committed and applied, because after a
    restart nodes can briefly agree on less than was acknowledged.
    """
    for node in sorted(nodes):
        answers = statuses.get(node, ())
        if not answers or any(status.error is not None for status in answers):
            return f"node {node} does not respond"
    groups = sorted({status.group for answers in statuses.values() for status in answers})
    for group in groups:
        answers_of_group = list(replicas_of(statuses, group).values())
        if all(s.role == UP for s in answers_of_group):
            positions = {s.node: s.last_applied for s in answers_of_group}
            if len(set(positions.values())) > 1:
                return f"group {group}: last_applied differs: {positions}"
            continue
        leaders = [s.node for s in answers_of_group if s.role == "leader"]
        if len(leaders) != 1:
            return f"group {group} has {len(leaders)} leaders"
        for name in ("leader", "term", "commit_index", "last_applied"):
            compared = _voters_of(statuses, group) if name in ("leader", "term") else answers_of_group
            values = {s.node: getattr(s, name) for s in compared if (name, s.role) != ("leader", REPLICA)}
            if len(set(values.values())) > 1:
                return f"group {group}: {name} differs: {values}"
        for status in answers_of_group:
            figures = (status.last_applied, status.commit_index, status.last_index)
            if len({figure for figure in figures if figure is not None}) > 1:
                applied, committed, last = figures
                indexes = f"applied index {applied}, commit index {committed} and last index {last}"
                return f"group {group}: node {status.node} has {indexes}"
    return None


def is_led(statuses: StatusByNode) -> bool:
    """Return whether all nodes responded and a majority of each group's replicas agree on its leader."""
    answers = [status for said in statuses.values() for status in said]
    if any(status.error is not None for status in answers):
        return False
    groups = {status.group for status in answers}
    return all(agreed_leader(statuses, group, of_group(statuses, group)) is not None for group in groups)
