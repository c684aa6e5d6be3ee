"""Checks a Kafka application by comparing its inputs, its outputs and the offsets that it committed.

    orders:  17 18 19 20        lost        18 has no output, although the application has committed past it
    shipped: 17 19 20 19        duplicated  19 has two outputs, which at-least-once processing allows
                                reordered   the first outputs of two records with the same key are swapped
    committed: 2, 4, 1, 3       early       an offset was committed before an earlier record had its output
                                went-back   offsets 1 and 3 were committed after 4, so finished work was repeated

Invariant: an output that is missing but may still arrive makes the verdict UNKNOWN. A check that could not be made is
listed in `stats["not_checked"]` with its reason.
"""

from __future__ import annotations

import json
from collections import Counter, defaultdict, deque
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import NamedTuple, TypeAlias

from seatrial.checkers.base import Anomaly, Validity, Verdict
from seatrial.history import Json
from seatrial.text.wording import plural

SHOWN_MAX = 10  # anomalies of one kind

Place: TypeAlias = tuple[str, int]  # topic and partition


@dataclass(frozen=True, slots=True, kw_only=True)
class TrackedRecord:
    """An input or output record.

    Attributes:
        id: The text that an input and its output have in common.
        offset: The record's offset, or -1 for an output that the test supplied.
        written: The logical time at which an output was written, if known. `Commit.position` uses the same clock.
        routes: The topics in which an input must have an output. None means any topic, and empty means no output.
    """

    id: str
    topic: str = ""
    partition: int = 0
    offset: int = -1
    key: str | None = None
    written: int | None = None
    routes: Collection[str] | None = None

    @property
    def place(self) -> Place:
        return self.topic, self.partition

    def __str__(self) -> str:
        return (
            repr(self.id) if self.offset < 0 else f"{self.id!r} ({self.topic}/{self.partition}, offset {self.offset})"
        )


class Commit(NamedTuple):
    """An offset that the application's consumer group committed for one partition.

    `position` is the logical time of the commit. Comparing it with `TrackedRecord.written` shows whether an output was
    written before the commit.
    """

    place: Place
    offset: int
    position: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Observation:
    """Everything that was observed of an application. Records are in the order of their partitions.

    Attributes:
        outputs: The outputs, or None if they do not correspond to single inputs (an aggregate).
        values: The last value of each key in the output.
        committed: The group's offsets, read before the outputs. If None, an input counts as processed once a later
            input of its partition has an output.
        commits: The group's commits in their order.
        incomplete: Why outputs may exist that were not observed, or an empty string.
        not_checked: The checks for which the evidence is missing, with the reason. They report no anomaly.
        approximate: The checks that may have missed an anomaly, with the reason.
    """

    inputs: Sequence[TrackedRecord]
    outputs: Sequence[TrackedRecord] | None
    values: Mapping[str, Json] = field(default_factory=dict)
    committed: Mapping[Place, int] | None = None
    commits: Sequence[Commit] = ()
    incomplete: str = ""
    not_checked: Mapping[str, str] = field(default_factory=dict)
    approximate: Mapping[str, str] = field(default_factory=dict)

    def uncommitted(self) -> list[TrackedRecord]:
        """Return the input records at or after the consumer group's committed offset."""
        committed = self.committed or {}
        return [record for record in self.inputs if record.offset >= committed.get(record.place, 0)]


Finding: TypeAlias = tuple[TrackedRecord, str]


@dataclass(slots=True)
class _Findings:
    found: dict[str, list[Finding]]
    not_checked: dict[str, str]
    approximate: dict[str, str]
    undecided: list[str] = field(default_factory=list)  # reasons for UNKNOWN
    counts: dict[str, int] = field(default_factory=dict)


