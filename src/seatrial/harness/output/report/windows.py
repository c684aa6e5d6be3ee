"""Computes the smallest window of operations that shows an anomaly, as intervals to draw and as text.

It has the operations that the anomaly names, the write that an offending read returned, and the faults at that time.
The horizontal axis is the *order* of their starts and ends, evenly spaced, because operations that together prove an
anomaly may be a millisecond or a minute apart. The actual times are shown alongside.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from seatrial.checkers.notation import whole
from seatrial.checkers.verdict_text import is_step_of_model
from seatrial.harness.output.report.client_errors import is_mismatch
from seatrial.harness.output.report.loading import Operation
from seatrial.harness.output.report.summary import AnomalySummary
from seatrial.harness.output.report.timeline import FaultRow
from seatrial.history import Json, OpType

OPERATIONS_MAX = 40
VALUE_MAX = 2000
LABELLED_MOMENTS_MAX = 14
FAULT_BARS_MAX = 3
AFTERMATH_NS = 5_000_000_000


class Bar:
    """One operation's interval; `left` and `width` are percent of the window.

    `place` maps each time to its position, and `name` is that of a transaction, or "". `step` describes the
    operation as a step of a model.
    """

    def __init__(
        self, operation: Operation, place: Mapping[int, float], name: str, *, offending: bool, step: str = ""
    ) -> None:
        invoked, completed = operation.invoked, operation.completed
        self.index = invoked.index
        self.client = invoked.client
        self.node = operation.node
        self.outcome = "mismatch" if completed is not None and is_mismatch(completed) else operation.outcome.value
        self.f = invoked.f
        self.key = invoked.key or ""
        self.what = f"{name}: {describe(operation)}" if name else step or describe(operation)
        self.label = name or self.what
        self.offending = offending  # The operation cannot be linearized, or is a read that misses a write.
        self.error = (completed.error or "") if completed is not None else "no completion was recorded"
        self.open_ended = operation.outcome is OpType.INFO  # It is unknown when, or whether, it took effect.
        self.begin_ns = invoked.time_ns
        self.end_ns = completed.time_ns if completed is not None else None
        self.left = place[self.begin_ns]
        self.width = max((100.0 if self.open_ended else place[_times(operation)[-1]]) - self.left, 1.5)


@dataclass(frozen=True, slots=True)
class FaultBar:
    """A fault's interval; `left` and `width` are percent of the window."""

    fault: FaultRow
    left: float
    width: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Window:
    """The diagram of one anomaly, which shows each operation involved as a bar on a time axis."""

    bars: tuple[Bar, ...]
    fault_bars: tuple[FaultBar, ...]
    moments: Mapping[int, float]  # The labelled times on the axis, with their positions.
    faults: tuple[FaultRow, ...]  # The faults that were active during a drawn operation.
    faults_between: tuple[FaultRow, ...]  # The other faults of the window.
    begin_ns: int
    end_ns: int
    omitted: int  # operations that are named but not drawn


def by_event(operations: Iterable[Operation], wanted: Container[int]) -> dict[int, Operation]:
    """Map each history index in `wanted` to the operation that it invokes or completes."""
    return {op.index: o for o in operations for op in (o.invoked, o.completed) if op is not None and op.index in wanted}


class _StoredValue(NamedTuple):
    """A key with one of its values. The value is given by its `repr`, because it may not be hashable."""

    key: str | None
    value: str


def sources_of(cited: Iterable[Operation], operations: Iterable[Operation]) -> dict[int, Operation]:
    """Return the write whose value each cited read of a register returned, by the index of the read's invocation.

    A read is omitted unless exactly one operation wrote that value to its key.
    """
    value_by_read = {}
    for read in cited:
        if value := _value_read(read):
            value_by_read[read.invoked.index] = value
    if not value_by_read:  # Do not scan the history in vain.
        return {}
    writes: dict[_StoredValue, list[Operation]] = {value: [] for value in value_by_read.values()}
    for operation in operations:
        written = _value_written(operation)
        if written in writes:
            writes[written].append(operation)
    return {index: writes[value][0] for index, value in value_by_read.items() if len(writes[value]) == 1}


def _value_read(operation: Operation) -> _StoredValue | None:
    """Return the key and the value that a successful read of a register returned, or None."""
    response = operation.completed
    if response is None or response.type is not OpType.OK or response.f != "read" or response.value is None:
        return None
    return _StoredValue(operation.invoked.key, repr(response.value))


def _value_written(operation: Operation) -> _StoredValue | None:
    """Return the key and the value that a write or a compare-and-set would store, or None."""
    request = operation.invoked
    if request.f == "cas" and isinstance(request.value, list) and request.value:
        *_expected, new = request.value
        return _StoredValue(request.key, repr(new))
    return _StoredValue(request.key, repr(request.value)) if request.f == "write" else None


