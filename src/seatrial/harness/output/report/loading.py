"""Reads a run directory for the report, even if the run is unfinished or was cut off in the middle of a line.

The directory is the only input. A torn last line, which a killed run leaves behind, is dropped. Any other malformed
line is rejected with its file and line number.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import starmap
from pathlib import Path
from typing import Generic

import msgspec

from seatrial.checkers.access import DECLARED_CHANGE, access_of
from seatrial.harness.output.record_file import RecordFile, stream_pairs
from seatrial.harness.output.report.summary import RunSummary, load_summary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.history import (
    FaultEvent,
    MalformedRecord,
    MessageSeen,
    Op,
    OpType,
    ProbePause,
    Record,
    Standstill,
    StatusSample,
)
from seatrial.text.surrogates import decode_json
from seatrial.text.terminal import without_colors

TAIL_BYTES = 12_000
TAIL_LINES = 80


@dataclass(frozen=True, slots=True)
class Operation:
    """An invocation with its completion, if one was recorded."""

    invoked: Op
    completed: Op | None

    @property
    def outcome(self) -> OpType:
        """The outcome, which is `info` if no completion was recorded."""
        return self.completed.type if self.completed is not None else OpType.INFO

    @property
    def is_final(self) -> bool:
        """Whether this is a final read, which queries a specific node after the load and is excluded from rates and
        latencies. A test or a cohort may send its changes to a specific node too.
        """
        request = self.invoked
        if request.node is None:
            return request.f == "final-read"
        return access_of(request) != "write" and not request.f.startswith(DECLARED_CHANGE)

    @property
    def node(self) -> int | None:
        answered = self.completed.node if self.completed is not None else None
        return answered if answered is not None else self.invoked.node


@dataclass(frozen=True, slots=True)
class FaultSpan:
    """A fault from its injection to its heal. `healed` is None if the fault is still active or was skipped."""

    began: FaultEvent
    healed: FaultEvent | None


@dataclass(frozen=True, slots=True)
class Tail:
    """The end of one of a node's log files."""

    node: int
    name: str
    text: str
    bytes_total: int


@dataclass(frozen=True, kw_only=True)
class RunRecords:
    """The contents of a run directory. The long sequences are read from their files on demand."""

    run: RunDirectory | None  # None for a history file
    summary: RunSummary
    operations: Iterable[Operation]  # can be iterated repeatedly
    faults: Sequence[FaultSpan]
    statuses: Sequence[StatusSample]
    tails: Sequence[Tail]
    end_ns: int  # the time of the last record, at least 1 ms
    messages: Sequence[MessageSeen] = ()
    pauses: Sequence[ProbePause] = ()
    standstills: Sequence[Standstill] = ()

    @property
    def has_times(self) -> bool:
        """Whether the records have timestamps. If not, each event's position in the file serves as its time."""
        return self.run is not None or self.end_ns > 4 * sum(1 for _ in self.operations)

    @cached_property
    def nodes(self) -> tuple[int, ...]:
        """The sorted ids of all nodes that the records mention."""
        seen = {sample.node for sample in self.statuses}
        seen.update(node for fault in self.faults for node in fault.began.targets)
        return tuple(sorted(seen))


def load_run(run: RunDirectory) -> RunRecords:
    """Read a run directory. Raises FileNotFoundError if it has no run, MalformedRecord or MalformedVerdict."""
    if not any(path.exists() for path in (run.verdict, run.history, run.faults, run.status)):
        raise FileNotFoundError(
            f"{run.root} is not a run directory: it has no verdict.json, history.jsonl or status.jsonl"
        )
    run.reject_outside_links()
    ops = RecordFile(run.history, Op)
    events = read_records(run.faults, FaultEvent)
    statuses = RecordFile(run.status, StatusSample)
    last = max((records[-1].time_ns for records in (ops, events, statuses) if records), default=0)
    return RunRecords(
        run=run,
        summary=load_summary(run.verdict),
        operations=FileOperations(ops),
        faults=_spans(events),
        statuses=statuses,
        tails=_tails(run),
        end_ns=max(last, 1_000_000),
        messages=RecordFile(run.messages, MessageSeen),
        pauses=_pauses(run),
        standstills=RecordFile(run.standstills, Standstill),
    )


class _Claims(msgspec.Struct):
    pauses: tuple[ProbePause, ...] = ()


class _Observations(msgspec.Struct):
    """The part of observations.json that the report shows."""

    claims: _Claims | None = None


def _pauses(run: RunDirectory) -> Sequence[ProbePause]:
    """Return none for a run that is unfinished or damaged, whose other records can still be shown."""
    try:
        claims = decode_json(run.observations.read_bytes(), _Observations).claims
    except (OSError, msgspec.MsgspecError):
        return ()
    return claims.pauses if claims else ()


def read_records(path: Path, kind: type[Record]) -> list[Record]:
    """Read a JSON Lines file, dropping a torn last line. A missing file has no records. Raises MalformedRecord."""
    return list(RecordFile(path, kind))


class FileOperations:
    """The operations of a history file in order of invocation. Each iteration reads the file again."""

    def __init__(self, ops: RecordFile[Op]) -> None:
        self._ops = ops

    def __iter__(self) -> Iterator[Operation]:
        return starmap(Operation, stream_pairs(self._ops))


def _spans(events: Sequence[FaultEvent]) -> list[FaultSpan]:
    heals = {event.id: event for event in events if event.type == "heal"}
    return [FaultSpan(e, heals.get(e.id) if e.type == "inject" else None) for e in events if e.type != "heal"]


def _tails(run: RunDirectory) -> list[Tail]:
    """Return the last lines of each node's log files."""
    nodes = sorted((p for p in run.node(0).parent.glob("*") if p.name.isdigit()), key=lambda p: int(p.name))
    return [
        Tail(node=int(directory.name), name=path.name, text=_tail(path), bytes_total=path.stat().st_size)
        for directory in nodes
        for path in sorted(directory.glob("*.log"))
        if run.holds(path) and path.stat().st_size
    ]


def _tail(path: Path) -> str:
    with path.open("rb") as file:
        file.seek(max(path.stat().st_size - TAIL_BYTES, 0))
        text = without_colors(file.read().decode("utf-8", "replace"))
    return "\n".join(text.splitlines()[-TAIL_LINES:])


class RecordReader(Generic[Record]):
    """Incrementally reads a growing JSON Lines file, whose last line may be incomplete."""

    def __init__(self, path: Path, kind: type[Record]) -> None:
        self._path = path
        self._decoder: msgspec.json.Decoder[Record] = msgspec.json.Decoder(kind)
        self._read = 0

    def more(self) -> list[Record]:
        """Return the records written since the last call. Raises MalformedRecord."""
        try:
            with self._path.open("rb") as file:
                file.seek(self._read)
                whole, end, _ = file.read().rpartition(b"\n")
        except FileNotFoundError:
            return []
        self._read += len(whole) + len(end)
        try:
            return self._decode(whole)
        except msgspec.DecodeError as error:
            raise MalformedRecord(f"{self._path}: {error}") from error

    def _decode(self, lines: bytes) -> list[Record]:
        try:
            records: list[Record] = self._decoder.decode_lines(lines)
        except (msgspec.DecodeError, UnicodeError):  # The fast decoder rejects lone surrogates.
            return [decode_json(line, self._decoder.type) for line in lines.split(b"\n") if line.strip()]
        return records
