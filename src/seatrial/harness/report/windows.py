"""Computes the smallest window of operations that shows an anomaly, as intervals to draw and as text.

Only the operations that the anomaly names are drawn. The horizontal axis is the *order* of their starts and ends,
evenly spaced, because operations that together prove an anomaly may be a millisecond or a minute apart. The actual
times are shown alongside.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import dataclass

from seatrial.checkers.notation import whole
from seatrial.harness.report.client_errors import is_mismatch
from seatrial.harness.report.loading import Operation
from seatrial.harness.report.summary import AnomalySummary
from seatrial.harness.report.timeline import FaultRow
from seatrial.history import Json, OpType

OPERATIONS_MAX = 40
VALUE_MAX = 2000
LABELLED_MOMENTS_MAX = 14


@dataclass(frozen=True, slots=True, kw_only=True)
class Bar:
    """One operation's interval; `left` and `width` are percent of the window."""

    index: int
    client: int
    node: int | None
    outcome: str
    f: str
    key: str
    what: str
    label: str  # the text on the bar: the name of a transaction, or else `what`
    offending: bool  # True for an operation that cannot be linearized, or a read that misses a write.
    error: str
    left: float
    width: float
    open_ended: bool  # True if it is unknown when, or whether, the operation took effect.
    begin_ns: int
    end_ns: int | None


@dataclass(frozen=True, slots=True)
class Moment:
    """A time label on the axis of an anomaly's diagram. `left` is its horizontal position."""

    left: float
    time_ns: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Window:
    """The diagram of one anomaly, which shows each operation involved as a bar on a time axis."""

    bars: tuple[Bar, ...]
    moments: tuple[Moment, ...]
    faults: tuple[FaultRow, ...]  # The faults that were active at some point in the window.
    begin_ns: int
    end_ns: int
    omitted: int  # operations that are named but not drawn


class OperationsByEvent:
    """An index that finds an operation by the history index of its invocation or of its completion.

    If `events` is given, only those history indexes are included.
    """

    def __init__(self, operations: Iterable[Operation], events: Container[int] | None = None) -> None:
        self._by_event: dict[int, Operation] = {}
        for operation in operations:
            for event in (operation.invoked, operation.completed):
                if event is not None and (events is None or event.index in events):
                    self._by_event[event.index] = operation

    def find(self, events: Sequence[int]) -> list[Operation]:
        """Return the distinct operations of these events in order of invocation. Unknown indexes are ignored."""
        found = {o.invoked.index: o for event in events if (o := self._by_event.get(event)) is not None}
        return [found[index] for index in sorted(found)]


def window_of(anomaly: AnomalySummary, operations: OperationsByEvent, faults: Sequence[FaultRow]) -> Window | None:
    """Return the window of an anomaly, or None if it names no operation of this history."""
    named = operations.find(anomaly.ops)
    if not named:
        return None
    offenders = {o.invoked.index for o in _offenders(anomaly, named)}
    drawn = [o for place, o in enumerate(named) if place < OPERATIONS_MAX or o.invoked.index in offenders]
    open_ended = {o.invoked.index for o in drawn if o.outcome is OpType.INFO}
    called = {entry.get("op"): f"{entry['transaction']}: " for entry in _core(anomaly) if "transaction" in entry}
    times = sorted({t for o in drawn for t in _times(o, o.invoked.index in open_ended)})
    place = {time: 100 * number / max(len(times), 1) for number, time in enumerate(times)}
    bars = tuple(
        _bar(
            o,
            place,
            o.invoked.index in open_ended,
            name=called.get(o.invoked.index, ""),
            offending=o.invoked.index in offenders,
        )
        for o in drawn
    )
    begin, end = times[0], times[-1]
    return Window(
        bars=bars,
        moments=tuple(Moment(place[t], t) for t in times) if len(times) <= LABELLED_MOMENTS_MAX else (),
        faults=tuple(f for f in faults if not f.skipped and f.begin_ns <= end and f.end_ns >= begin),
        begin_ns=begin,
        end_ns=end,
        omitted=len(named) - len(drawn),
    )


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


def _core(anomaly: AnomalySummary) -> list[Mapping[str, Json]]:
    core = anomaly.detail.get("core")
    return [entry for entry in core if isinstance(entry, dict)] if isinstance(core, list) else []


def _times(operation: Operation, open_ended: bool) -> tuple[int, ...]:
    begin = operation.invoked.time_ns
    return (begin,) if open_ended or operation.completed is None else (begin, operation.completed.time_ns)


def _bar(operation: Operation, place: Mapping[int, float], open_ended: bool, *, name: str, offending: bool) -> Bar:
    invoked, completed = operation.invoked, operation.completed
    left = place[invoked.time_ns]
    right = 100.0 if open_ended or completed is None else place[completed.time_ns]
    return Bar(
        index=invoked.index,
        client=invoked.client,
        node=operation.node,
        outcome="mismatch" if completed is not None and is_mismatch(completed) else operation.outcome.value,
        f=invoked.f,
        key=invoked.key or "",
        what=name + describe(operation),
        label=name.removesuffix(": ") or describe(operation),
        offending=offending,
        error=(completed.error or "") if completed is not None else "no completion was recorded",
        left=left,
        width=max(right - left, 1.5),
        open_ended=open_ended,
        begin_ns=invoked.time_ns,
        end_ns=completed.time_ns if completed is not None else None,
    )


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
