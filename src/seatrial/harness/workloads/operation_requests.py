"""Generates the requests of the workload `operations`.

A few keys are in use at a time, so that operations collide. Keys then retire, so that no later operation erases their
damage. Each run uses its own subset of the changes.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from seatrial.checkers.answers.log import PREFIX
from seatrial.env import Rng
from seatrial.harness.workloads.base import Completion, Request
from seatrial.harness.workloads.operations import Operation

ACTIVE_KEYS: Final = 2
CHANGES_PER_KEY: Final = (3, 12)
READ_CHANCE: Final = 0.15
ALL_CHANGES_CHANCE: Final = 0.4
KEPT_CHANCE: Final = 0.7  # for each change but the first, if a run does not use them all


class OperationRequests:
    """The generator of one run.

    Attributes:
        keys: The keys that have been used, without their prefix.
        withholds_keyless: Whether to omit the changes that name no key. No answer can be compared across one of those.
        nodes: The nodes that a request can name, or only None if the client hides them.
    """

    def __init__(self, operations: Sequence[Operation]) -> None:
        self.operations = {one.f: one for one in operations}
        self.reads = [one for one in self.operations.values() if one.reads]
        self.changes = [one for one in self.operations.values() if not one.reads]
        self.keys: list[str] = []
        self.withholds_keyless = False
        self.nodes: Sequence[int | None] = (None,)
        self._subset = self.changes
        self._active: dict[str, int] = {}  # the number of changes that each key gets before it retires
        self._rng = Rng(0)

    def begin(self, rng: Rng) -> None:
        """Choose the run's changes. The first one is always among them, because it usually creates its key."""
        self._rng = rng
        if not rng.chance(ALL_CHANGES_CHANCE):
            self._subset = [*self.changes[:1], *(one for one in self.changes[1:] if rng.chance(KEPT_CHANCE))]

    def next(self, client: int) -> Request:
        rng = self._rng
        changes = [one for one in self._subset if one.has_key or not self.withholds_keyless]
        self._active = {key: left for key, left in self._active.items() if left}
        if len(self._active) < ACTIVE_KEYS:
            key = self.new_key()
            self._active[key] = rng.integer(*CHANGES_PER_KEY)
            if changes:
                return self.request(changes[0], key, rng)
        key = rng.choice(list(self._active))
        if self.reads and (not changes or rng.chance(READ_CHANCE)):
            return self.request(rng.choice(self.reads), key, rng)
        self._active[key] -= 1
        return self.request(rng.choice(changes), key, rng)

    def request(self, operation: Operation, key: str, rng: Rng) -> Request:
        """Return a request to a random node."""
        return Request(operation.f, PREFIX + key, operation.draw(rng), rng.choice(self.nodes))

    def new_key(self) -> str:
        self.keys.append(f"n{len(self.keys) + 2}")  # n1 stays unused.
        return self.keys[-1]

    def retire_keys(self) -> None:
        self._active.clear()

    def completed(self, request: Request, completion: Completion) -> None:
        """Do nothing, because no request depends on an earlier outcome."""
