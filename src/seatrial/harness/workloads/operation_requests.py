"""Generates the requests of the workload `operations`, and records what they did to each key.

A few keys are in use at a time, so that operations collide. Keys then retire, so that no later operation erases their
damage. Each run uses its own subset of the changes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from seatrial.checkers.answers import counter_at, fields_of
from seatrial.env import Rng
from seatrial.harness.workloads.base import Completion, Request
from seatrial.harness.workloads.operations import Operation
from seatrial.history import Json, OpType

PREFIX: Final = "operations."
ACTIVE_KEYS: Final = 2
CHANGES_PER_KEY: Final = (3, 12)
VALUE_MAX: Final = 8
READ_CHANCE: Final = 0.15
ALL_CHANGES_CHANCE: Final = 0.4
KEPT_CHANCE: Final = 0.7  # for each change but the first, if a run does not use them all


class Peak(NamedTuple):
    """The highest value of a counter, and the event loop's time when an answer first had it."""

    value: int
    seen_s: float


@dataclass(slots=True)
class KeyRecord:
    """The operations that were sent for one key.

    Attributes:
        left: The number of changes before it retires.
        accepted: The changes that the system has acknowledged.
        is_final: Whether its state must stay as it is once it has retired. A change may arrive late, or expire.
        peaks: The peak of each counter, by its path.
        was_reset: Whether a change may have lowered its counters.
    """

    left: int = 0
    accepted: list[Request] = field(default_factory=list)
    is_final: bool = True
    peaks: dict[str, Peak] = field(default_factory=dict)
    was_reset: bool = False


class OperationRequests:
    """The generator of one run.

    Attributes:
        keys: The record of each key that has been used.
        timed_out: The last request that got no response, for each operation and node.
        nodes: The nodes that a request can name, or only None if the client hides them.
    """

    def __init__(self, operations: Sequence[Operation]) -> None:
        self.operations = {one.f: one for one in operations}
        self.reads = [one for one in self.operations.values() if one.reads]
        self.changes = [one for one in self.operations.values() if not one.reads]
        self.keys: dict[str, KeyRecord] = {}
        self.timed_out: dict[tuple[str, int | None], Request] = {}
        self.nodes: Sequence[int | None] = (None,)
        self._subset = self.changes
        self._active: list[str] = []
        self._rng = Rng(0)

    def begin(self, rng: Rng) -> None:
        """Choose the run's changes. The first one is always among them, because it usually creates its key."""
        self._rng = rng
        if not rng.chance(ALL_CHANGES_CHANCE):
            self._subset = [*self.changes[:1], *(one for one in self.changes[1:] if rng.chance(KEPT_CHANCE))]

    def next(self, client: int) -> Request:
        rng = self._rng
        self._active = [key for key in self._active if self.keys[key].left]
        if len(self._active) < ACTIVE_KEYS:
            self._active.append(key := self.new_key())
            self.keys[key].left = rng.integer(*CHANGES_PER_KEY)
            if self._subset:
                return self.request(self._subset[0], key, rng)
        key = rng.choice(self._active)
        if self.reads and (not self._subset or rng.chance(READ_CHANCE)):
            return self.request(rng.choice(self.reads), key, rng)
        self.keys[key].left -= 1
        return self.request(rng.choice(self._subset), key, rng)

    def request(self, operation: Operation, key: str, rng: Rng) -> Request:
        """Return a request to a random node."""
        value = None if operation.reads else rng.integer(1, VALUE_MAX)
        return Request(operation.f, key, value, rng.choice(self.nodes))

    def new_key(self) -> str:
        key = f"{PREFIX}n{len(self.keys) + 1}"
        self.keys[key] = KeyRecord()
        return key

    def retire_keys(self) -> None:
        self._active.clear()

    def completed(self, request: Request, completion: Completion) -> None:
        if completion.timed_out:
            self.timed_out[request.f, request.node] = request
        operation = self.operations[request.f]
        if completion.type is OpType.OK and operation.has_key:
            self._note_counters(request.key or "", completion.value)
        if operation.reads or completion.type is OpType.FAIL:
            return
        record = self.keys[request.key or ""]
        if completion.type is OpType.OK:
            record.accepted.append(request)
        is_unsettled = operation.expires or completion.type is OpType.INFO
        for affected in [record] if operation.has_key else self.keys.values():
            affected.was_reset |= operation.resets
            if is_unsettled or not operation.has_key:
                affected.is_final = False

    def _note_counters(self, key: str, answer: Json) -> None:
        paths = [path for read in self.reads for path in read.grows]
        fields = fields_of(answer, key.removeprefix(PREFIX)) if paths else {}
        peaks = self.keys[key].peaks
        for path in paths:
            value = counter_at(fields, path)
            if value is not None and (path not in peaks or value > peaks[path].value):
                peaks[path] = Peak(value, asyncio.get_running_loop().time())
