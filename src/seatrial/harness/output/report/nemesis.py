"""Turns the nemesis events of a Jepsen history into the fault intervals that the timeline draws."""

from __future__ import annotations

from bisect import bisect_left
from dataclasses import replace
from typing import Final

from seatrial.checkers.formats.loader import StoredHistory
from seatrial.checkers.formats.records import StoredOp
from seatrial.checkers.notation import shown
from seatrial.harness.output.report.loading import FaultSpan
from seatrial.history import FaultEvent

_DESCRIPTION_MAX: Final = 200
# The verbs that end a fault, each with the verbs that begin such a fault.
_ENDS: Final = {
    "start": ("kill", "crash"),
    "restart": ("kill", "crash"),
    "resume": ("pause",),
    "reset": ("bump", "strobe"),
    "stop": ("start",),
    "heal": ("start",),
}
_LASTING: Final = ("start", "kill", "crash", "pause", "partition", "isolate")


def nemesis_spans(stored: StoredHistory, origin_ns: int) -> list[FaultSpan]:
    """Return the faults of a history file, with times relative to `origin_ns`.

    Jepsen does not say which operation ends a fault, so its naming conventions decide: `stop-partition` ends
    `start-partition`, `start` ends `kill`, and so on. A fault of another name lasts as long as its own operation.
    """
    spans: list[FaultSpan] = []
    active: dict[int, tuple[str, str]] = {}  # the verb and the object of each fault that has not ended
    for begun, ended in _operations(stored):
        begin_ns, end_ns = (max(_time_ns(op, stored) - origin_ns, 0) for op in (begun, ended))
        verb, _, what = begun.f.partition("-")
        closed = [place for place, fault in active.items() if _ends(verb, what, *fault)]
        for place in closed:
            spans[place] = FaultSpan(spans[place].began, replace(spans[place].began, type="heal", time_ns=end_ns))
            del active[place]
        is_after_kill = verb == "start" and any(span.began.fault.startswith(("kill", "crash")) for span in spans)
        if closed or (verb in _ENDS and verb not in ("start", "restart")) or (is_after_kill and not what):
            continue
        value = begun.value if ended.value is None else ended.value
        text = f"{begun.f}{'' if value is None else f' {shown(value)}'}"[:_DESCRIPTION_MAX]
        name = (what or "nemesis") if verb == "start" else begun.f
        began = FaultEvent(
            time_ns=begin_ns, type="inject", id=len(spans), fault=name, description=f"{text} ({begun.place})"
        )
        active[len(spans)] = verb, what
        spans.append(FaultSpan(began, None if verb in _LASTING else replace(began, type="heal", time_ns=end_ns)))
    return spans


def _ends(verb: str, what: str, fault_verb: str, fault_what: str) -> bool:
    if verb in ("stop", "heal") and fault_verb != "start":
        return what == fault_verb or (not what and fault_verb in _LASTING)
    return fault_verb in _ENDS.get(verb, ()) and (what in ("", fault_what) or (verb != "stop" and what != "partition"))


def _operations(stored: StoredHistory) -> list[tuple[StoredOp, StoredOp]]:
    """Pair the events. Jepsen records the invocation and the completion of a fault alike, one after the other."""
    pairs: list[tuple[StoredOp, StoredOp]] = []
    for op in stored.faults:
        if pairs and pairs[-1][0] is pairs[-1][1] and pairs[-1][0].f == op.f:
            pairs[-1] = pairs[-1][0], op
        else:
            pairs.append((op, op))
    return pairs


def _time_ns(event: StoredOp, stored: StoredHistory) -> int:
    """Return an event's own time if it is a whole number, or else the time of the next client event in the file."""
    time = event.time if event.time_ns is None else event.time_ns
    if type(time) is int and time > 0 and type(stored.ops[-1].time) in (int, type(None)):
        return time
    following = bisect_left(stored.ops, _line(event), key=_line)
    return int(stored.ops[min(following, len(stored.ops) - 1)].time_ns)


def _line(op: StoredOp) -> list[int]:
    return [int(part) for part in str(op.line).split(", record ")]
