"""Checks consumer groups: every acknowledged record reaches the group, and committed offsets never decrease.

    append          ok: [offset, value]
    consume         ok: what a member received, {partition: [[offset, value], …]}
    offset-commit   ok: {partition: next offset}
    late-commit     the same from a member that had left; empty if it was rejected
    offset-fetch    ok: the committed offsets as another client sees them
    drain           one final read from the committed offsets to the ends of the partitions

Members commit only records that they received and still own. A record below the committed offset that no member
received is therefore lost to the group, whatever the cause. Delivery is at least once, so duplicates are allowed.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple, TypedDict

from seatrial.checkers.base import Anomaly, Evidence, Validity, Verdict
from seatrial.checkers.durability import with_loss_summary
from seatrial.checkers.findings import Findings, successes
from seatrial.checkers.linear.columns import MalformedHistory
from seatrial.checkers.schemas import APPENDED, RECORDS_BY_PARTITION, Shape, require_answers
from seatrial.history import History, Json

GROUP_OPERATIONS: Final = frozenset(
    {"append", "consume", "drain", "offset-commit", "late-commit", "offset-fetch", "rejoin"}
)


class _Drained(TypedDict):
    start: dict[Any, int]
    records: dict[Any, list[tuple[int, Any]]]


_ANSWERS: Final = {
    "append": APPENDED,
    "consume": RECORDS_BY_PARTITION,
    "drain": Shape(_Drained, '{"start": {partition: offset}, "records": {partition: [[offset, value], …]}}'),
    **dict.fromkeys(("offset-commit", "late-commit", "offset-fetch"), Shape(dict[Any, int], "{partition: offset}")),
}


class _Seen(NamedTuple):
    """A committed offset that an operation set or observed between `begun_ns` and `ended_ns`."""

    begun_ns: int
    ended_ns: int
    offset: int
    op: int


class GroupOffsets:
    """Checks that a consumer group receives every acknowledged record and that its offsets never decrease."""

    name = "group-offsets"

    def check(self, evidence: Evidence) -> Verdict:
        history = evidence.history
        try:
            require_answers(history, _ANSWERS)
        except MalformedHistory as error:
            return Verdict(checker=self.name, validity=Validity.UNKNOWN, reason=str(error))
        is_drained = any(successes(history, "drain"))
        commits, views = _offsets(history)
        given = _given(history)
        found = Findings(self.name, _gone_back(commits, views), listed_max=20)
        if is_drained:
            found.extend(with_loss_summary([*_never_given(history, given)], "never-delivered", history))
        stats: dict[str, Json] = {
            "commits": sum(map(len, commits.values())),
            "records given": sum(len(times) for times in given.values()),
            "of them again": sum(len(times) - 1 for times in given.values()),
        }
        doubt = "the group's remaining records were not read at the end, so a lost record cannot be ruled out"
        return found.verdict(stats, doubt="" if is_drained else doubt)


def _given(history: History) -> Mapping[tuple[str, int], list[tuple[int, Json]]]:
    """Map (partition, offset) to the (operation, value) of each delivery of that record."""
    found: dict[tuple[str, int], list[tuple[int, Json]]] = {}
    for begun, over in successes(history, "consume", "drain"):
        for partition, records in (over.value["records"] if begun.f == "drain" else over.value).items():
            for offset, value in records:
                found.setdefault((str(partition), offset), []).append((over.index, value))
    return found


def _never_given(history: History, given: Mapping[tuple[str, int], Sequence[tuple[int, Json]]]) -> Iterator[Anomaly]:
    offsets = {(partition, str(value)): offset for (partition, offset), times in given.items() for _, value in times}
    for begun, over in successes(history, "append"):
        partition = (begun.key or "").rpartition("/")[2]
        offset, value = over.value
        if offset is None or offset < 0:  # the producer received no offset
            offset = offsets.get((partition, str(value)), offset)
        times = given.get((partition, offset), ())
        if not times:
            message = (
                f"value {value} was acknowledged at offset {offset} of {begun.key}, but the group never received it"
            )
            yield Anomaly(name="never-delivered", message=message, ops=(begun.index, over.index), key=begun.key)
        others = [(index, other) for index, other in times if other != value]
        if others:
            index, other = others[0]
            message = f"offset {offset} of {begun.key} was acknowledged for {value}, but the group received {other}"
            yield Anomaly(name="wrong-record", message=message, ops=(over.index, index), key=begun.key)


def _offsets(history: History) -> tuple[dict[str, list[_Seen]], dict[str, list[_Seen]]]:
    """Return two maps by partition: the offsets that clients committed, and the offsets that they read back."""
    commits: dict[str, list[_Seen]] = {}
    views: dict[str, list[_Seen]] = {}
    for begun, over in successes(history, "offset-commit", "late-commit", "offset-fetch", "drain"):
        for partition, offset in (over.value["start"] if begun.f == "drain" else over.value).items():
            into = commits if begun.f in ("offset-commit", "late-commit") else views
            into.setdefault(partition, []).append(_Seen(begun.time_ns, over.time_ns, offset, over.index))
    return commits, views


def _gone_back(commits: Mapping[str, list[_Seen]], views: Mapping[str, list[_Seen]]) -> Iterator[Anomaly]:
    """Check that a partition's committed offset never goes backward.

    `commits` holds the acknowledged commits, and `views` holds the reads of the committed offset. A read must return at
    least the offset of every commit and every read that completed before it began.
    """
    for partition in sorted(views):
        known = sorted([*commits.get(partition, ()), *views[partition]], key=lambda seen: seen.ended_ns)
        highest: _Seen | None = None
        position = 0
        for view in sorted(views[partition], key=lambda seen: seen.begun_ns):
            while position < len(known) and known[position].ended_ns < view.begun_ns:
                if highest is None or known[position].offset > highest.offset:
                    highest = known[position]
                position += 1
            if highest is not None and view.offset < highest.offset:
                message = (
                    f"partition {partition}: the committed offset went back from {highest.offset} to {view.offset}"
                )
                ops = (highest.op, view.op)
                yield Anomaly(name="committed-offset-went-back", message=message, ops=ops, time_ns=view.begun_ns)