def judge_application(
    seen: Observation, *, exactly_once: bool = False, final: Mapping[str, Json] | None = None
) -> Verdict:
    """Check the observed inputs, outputs and commits of a Kafka application, and return the verdict.

    With `exactly_once`, a duplicated output is a violation. `final` maps each output key to its expected last value, or
    to None if the key should have been deleted.
    """
    result = _Findings({}, dict(seen.not_checked), dict(seen.approximate))
    if not seen.inputs:
        result.undecided.append("nothing to check: the input has no records")
    elif seen.outputs is not None:
        _check_records(seen, seen.outputs, result, exactly_once=exactly_once)
    else:
        for name in ("lost", "invented", "reordered", "early", *(["duplicated"] if exactly_once else [])):
            result.not_checked.setdefault(name, "only final values were compared")
    if final is not None and seen.inputs:
        _check_final(seen, final, result)
    result.found["went-back"] = _went_back(seen.inputs, seen.commits)
    depends_on_the_end = exactly_once or final is not None or any(r.routes is not None for r in seen.inputs)
    _check_finished(seen, result, required=depends_on_the_end)
    found = {name: findings for name, findings in result.found.items() if name not in result.not_checked}
    anomalies = tuple(_anomaly(name, *one) for name, findings in found.items() for one in findings[:SHOWN_MAX])
    stats: dict[str, Json] = {name: len(findings) for name, findings in found.items()}
    stats |= {"inputs": len(seen.inputs), "outputs": len(seen.values if seen.outputs is None else seen.outputs)}
    stats |= {"anomalies": {name: len(findings) for name, findings in found.items() if findings}}
    stats |= {**result.counts, "not_checked": dict(result.not_checked), "approximate": dict(result.approximate)}
    if anomalies:
        return Verdict(checker="application", validity=Validity.INVALID, anomalies=anomalies, stats=stats)
    if result.undecided:
        return Verdict(checker="application", validity=Validity.UNKNOWN, reason=result.undecided[0], stats=stats)
    return Verdict(checker="application", validity=Validity.VALID, reason=_format_limits(result), stats=stats)


def _format_limits(result: _Findings) -> str:
    sentences = []
    for label, checks in (("Not checked", result.not_checked), ("Approximate", result.approximate)):
        by_reason = defaultdict(list)
        for name, reason in checks.items():
            by_reason[reason].append(name)
        sentences += [f"{label}: {', '.join(names)} ({reason})." for reason, names in by_reason.items()]
    return " ".join(sentences)


def _check_finished(seen: Observation, result: _Findings, *, required: bool) -> None:
    """Record in `result` that no verdict is possible if the application has not committed its whole input.

    The application may still process that input again and produce more outputs. `required` says whether the checks
    depend on it having finished. A group that has committed nothing is reported in either case.
    """
    if required and seen.incomplete:
        result.undecided.append(seen.incomplete)
    if seen.committed is None or not (left := seen.uncommitted()):
        return
    if not any(record.place in seen.committed for record in seen.inputs):
        result.undecided.append("the group has committed no offset of the input; check its name, or raise settle_s")
    elif required:
        result.undecided.append(
            f"the group has not committed {plural(len(left), 'record')} of the input and may still be working; "
            f"the first: {left[0]}"
        )


