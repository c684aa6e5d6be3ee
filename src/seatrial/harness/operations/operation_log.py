"""Writes the log of a run's declared operations, which `checkers.answers` reads."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from seatrial.checkers.answers.comparison import Comparison
from seatrial.checkers.answers.fields import Answer
from seatrial.checkers.answers.http_fields import is_queued
from seatrial.checkers.answers.log import (
    PREFIX,
    TEXT_PREFIX,
    UNUSED_KEY,
    Change,
    ChangeOutcome,
    Entry,
    Faulted,
    Peak,
    Responded,
    RunSettings,
)
from seatrial.checkers.answers.sequences import Step
from seatrial.harness.operations.declaration import Operation
from seatrial.harness.workloads.base import Completion, Request
from seatrial.history import Json, OpType

LONG_PAUSE_S: Final = 0.3


def outcome_of(completion: Completion) -> ChangeOutcome:
    if completion.type is OpType.OK:
        return ChangeOutcome.ACCEPTED
    if completion.type is OpType.FAIL:
        return ChangeOutcome.REJECTED if completion.is_refusal else ChangeOutcome.UNSENT
    return ChangeOutcome.ERROR if completion.is_refusal else ChangeOutcome.UNKNOWN


def _generated_texts(drawn: Json, sent: Json) -> Iterator[str]:
    """Yield the start of each text that was generated for a change's arguments, unless it is too short to identify."""
    if isinstance(drawn, dict) and isinstance(sent, dict):
        for name in filter(sent.__contains__, drawn):
            yield from _generated_texts(drawn[name], sent[name])
    elif isinstance(drawn, list) and isinstance(sent, list):
        for pair in zip(drawn, sent, strict=False):
            yield from _generated_texts(*pair)
    elif isinstance(drawn, dict) and "text" in drawn and isinstance(sent, str) and len(sent) >= TEXT_PREFIX:
        yield sent[:TEXT_PREFIX]


class OperationLog:
    """The log of one run. Every request of a declared operation passes through it.

    Attributes:
        comparison: The conclusions from the entries so far, from which a `Planner` decides what is sent next.
        timed_out: The last request that got no response, for each operation and node.
        outcomes: For each operation, a completion to show: if possible, the first successful one on a key in use.
        accepting: The nodes that have accepted a change since the last fault.
        store: Writes the entries so far to the run directory.
    """

    def __init__(self, operations: Iterable[Operation]) -> None:
        self._declared = {one.f: one.declaration for one in operations}
        self._counters = list(dict.fromkeys(path for one in self._declared.values() for path in one.grows))
        self._peaks: dict[tuple[str, str], int] = {}  # by key and path
        self._sourced: dict[str, Operation] = {}
        self._began_s: float | None = None
        self._ranks: dict[str, tuple[bool, bool]] = {}  # of the outcomes
        self.entries: list[Entry] = []
        self.settings = RunSettings(declared={one.name: one for one in self._declared.values()})
        self.comparison = Comparison(self.settings)
        self.timed_out: dict[tuple[str, int | None], Request] = {}
        self.outcomes: dict[str, Completion] = {}
        self.accepting: set[int | None] = set()
        self.store: Callable[[], None] | None = None
        self._is_stored = False

    def declare(self, change: Operation) -> None:
        """Add a change before its first request."""
        self._declared[change.f] = self.settings.declared[change.name] = change.declaration
        self._sourced[change.f] = change

    def now_ns(self) -> int:
        """Return the time since the first call."""
        now_s = asyncio.get_running_loop().time()
        if self._began_s is None:
            self._began_s = now_s
        return round((now_s - self._began_s) * 1e9)

    def add(self, entry: Entry) -> None:
        self.entries.append(entry)
        self.comparison.add(entry)
        if isinstance(entry, Faulted):
            self.accepting.clear()

    def flush(self) -> None:
        """Store the entries if they have ever shown a difference, so that ending the run cannot discard it."""
        if self.store and (self._is_stored or self.comparison.has_seen_difference()):
            self._is_stored = True
            self.store()

    async def pause(self, seconds: float) -> None:
        if seconds >= LONG_PAUSE_S:
            self.flush()
        await asyncio.sleep(seconds)

    def completed(self, request: Request, completion: Completion, sent: Json = None, lasted_ns: int = 0) -> None:
        """Log the end of a request. `sent` has its real arguments, such as the generated texts."""
        declared, key = self._declared[request.f], (request.key or "").removeprefix(PREFIX)
        is_ok = completion.type is OpType.OK
        if completion.timed_out:
            self.timed_out[declared.name, request.node] = request
        rank = is_ok, key != UNUSED_KEY
        if request.f not in self.outcomes or rank > self._ranks[request.f]:
            self.outcomes[request.f], self._ranks[request.f] = completion, rank
        if not declared.reads and completion.type is not OpType.FAIL:
            recorded = self._sourced[request.f].texts(request.value) if request.f in self._sourced else ()
            texts = (*_generated_texts(request.value, sent), *(text[:TEXT_PREFIX] for text in recorded))
            is_pending = is_ok and is_queued(completion.value)
            self.add(Change(declared.name, key, request.value, is_ok, self.now_ns(), texts, lasted_ns, is_pending))
        if is_ok and not (declared.reads or declared.adds_read):
            self.accepting.add(request.node)
        if is_ok and declared.has_key:
            self._add_peaks(Answer(completion.value, key))

    def responded(self, key: str, step: Step, completion: Completion, *, is_concurrent: bool = False) -> None:
        """Log the end of a change, so that a twin can repeat it."""
        outcome, error = outcome_of(completion), completion.error or ""
        self.add(Responded(key, step, self.now_ns(), outcome, completion.value, error, completion.node, is_concurrent))

    def _add_peaks(self, answer: Answer) -> None:
        """Log each declared counter that is higher than in any earlier response about this object."""
        for path in self._counters:
            value, peak = answer.counter(path), self._peaks.get((answer.key, path))
            if value is not None and (peak is None or value > peak):
                self._peaks[answer.key, path] = value
                self.add(Peak(answer.key, path, value, self.now_ns()))
