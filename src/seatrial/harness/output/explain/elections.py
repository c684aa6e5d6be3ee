"""Finds the elections of a run in the nodes' statuses, or else in their logs and in their acknowledgements.

Invariant: a step states what a node reported, logged or acknowledged. Only a status says that a node is the leader.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import groupby, pairwise
from typing import Final, NamedTuple

from seatrial.checkers.base import Evidence
from seatrial.harness.output.explain.affected import Affected
from seatrial.harness.output.explain.roles import LEADER, STATUS_AGE_NS_MAX
from seatrial.harness.output.report.summary import Step
from seatrial.history import History, StatusSample
from seatrial.text.wording import plural

SOLE_WRITER_WRITES: Final = 5  # Clients that are spread over all nodes change the node more often than this.


class Election(NamedTuple):
    """A sign that a node has begun to lead."""

    node: int
    time_ns: int
    text: str

    def as_step(self) -> Step:
        return Step(time_ns=self.time_ns, text=self.text)


class Elections:
    """The signs of elections in the records of a run. `logged` is consumed only if no status names a leader."""

    def __init__(self, evidence: Evidence, logged: Iterable[Election]) -> None:
        self._announced = list(_reported(evidence.statuses)) or list(logged)
        self._takeovers = list(_takeovers(evidence.history))

    def until(self, end_ns: float) -> list[Election]:
        """Return them in order. A status or a log may show an election late or never, so acknowledgements fill gaps."""
        announced = [one for one in self._announced if one.time_ns <= end_ns]

        def is_announced(takeover: Election) -> bool:
            """A node that has led before may only be answering the requests that it still had."""
            latest_ns = takeover.time_ns + STATUS_AGE_NS_MAX
            return any(one.node == takeover.node and one.time_ns <= latest_ns for one in announced)

        unannounced = [one for one in self._takeovers if one.time_ns <= end_ns and not is_announced(one)]
        return sorted([*announced, *unannounced], key=lambda one: one.time_ns)


def _reported(statuses: Iterable[StatusSample]) -> Iterator[Election]:
    """Yield the first status of each leader in the first group that has one."""
    group = None
    known: set[tuple[int, int | None]] = set()
    for sample in statuses:
        if sample.role != LEADER or group not in (None, sample.group) or (sample.node, sample.term) in known:
            continue
        group = sample.group
        known.add((sample.node, sample.term))
        term = "" if sample.term is None else f" of term {sample.term}"
        log = "" if sample.last_index is None else f", with {plural(sample.last_index, 'entry', 'entries')}"
        log += "" if sample.commit_index is None else f", {sample.commit_index:,} committed"
        yield Election(sample.node, sample.time_ns, f"node {sample.node} reports that it is the leader{term}{log}")


def _takeovers(history: History) -> Iterator[Election]:
    """Yield each change of the node that acknowledges the writes, if only one at a time does that."""
    answered = (Affected(request, response) for response, request in history.answered() if request is not None)
    # In the order of their requests, a former leader's late responses belong to its own turn.
    writes = sorted(
        (one.request.index, one.node, one.response.time_ns) for one in answered if one.is_acknowledged_write
    )
    turns = []
    for node, group in groupby(writes, key=lambda write: write[1]):
        times_ns = [time_ns for *_, time_ns in group]
        turns.append((node, min(times_ns), len(times_ns)))
    if sum(count for *_, count in turns) < SOLE_WRITER_WRITES * len(turns):
        return
    for (former, _, count), (node, time_ns, _) in pairwise(turns):
        if former is not None and node is not None and count >= SOLE_WRITER_WRITES:
            text = f"node {node} acknowledges a write, after node {former} acknowledged the previous {count:,}"
            yield Election(node, time_ns, text)