def _check_records(
    seen: Observation, outputs: Sequence[TrackedRecord], result: _Findings, *, exactly_once: bool
) -> None:
    origins = {record.id: record for record in seen.inputs}
    if (ambiguous := len(seen.inputs) - len(origins)) > 0:
        result.undecided.append(f"the input has {plural(ambiguous, 'record')} with a repeated id; ids must be unique")
        return
    made: dict[str, list[TrackedRecord]] = defaultdict(list)
    for record in outputs:
        made[record.id].append(record)
    done_to = _furthest(seen.inputs, made) if seen.committed is None else seen.committed
    lost: list[Finding] = []
    waiting: list[TrackedRecord] = []
    repeated: list[Finding] = []
    for record in seen.inputs:
        for where, copies in _by_route(record, made.get(record.id, [])):
            if len(copies) > 1:
                repeated.append((record, f"has {len(copies)} outputs{where}"))
            elif not copies and record.offset < done_to.get(record.place, 0) and not seen.incomplete:
                lost.append((record, f"has no output{where}, although the application has moved past it"))
            elif not copies:
                waiting.append(record)
    if waiting:
        because = f" ({seen.incomplete})" if seen.incomplete else ""
        result.undecided.append(
            f"{plural(len(waiting), 'record has', 'records have')} no output yet{because}; the first: {waiting[0]}"
        )
    if not outputs and not waiting:
        result.undecided.append("nothing to check: no input is expected to have an output")
    result.counts |= {"repeated": len(repeated), "waiting": len(waiting)}
    result.found |= {
        "lost": lost,
        "invented": [
            (record, "is in the output but not in the input") for record in outputs if record.id not in origins
        ],
        "unexpected": [(record, "should not be in this output") for record in outputs if _is_stray(record, origins)],
        "duplicated": repeated if exactly_once else [],
        "reordered": _reordered(origins, outputs),
        "early": _early(seen, made, result),
    }
    keys = Counter((r.place, r.key) for r in seen.inputs if r.key is not None and r.id in made)
    if max(keys.values(), default=0) < 2:
        result.not_checked.setdefault("reordered", "no key repeats; feed the input with keys=N")


def _by_route(record: TrackedRecord, outputs: Sequence[TrackedRecord]) -> list[tuple[str, Sequence[TrackedRecord]]]:
    """Group an input record's outputs by the topics in which it must have one.

    Return a (label, outputs) pair for each topic. The label, such as " in shipped", is for messages. If any topic will
    do, there is one pair with an empty label.
    """
    if record.routes is None:
        return [("", outputs)]
    return [(f" in {topic}", [out for out in outputs if out.topic == topic]) for topic in record.routes]


def _is_stray(output: TrackedRecord, origins: Mapping[str, TrackedRecord]) -> bool:
    origin = origins.get(output.id)
    return origin is not None and origin.routes is not None and output.topic not in origin.routes


def _furthest(inputs: Sequence[TrackedRecord], made: Collection[str]) -> dict[Place, int]:
    return {record.place: record.offset for record in inputs if record.id in made}


def _reordered(origins: Mapping[str, TrackedRecord], outputs: Sequence[TrackedRecord]) -> list[Finding]:
    """Find reordered outputs. Only each input's first output counts, because a replay repeats earlier records."""
    latest: dict[tuple[Place, str, Place], TrackedRecord] = {}  # by input partition, input key and output partition
    met: set[tuple[str, Place]] = set()
    places = defaultdict(set)
    for record in outputs:
        places[record.id, record.topic].add(record.partition)
    found = []
    for record in outputs:
        origin = origins.get(record.id)
        if origin is None or origin.key is None or (record.id, record.place) in met:
            continue
        met.add((record.id, record.place))
        if len(places[record.id, record.topic]) > 1:
            continue  # a replay went to another partition, so this copy may not be the first
        where = (origin.place, origin.key, record.place)
        before = latest.setdefault(where, origin)
        if before.offset > origin.offset:
            found.append((origin, f"precedes {before} in the input, but follows it in the output"))
        else:
            latest[where] = origin
    return found


def _early(seen: Observation, made: Mapping[str, Sequence[TrackedRecord]], result: _Findings) -> list[Finding]:
    pending: dict[Place, deque[TrackedRecord]] = defaultdict(deque)
    for record in seen.inputs:
        pending[record.place].append(record)
    found = []
    compared: set[str] = set()
    for commit in seen.commits:
        records = pending[commit.place]
        while records and records[0].offset < commit.offset:
            record = records.popleft()
            for where, copies in _by_route(record, made.get(record.id, [])):
                known = [out.written for out in copies if out.written is not None]
                if known and min(known) < commit.position:
                    compared.add(record.id)
                elif known and len(known) == len(copies):
                    compared.add(record.id)
                    found.append((record, f"was committed before it had its output{where}"))
    committed = seen.committed or {}
    due = [r for r in seen.inputs if r.id in made and r.offset < committed.get(r.place, 0)]
    if not compared:
        result.not_checked.setdefault("early", "no commit of the group was observed")
    elif missed := sum(record.id not in compared for record in due):
        result.approximate.setdefault(
            "early", f"the order of commit and output is unknown for {plural(missed, 'record')}"
        )
    return found


