"""Finds two leaders in one term (Raft §5.2), in the statuses that nodes reported.

The fields of a status may have been read at different instants, or may lag. For example, a new leader of etcd reports
its predecessor's term until it has applied an entry, and a deposed leader may report a new term before its new role.

Invariant: unless statuses are atomic, a node counts as the leader of a term only if it made progress between two
statuses that both say so, and a later status repeats it. It also counts if its election was seen: it reported the new
term without a leader and without having applied anything, so neither its term nor its role lagged. If a leader's term
was seen to lag, its first step is no progress, because it may only commit the entries that it has inherited.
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
    was_leader_before: bool = False  # whether the node's previous status claimed to lead an earlier term

    @property
    def first(self) -> StatusSample:
        return self.samples[0]

    def overlaps(self, other: Tenure) -> bool:
        return max(self.first.time_ns, other.first.time_ns) < min(self.samples[-1].time_ns, other.samples[-1].time_ns)

    def is_confirmed(self, history: History, *, terms_lag: bool) -> bool:
        """Return whether the node really led this term, although its statuses may mix old and new fields.

        Either its election was seen, or it made progress as the leader and claimed to lead once more afterwards.
        `terms_lag` is whether this system's new leaders may still report the previous term.
        """
        if self.was_seen_elected:
            return True
        if len(self.samples) < CONFIRMING_SAMPLES:
            return False
        before_last_claim = self.samples[-2]
        return self._made_progress_by(before_last_claim, history, terms_lag=terms_lag)

    def commits_during(self, other: Tenure, history: History) -> bool:
        """Return whether the node kept committing writes as the leader while the other one claimed to lead.

        A deposed leader may still complete what was in flight, so two writes in succession are required.
        """
        begin_ns, end_ns = other.first.time_ns, other.samples[-1].time_ns
        shared = Tenure([sample for sample in self.samples if begin_ns <= sample.time_ns <= end_ns])
        if not shared.is_confirmed(history, terms_lag=False):
            return False
        node, until_ns = self.first.node, shared.samples[-2].time_ns
        first_ns = _first_acknowledgement_ns(history, node, shared.first.time_ns, until_ns)
        return first_ns is not None and _first_acknowledgement_ns(history, node, first_ns, until_ns) is not None

    def _made_progress_by(self, status: StatusSample, history: History, *, terms_lag: bool) -> bool:
        """Return whether the node committed a new entry between the start of this tenure and `status`."""
        reached_index = status.commit_index if status.last_applied is None else status.last_applied
        if reached_index is None:  # Without an index, only a write that the node acknowledged can show progress.
            return _first_acknowledgement_ns(history, self.first.node, self.first.time_ns, status.time_ns) is not None
        return reached_index > self._last_inherited_index(terms_lag=terms_lag)

    def _last_inherited_index(self, *, terms_lag: bool) -> int:
        """Return the index up to which the committed entries may be the work of an earlier leader.

        That is the committed index at the start of this tenure. If `terms_lag`, a new leader may commit its
        predecessor's entries while it still reports the old term, so the index after the first increase is used.
        """
        committed_indexes = [max(sample.commit_index or 0, sample.last_applied or 0) for sample in self.samples]
        initial_index = committed_indexes[0]
        if not terms_lag:
            return initial_index
        return next((index for index in committed_indexes if index > initial_index), initial_index)


def _first_acknowledgement_ns(history: History, node: int, begin_ns: int, end_ns: int) -> int | None:
    """Return when the node first acknowledged a write that began and ended in this interval, if it did."""
    writers = set()
    for op in history.since(begin_ns):
        if op.time_ns >= end_ns:
            break
        if op.type is OpType.INVOKE and access_of(op) == "write":
            writers.add(op.client)
        elif op.type is OpType.OK and op.client in writers and op.node == node:
            return op.time_ns
        else:
            writers.discard(op.client)
    return None


def tenures_of(samples: Iterable[StatusSample]) -> list[Tenure]:
    """Return each run of consecutive statuses in which a node claimed to lead one term, the earliest first.

    `samples` must be the statuses that nodes returned, in the order of time.
    """
    by_replica: dict[tuple[str, int], list[StatusSample]] = defaultdict(list)
    for sample in samples:
        by_replica[sample.group, sample.node].append(sample)
    tenures = []
    for replica_samples in by_replica.values():
        earlier: list[StatusSample] = []
        for _, consecutive in groupby(replica_samples, lambda status: (status.role, status.term, status.incarnation)):
            claims = list(consecutive)
            first = claims[0]
            if first.role == "leader" and first.term is not None:
                previous = earlier[-1] if earlier else None
                was_leader = previous is not None and previous.role == "leader" and previous.term != first.term
                was_elected = _shows_campaign(earlier, first)
                tenures.append(Tenure(claims, was_seen_elected=was_elected, was_leader_before=was_leader))
            earlier += claims
    return sorted(tenures, key=lambda tenure: tenure.first.time_ns)


def _shows_campaign(before: Sequence[StatusSample], leading: StatusSample) -> bool:
    """Return whether a node was seen to campaign for the term that it leads.

    `before` holds its statuses before `leading`, the first in which it leads. During a campaign, a node reports the new
    term without a leader, and applies nothing.
    """
    campaign = list(takewhile(lambda status: status.term == leading.term, reversed(before)))
    before_campaign = before[: len(before) - len(campaign)]
    if not campaign or not before_campaign:  # The change of term was not seen before the node led.
        return False
    baseline = before_campaign[-1]
    # The campaign can be compared only with a status of the same process that has a term and an applied index.
    if baseline.term is None or baseline.last_applied is None or baseline.incarnation != leading.incarnation:
        return False
    applied_nothing = all(status.last_applied == baseline.last_applied for status in campaign)
    knew_no_leader = all(status.leader is None and status.role != "leader" for status in campaign)
    term_increased = baseline.term < (leading.term or 0)
    return applied_nothing and knew_no_leader and term_increased


def have_committed_concurrently(tenures: Sequence[Tenure], history: History) -> bool:
    """Return whether two leaders of one term committed writes at the same time.

    Protocols in which leaders share a term, such as Paxos with its rounds, order them, and only the later can commit.
    """
    by_term: dict[tuple[str, int | None], list[Tenure]] = defaultdict(list)
    for tenure in tenures:
        by_term[tenure.first.group, tenure.first.term].append(tenure)
    pairs = (pair for same_term in by_term.values() for pair in combinations(same_term, 2))
    return any(one.commits_during(other, history) and other.commits_during(one, history) for one, other in pairs)


def two_leaders(tenures: Sequence[Tenure], *, atomic: bool) -> Iterator[Anomaly]:
    """Yield an anomaly for each term in which two nodes had one of these tenures.

    `atomic` is whether a status reports its role and its term as of the same moment.
    """
    by_group: dict[str, dict[int | None, list[Tenure]]] = defaultdict(lambda: defaultdict(list))
    for tenure in tenures:
        by_group[tenure.first.group][tenure.first.term].append(tenure)
    for by_term in by_group.values():
        # A term that never changes may be a constant that the system reports, which successive leaders share. Then
        # only simultaneous leaders are a violation. Atomic statuses are trusted to report a real term.
        is_real_term = atomic or len(by_term) > 1
        for same_term in by_term.values():
            for tenure, other in combinations(same_term, 2):
                if tenure.first.node != other.first.node and (is_real_term or tenure.overlaps(other)):
                    yield _anomaly(tenure.first, other.first)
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
