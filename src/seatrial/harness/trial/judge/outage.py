"""Describes the circumstances of an outage: a panic, the last request that succeeded, the tunables and the logs."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from seatrial.checkers.access import access_of
from seatrial.checkers.problems import Problem
from seatrial.harness.cluster.complaints import PANIC
from seatrial.harness.cluster.logs import COMPLAINT, message_of
from seatrial.harness.output.log_lines import LogLine, without_stack_traces
from seatrial.history import History, Op, OpType
from seatrial.text.wording import plural

QUOTED_LINES_MAX: Final = 3
QUOTED_CHARACTERS_MAX: Final = 160


@dataclass(frozen=True, slots=True)
class OutageLogs:
    """The first line in which a node reported a panic, and the most telling lines since the last acknowledged write."""

    panic: LogLine | None = None
    lines: Sequence[LogLine] = ()


@dataclass(frozen=True, slots=True)
class _Successes:
    """The last acknowledgement of any request, that of a write, and the number of acknowledged writes."""

    last: Op | None
    last_write: Op | None
    writes: int


def outage_logs(lines: Sequence[LogLine], history: History) -> OutageLogs:
    """Choose one line of each node, of a kind that no node had logged before. An error is preferred."""
    last_write = _successes_in(history).last_write
    onset_ns = last_write.time_ns if last_write else 0
    in_order = sorted((line for line in without_stack_traces(lines) if line.template), key=lambda line: line.time_ns)
    routine = {line.template for line in in_order if line.time_ns < onset_ns}
    since_onset = [line for line in in_order if line.template not in routine]
    by_node: dict[str, LogLine] = {}
    for line in sorted(since_onset, key=lambda line: not COMPLAINT.search(line.text)):
        by_node.setdefault(line.node, line)
    panics = [line for line in in_order if PANIC.search(line.text)]
    quoted = [_shortened(line) for line in by_node.values()]
    return OutageLogs(_shortened(panics[0]) if panics else None, quoted[:QUOTED_LINES_MAX])


def describe_outage(
    outage: str, history: History, tunables: Mapping[str, str], logs: OutageLogs | None, deaths: Sequence[Problem]
) -> str:
    """Return the sentence `outage` with its circumstances. `logs` is None if the nodes' logs were not read."""
    parts = [*_panic(logs, deaths), outage, *_last_successes(history)]
    if tunables:
        parts.append("the tunables were " + ", ".join(f"{name}={value}" for name, value in tunables.items()))
    if logs is not None:
        parts += [_quote(line) for line in logs.lines if line != logs.panic]
    return "; ".join(parts)


def _panic(logs: OutageLogs | None, deaths: Sequence[Problem]) -> list[str]:
    if deaths:
        return [deaths[0].message]
    return [_quote(logs.panic)] if logs and logs.panic else []


def _last_successes(history: History) -> Iterator[str]:
    successes = _successes_in(history)
    last, last_write = successes.last, successes.last_write
    if last is None:
        return
    request = " ".join(filter(None, (last.f, last.key)))
    node = "" if last.node is None else f" on node {last.node}"
    yield f"the last request that succeeded was `{request}`{node} at {_seconds(last.time_ns)}"
    if last_write is not None:
        writes = plural(successes.writes, "write")
        yield f"the load had {writes} acknowledged, until {_seconds(last_write.time_ns)}"


def _successes_in(history: History) -> _Successes:
    last = last_write = None
    writes = 0
    for response, request in history.answered():
        if response.type is not OpType.OK:
            continue
        last = response
        if access_of(request or response) == "write":
            last_write, writes = response, writes + 1
    return _Successes(last, last_write, writes)


def _shortened(line: LogLine) -> LogLine:
    return LogLine(line.time_ns, line.node, line.place, message_of(line.text)[:QUOTED_CHARACTERS_MAX])


def _quote(line: LogLine) -> str:
    return f'node {line.node} logged "{line.text}" by {_seconds(line.time_ns)}'


def _seconds(time_ns: int) -> str:
    return f"{time_ns / 1e9:.1f} s"
