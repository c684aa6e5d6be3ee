"""Generates the requests of the workload `operations`, and records what they did to each key.

A few keys are in use at a time, so that operations collide. Keys then retire, so that no later operation erases their
damage. Each run uses its own subset of the changes.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from seatrial.env import Rng
from seatrial.harness.workloads.base import Completion, Request
from seatrial.harness.workloads.operations import Operation
from seatrial.history import OpType

PREFIX: Final = "operations."
ACTIVE_KEYS: Final = 2
CHANGES_PER_KEY: Final = (3, 12)
VALUE_MAX: Final = 8
READ_CHANCE: Final = 0.15
ALL_CHANGES_CHANCE: Final = 0.4
KEPT_CHANCE: Final = 0.7  # for each change but the first, if a run does not use them all


@dataclass(slots=True)
class KeyRecord:
    """The operations that were sent for one key.

    Attributes:
        left: The number of changes before it retires.
        accepted: The changes that the system has acknowledged.
        is_final: Whether its state must stay as it is once it has retired. A change may arrive late, or expire.
    """

    left: int = 0
    accepted: list[Request] = field(default_factory=list)
    is_final: bool = True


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
        if operation.reads or completion.type is OpType.FAIL:
            return
        record = self.keys[request.key or ""]
        if completion.type is OpType.OK:
            record.accepted.append(request)
        if not operation.has_key:
            for other in self.keys.values():
                other.is_final = False
        elif operation.expires or completion.type is OpType.INFO:
            record.is_final = False
