"""Did an application between two topics do its work: each record of its input once in the output, and in order?

    orders:  17 18 19 20        lost        18 has no output, and the application has committed beyond it: it never will
    shipped: 17 19 20 19        duplicated  19; allowed to applications that do their work at least once
                                reordered   of one key, a later record's first output comes before an earlier one's
    committed: 2, 4, 1, 3       early       an offset was committed when a record before it had no output yet
                                went-back   the offsets 1 and 3 came after 4: work was begun again that was done

Rule: what has no output yet, and may still get one, is UNKNOWN.  PURE: knows nothing of Kafka.
"""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise

from seatrial.checkers.base import Anomaly, Validity, Verdict
from seatrial.history import Json

SHOWN_MAX = 10  # anomalies of one kind


@dataclass(frozen=True, slots=True, kw_only=True)
class Passed:
    """A record of the input or the output.  id: what an input record and its output have in common."""

    id: str
    partition: int
    offset: int
    time_ms: int = 0
    key: str | None = None

    def __str__(self) -> str:
        return f"{self.id!r} (partition {self.partition}, offset {self.offset})"


@dataclass(frozen=True, slots=True, kw_only=True)
class Progress:
    """How far an application was, by partition: the offsets that it had committed in the input before this time, and
    where the output ended after it."""

    committed: Mapping[int, int]
    time_ms: int
    ends: Mapping[int, int]


def judge_application(
    inputs: Sequence[Passed],
    outputs: Sequence[Passed],
    *,
    committed: Mapping[int, int] | None = None,
    exactly_once: bool = False,
    progress: Sequence[Progress] = (),
) -> Verdict:
    """Both in the order of each partition.  committed: offsets of the application's group in the input, by partition;
    None: they are not known, and a record is lost when later ones of its partition have their output.  progress: as it
    was while the application worked, where somebody looked."""
    seen = Counter(record.id for record in outputs)
    place = {record.id: record for record in inputs}
    done_to = _furthest(inputs, seen) if committed is None else committed
    missing = [record for record in inputs if record.id not in seen]
    lost = [record for record in missing if record.offset < done_to.get(record.partition, 0)]
    waiting = len(missing) - len(lost)
    again = [record for record in place.values() if seen[record.id] > 1]
    found = {
        "lost": [(record, "has no output, and the application has gone on") for record in lost],
        "invented": [(record, "came out, and never went in") for record in outputs if record.id not in place],
        "duplicated": [(record, f"has {seen[record.id]} outputs") for record in again if exactly_once],
        "reordered": _reordered(place, outputs),
        "early": _early(inputs, outputs, progress),
        "went-back": _went_back(inputs, progress),
    }
    reason = ""
    if not inputs:
        reason = "nothing to check: the input has no records"
    elif len(place) < len(inputs):
        reason = (
            f"{len(inputs) - len(place)} records of the input cannot be told from others: give each an id of its own"
        )
    elif waiting:
        first = next(record for record in missing if record.offset >= done_to.get(record.partition, 0))
        reason = f"{waiting} records have no output yet; the first: {first}"
    anomalies = [_anomaly(name, *one) for name, all_of_it in found.items() for one in all_of_it[:SHOWN_MAX]]
    is_wrong = bool(anomalies) and len(place) == len(inputs)
    counts: dict[str, Json] = {name: len(all_of_it) for name, all_of_it in found.items()}
    counts |= {"inputs": len(inputs), "outputs": len(outputs), "repeated": len(again), "waiting": waiting}
    return Verdict(
        checker="application",
        validity=Validity.INVALID if is_wrong else Validity.UNKNOWN if reason else Validity.VALID,
        anomalies=tuple(anomalies) if is_wrong else (),
        reason="" if is_wrong else reason,
        stats=counts,
    )


def _furthest(inputs: Sequence[Passed], seen: Mapping[str, int]) -> dict[int, int]:
    furthest: dict[int, int] = {}
    for record in inputs:
        if record.id in seen:
            furthest[record.partition] = max(furthest.get(record.partition, 0), record.offset)
    return furthest


def _reordered(place: Mapping[str, Passed], outputs: Sequence[Passed]) -> list[tuple[Passed, str]]:
    """By first outputs: what is done again after a crash comes again in order."""
    latest: dict[tuple[int, str, int], Passed] = {}  # by partition and key of the input, and partition of the output
    met: set[str] = set()
    found = []
    for record in outputs:
        origin = place.get(record.id)
        if origin is None or origin.key is None or record.id in met:
            continue
        met.add(record.id)
        where = (origin.partition, origin.key, record.partition)
        before = latest.setdefault(where, origin)
        if before.offset > origin.offset:
            found.append((origin, f"came out behind {before}, and went in before it"))
        else:
            latest[where] = origin
    return found


def _early(
    inputs: Sequence[Passed], outputs: Sequence[Passed], progress: Sequence[Progress]
) -> list[tuple[Passed, str]]:
    """An output is late only where both say so, its place and its time: a node that no longer leads may name an end of
    long ago, and a clock may be wrong."""
    made = defaultdict(list)
    for record in outputs:
        made[record.id].append(record)
    waiting = {
        partition: deque(r for r in inputs if r.partition == partition) for partition in {r.partition for r in inputs}
    }
    found = []
    for seen in progress:
        for partition, offset in seen.committed.items():
            records = waiting.get(partition, deque())
            while records and records[0].offset < offset:
                record = records.popleft()
                late = [
                    out.offset >= seen.ends.get(out.partition, 0) and out.time_ms > seen.time_ms
                    for out in made[record.id]
                ]
                if late and all(late):
                    found.append((record, "was committed before it had its output"))
    return found


def _went_back(inputs: Sequence[Passed], progress: Sequence[Progress]) -> list[tuple[Passed, str]]:
    """Only where it moved on from there: a node that no longer leads may name what was committed long ago."""
    at = {(record.partition, record.offset): record for record in inputs}
    highest: dict[int, int] = {}
    lower: dict[int, int] = {}
    found = []
    for partition, offset in (pair for seen in progress for pair in seen.committed.items()):
        if offset >= highest.get(partition, 0):
            highest[partition] = offset
            lower.pop(partition, None)
        elif offset > lower.setdefault(partition, offset):
            record = at.get((partition, lower[partition]))
            if record is not None:
                found.append((record, f"was begun again from: {highest[partition]} had been committed before"))
            highest[partition] = offset
            del lower[partition]
    return found


def _anomaly(name: str, record: Passed, what: str) -> Anomaly:
    detail: dict[str, Json] = {"id": record.id, "partition": record.partition, "offset": record.offset}
    return Anomaly(name=name, message=f"{record} {what}", key=record.key, detail=detail)


def stood_still(outputs: Sequence[Passed], faults: Sequence[tuple[int, str]]) -> dict[str, int]:
    """The longest time (ms) without a new output from each fault on until the next; faults: when (ms), and what."""
    times = sorted(record.time_ms for record in outputs)
    ordered = sorted(faults)
    longest = {}
    seen: Counter[str] = Counter()
    for number, (began, what) in enumerate(ordered, start=1):
        ended = ordered[number][0] if number < len(ordered) else float("inf")
        gaps = [after - max(before, began) for before, after in pairwise(times) if after > began and before < ended]
        seen[what] += 1
        longest[what if seen[what] == 1 else f"{what} ({seen[what]})"] = max(gaps, default=0)
    return longest
