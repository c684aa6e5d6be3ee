"""Finds the nodes that took no part in their cluster, so that a single server does not pass for a replicated one.

Nodes can also cooperate through files or other services. So a lack of traffic alone never counts against a node.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from seatrial.checkers.base import Evidence
from seatrial.checkers.counts import Count, CountKind, counted
from seatrial.checkers.problems import Omission, OmissionKind
from seatrial.harness.faults.base import node_names
from seatrial.history import OpType, StatusSample

FOLLOWING_FIELDS: Final = ("leader", "commit_index", "last_applied", "digest")  # A node raises its term by itself.
HOW_TO_JOIN: Final = "check how the nodes join, such as {peers} in their command, or test one node with --nodes 1"


@dataclass(frozen=True, slots=True, kw_only=True)
class Participation:
    """The observations of the nodes of a live cluster.

    Attributes:
        silent: The nodes that exchanged no byte with another node.
        writing: Those of them whose data directories changed during the load.
        restarted: Those of them that were started again, which can change their files and their statuses too.
    """

    silent: Sequence[int] = ()
    writing: Sequence[int] = ()
    restarted: Sequence[int] = ()


def account_of_nodes(seen: Participation, evidence: Evidence) -> Iterator[Count | Omission]:
    """Yield a count for each node that took part, and an omission for each that did not. Some may have neither."""
    yield from counted(CountKind.PARTICIPANTS, (str(node) for node in evidence.nodes if node not in seen.silent))
    if not seen.silent:
        return
    serving = {op.node for op in evidence.history if op.type is OpType.OK}
    are_servers_known = bool(serving) and None not in serving  # A client may choose its nodes itself.
    changing = {*seen.writing, *_with_changing_status(evidence.statuses)}
    following = changing.difference(seen.restarted)
    for node in seen.silent:
        if node in serving or node in following:
            yield Count(CountKind.PARTICIPANTS, str(node), 1)
        elif are_servers_known and node not in changing:
            text = f"not tested: node {node}, which never served a request and exchanged no byte with another node"
            yield Omission(text, OmissionKind.NODE, str(node))
    if len(seen.silent) == len(evidence.nodes):
        text = "not tested: the network, because no traffic between the nodes was seen"
        yield Omission(text, OmissionKind.TRAFFIC)


def _with_changing_status(statuses: Iterable[StatusSample]) -> set[int]:
    values: defaultdict[tuple[int, str, str], set[object]] = defaultdict(set)
    for sample in statuses:
        for name in FOLLOWING_FIELDS:
            values[sample.node, sample.group, name].add(getattr(sample, name))
    return {node for (node, _, _), seen in values.items() if len(seen - {None}) > 1}


def outsiders_in(omissions: Iterable[Omission]) -> set[int]:
    """Return the nodes that took no part in a run with these omissions."""
    return {int(omission.subject) for omission in omissions if omission.kind is OmissionKind.NODE}


def describe_outsiders(nodes: Iterable[int]) -> str:
    names = node_names(sorted(nodes))
    return f"{names} never served a request, and exchanged no byte with another node: {HOW_TO_JOIN}"
