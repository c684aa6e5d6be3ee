"""Finds two leaders in one term (Raft §5.2), in the statuses that nodes reported.

The fields of a status may have been read at different instants, or may lag. For example, a new leader of etcd reports
its predecessor's term until it has applied an entry, and a deposed leader may report a new term before its new role.

Invariant: unless statuses are atomic, a node counts as the leader of a term only if it made progress between two
statuses that both say so, and a later status repeats it. It also counts if its election was seen: it reported the new
term without a leader and without having applied anything, so neither its term nor its role lagged.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import combinations, groupby, takewhile
from typing import Final

from seatrial.checkers.access import access_of
from seatrial.checkers.base import Anomaly
from seatrial.history import History, OpType, StatusSample

CONFIRMING_SAMPLES: Final = 3


@dataclass(frozen=True, slots=True)
class Tenure:
    """Consecutive statuses in which one incarnation of a node claimed to lead one term."""

    samples: Sequence[StatusSample]
    was_seen_elected: bool = False

    @property
    def first(self) -> StatusSample:
        return self.samples[0]

    def overlaps(self, other: Tenure) -> bool:
        return max(self.first.time_ns, other.first.time_ns) < min(self.samples[-1].time_ns, other.samples[-1].time_ns)

    def is_confirmed(self, history: History) -> bool:
        if self.was_seen_elected:
            return True
        if len(self.samples) < CONFIRMING_SAMPLES:
            return False
        repeated = self.samples[-2]
        known = max(self.first.commit_index or 0, self.first.last_applied or 0)
        reached = repeated.commit_index if repeated.last_applied is None else repeated.last_applied
        if reached is not None:
            return reached > known
        return _acknowledged_a_write(history, self.first.node, self.first.time_ns, repeated.time_ns)


def _acknowledged_a_write(history: History, node: int, begin_ns: int, end_ns: int) -> bool:
    writers = set()
    for op in history.since(begin_ns):
        if op.time_ns >= end_ns:
            break
        if op.type is OpType.INVOKE and access_of(op) == "write":
            writers.add(op.client)
        elif op.type is OpType.OK and op.client in writers and op.node == node:
            return True
        else:
            writers.discard(op.client)
    return False


def tenures_of(samples: Iterable[StatusSample]) -> list[Tenure]:
    """Return the tenures in the order of their beginnings. `samples` are responses, in the order of time."""
    by_replica: dict[tuple[str, int], list[StatusSample]] = defaultdict(list)
    for sample in samples:
        by_replica[sample.group, sample.node].append(sample)
    tenures = []
    for of_replica in by_replica.values():
        before: list[StatusSample] = []
        for (role, term, _), same in groupby(of_replica, lambda one: (one.role, one.term, one.incarnation)):
            run = list(same)
            if role == "leader" and term is not None:
                tenures.append(Tenure(run, was_seen_elected=_shows_campaign(before, run[0])))
            before += run
    return sorted(tenures, key=lambda tenure: tenure.first.time_ns)


def _shows_campaign(before: Sequence[StatusSample], leading: StatusSample) -> bool:
    """Return whether a node's statuses, up to the first in which it leads, show how it entered that term."""
    campaign = list(takewhile(lambda one: one.term == leading.term, reversed(before)))
    if not campaign or len(campaign) == len(before):
        return False
    earlier = before[-len(campaign) - 1]
    if earlier.term is None or earlier.last_applied is None or earlier.incarnation != leading.incarnation:
        return False
    is_idle = all(one.last_applied == earlier.last_applied for one in campaign)
    has_no_leader = all(one.leader is None and one.role != "leader" for one in campaign)
    return is_idle and has_no_leader and earlier.term < (leading.term or 0)


def two_leaders(tenures: Sequence[Tenure], *, atomic: bool) -> Iterator[Anomaly]:
    """Yield an anomaly for each term in which two nodes had one of these tenures."""
    terms: dict[str, dict[int | None, list[Tenure]]] = defaultdict(lambda: defaultdict(list))
    for tenure in tenures:
        terms[tenure.first.group][tenure.first.term].append(tenure)
    for of_group in terms.values():
        # A number that has never changed may not count elections, so leaders may hold it one after the other.
        counts_elections = atomic or len(of_group) > 1
        for of_term in of_group.values():
            for one, other in combinations(of_term, 2):
                if one.first.node != other.first.node and (counts_elections or one.overlaps(other)):
                    yield _anomaly(one.first, other.first)
                    break


def _anomaly(first: StatusSample, second: StatusSample) -> Anomaly:
    return Anomaly(
        name="two-leaders-in-one-term",
        message=f"nodes {first.node} and {second.node} both led group {second.group} in term {second.term}",
        key=second.group,
        node=second.node,
        time_ns=second.time_ns,
        detail={"group": second.group, "term": second.term},
    )