def window_of(
    anomaly: AnomalySummary,
    operations: Mapping[int, Operation],
    faults: Sequence[FaultRow],
    sources: Mapping[int, Operation] | None = None,
) -> Window | None:
    """Return the window of an anomaly, or None if it names none of the `operations` (see `by_event`).

    `sources` is the result of `sources_of`.
    """
    found = {o.invoked.index: o for event in anomaly.ops if (o := operations.get(event)) is not None}
    named = [found[index] for index in sorted(found)]
    if not named:
        return None
    offenders = {o.invoked.index for o in _offenders(anomaly, named)}
    writes_read = filter(None, map((sources or {}).get, offenders))
    found |= {write.invoked.index: write for write in writes_read}
    named = [found[index] for index in sorted(found)]
    drawn = [o for place, o in enumerate(named) if place < OPERATIONS_MAX or o.invoked.index in offenders]
    names = {entry.get("op"): str(entry["transaction"]) for entry in _core(anomaly) if "transaction" in entry}
    steps = {entry.get("op"): _step_of(entry) for entry in _core(anomaly) if is_step_of_model(entry)}
    times = sorted({time for o in drawn for time in _times(o)})
    begin, end = times[0], times[-1]
    injected = [fault for fault in faults if fault.acts]
    within = [fault for fault in injected if fault.begin_ns <= end and fault.end_ns >= begin]
    earlier = [fault for fault in injected if begin - AFTERMATH_NS <= fault.end_ns < begin]
    during = [fault for fault in within if any(_is_during(operation, fault) for operation in drawn)]
    shown = (during or within)[:FAULT_BARS_MAX] or earlier[-1:]
    times = sorted({*times, *(time for fault in shown for time in (fault.begin_ns, fault.end_ns))})
    place = {time: 100 * number / len(times) for number, time in enumerate(times)}
    return Window(
        bars=tuple(
            Bar(
                o,
                place,
                names.get(o.invoked.index, ""),
                offending=o.invoked.index in offenders,
                step=steps.get(o.invoked.index, ""),
            )
            for o in drawn
        ),
        fault_bars=tuple(FaultBar(f, place[f.begin_ns], place[f.end_ns] - place[f.begin_ns]) for f in shown),
        moments=place if len(times) <= LABELLED_MOMENTS_MAX else {},
        faults=tuple(during),
        faults_between=tuple(fault for fault in within if fault not in during),
        begin_ns=begin,
        end_ns=end,
        omitted=len(named) - len(drawn),
    )


def _is_during(operation: Operation, fault: FaultRow) -> bool:
    times = _times(operation)
    return fault.begin_ns <= times[-1] and times[0] <= fault.end_ns


def _offenders(anomaly: AnomalySummary, named: Sequence[Operation]) -> list[Operation]:
    """Return the reads that miss a lost write, or the one operation that cannot be linearized.

    The latter is the operation in `named` that completed at the time of the anomaly.
    """
    if isinstance(missed_by := anomaly.detail.get("missed_by"), list | tuple):
        return [o for o in named if o.invoked.index in missed_by][:OPERATIONS_MAX]
    if anomaly.name != "nonlinearizable":
        return []
    found = [o for o in named if o.completed is not None and o.completed.time_ns == anomaly.time_ns]
    return found if len(found) == 1 else []


def _step_of(entry: Mapping[str, Json]) -> str:
    if "state" in entry:
        return f"{entry['position']}. {entry['call']}; state {entry['state']}"
    return str(entry["call"])


def _core(anomaly: AnomalySummary) -> list[Mapping[str, Json]]:
    core = anomaly.detail.get("core")
    return [entry for entry in core if isinstance(entry, dict)] if isinstance(core, list) else []


def _times(operation: Operation) -> tuple[int, ...]:
    """Return the time of the invocation and, if the outcome is known, of the completion."""
    begin, completed = operation.invoked.time_ns, operation.completed
    return (begin,) if completed is None or completed.type is OpType.INFO else (begin, completed.time_ns)


def describe(operation: Operation) -> str:
    """Summarize an operation: "write 5", "read → 4", "append 7 → offset 3", "final-read → 1,204 records"."""
    invoked, completed = operation.invoked, operation.completed
    given, answered = invoked.value, completed.value if completed is not None else None
    ok = operation.outcome is OpType.OK
    match invoked.f:
        case "read":
            text = f"read → {_show(answered)}" if ok else "read"
        case "cas" if isinstance(given, list) and len(given) == 2:
            text = f"cas {_show(given[0])} → {_show(given[1])}"
        case "append":
            offset = answered[0] if ok and isinstance(answered, list) and answered else None
            text = f"append {_show(given)}" + (f" → offset {offset}" if offset is not None else "")
        case _ if _is_transaction(given):
            parts = answered if ok and isinstance(answered, list) else given
            text = ", ".join(" ".join(map(_show, part)) for part in parts if isinstance(part, list))
        case _ if isinstance(answered, list) and len(answered) > 2:
            text = f"{invoked.f} → {len(answered):,} records"
        case _:
            shown = answered if given is None and ok else given
            text = invoked.f + (f" {_show(shown)}" if shown is not None else "")
    return text


def _is_transaction(value: Json) -> bool:
    if not isinstance(value, list) or not value:
        return False
    return all(isinstance(part, list) and len(part) == 3 and isinstance(part[0], str) for part in value)


def _show(value: Json) -> str:
    """Format a value, omitting the middle of a very long one.

    The end is kept because the last elements of a list show which writes a transaction has read.
    """
    text = "nothing" if value is None else value if type(value) is str else whole(value)
    return text if len(text) <= VALUE_MAX else f"{text[: VALUE_MAX // 2]} … {text[-VALUE_MAX // 2 :]}"