def _went_back(inputs: Sequence[TrackedRecord], commits: Sequence[Commit]) -> list[Finding]:
    """Find the places where a committed offset went backward, so that records were processed again.

    A single commit of a lower offset may be a delayed retry. It is therefore reported only if the consumer group then
    continued from that offset.
    """
    at = {(record.place, record.offset): record for record in inputs}
    highest: dict[Place, int] = {}
    lower: dict[Place, int] = {}
    found = []
    for place, offset, _ in commits:
        if offset >= highest.get(place, 0):
            highest[place] = offset
            lower.pop(place, None)
        elif offset > lower.setdefault(place, offset):
            record = at.get((place, lower[place]))
            if record is not None:
                found.append((record, f"was processed again after offset {highest[place]} had been committed"))
            highest[place] = offset
            del lower[place]
    return found


def _check_final(seen: Observation, final: Mapping[str, Json], result: _Findings) -> None:
    wrong = [
        (
            TrackedRecord(id=key, key=key),
            f"ends as {_format_value(seen.values.get(key))}, not {_format_value(final.get(key))}",
        )
        for key in {**final, **seen.values}
        if not _is_same(seen.values.get(key), final.get(key))
    ]
    result.counts["keys"] = len(final)
    if not final and not wrong:
        result.undecided.append("nothing to check: no final value is expected")
    if seen.committed is not None and not seen.uncommitted() and not seen.incomplete:
        result.found["wrong-value"] = wrong
    elif wrong:
        why = seen.incomplete or ("no group was named" if seen.committed is None else "it has not committed its input")
        result.undecided.append(
            f"{plural(len(wrong), 'key differs', 'keys differ')}, but the application may not have finished ({why}); "
            f"the first: {wrong[0][0]} {wrong[0][1]}"
        )


def _is_same(actual: Json, expected: Json) -> bool:
    """Return whether two values are equal. A record's text also equals the number or object that it encodes in JSON."""
    if isinstance(actual, str) and expected is not None and not isinstance(expected, str):
        try:
            return bool(json.loads(actual) == expected)
        except ValueError:
            return False
    return bool(actual == expected)


def _format_value(value: Json) -> str:
    return "absent" if value is None else repr(value)


def _anomaly(name: str, record: TrackedRecord, what: str) -> Anomaly:
    detail: dict[str, Json] = {"id": record.id}
    if record.offset >= 0:
        detail |= {"topic": record.topic, "partition": record.partition, "offset": record.offset}
    return Anomaly(name=name, message=f"{record} {what}", key=record.key, detail=detail)


def stood_still(output_times_ms: Collection[int], faults: Sequence[tuple[int, str]]) -> dict[str, int]:
    """Return, for each fault, the longest pause in the application's output, in milliseconds.

    `faults` holds (time in ms, description) pairs, and the result is keyed by description. A fault's period lasts until
    the next fault. Faults after the last output are omitted.
    """
    times = sorted(output_times_ms)
    ordered = sorted(faults)
    longest = {}
    seen: Counter[str] = Counter()
    for number, (began, what) in enumerate(ordered, start=1):
        ended = ordered[number][0] if number < len(ordered) else float("inf")
        spans = pairwise([min([began, *times[:1]]), *times])
        gaps = [after - max(before, began) for before, after in spans if after > began and before < ended]
        seen[what] += 1
        if gaps:
            longest[what if seen[what] == 1 else f"{what} ({seen[what]})"] = max(gaps)
    return longest
