"""Generates the requests that the clients of the workload `operations` send throughout the faults.

A few keys are in use at a time, so that operations collide. Keys then retire, so that no later operation erases their
damage. Each run uses its own subset of the changes, so that a crash in one of them does not end every run.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from seatrial.checkers.answers.log import PREFIX
from seatrial.checkers.answers.sequences import ChangeSequence, Step
from seatrial.env import Rng
from seatrial.harness.workloads.base import Completion, Request
from seatrial.harness.workloads.change_choice import ChangeChoice, Profile
from seatrial.harness.workloads.operations import Operation
from seatrial.history import OpType

ACTIVE_KEYS: Final = 2
CHANGES_PER_KEY: Final = (4, 13)
OPERATIONS_PER_KEY: Final = 10
READ_CHANCE: Final = 0.15
ALL_CHANGES_CHANCE: Final = 0.4
KEPT_CHANCE: Final = 0.7  # for each change but the first, if a run does not use them all


def key_of(number: int) -> str:
    """Return the key of a cohort's object, counted from 0. The objects of a trial's `sequences` come first.

    The keys are equally long, because the size of an object may include that of its key.
    """
    return f"n{number + 2000}"


@dataclass(slots=True)
class _ActiveKey:
    profile: Profile
    changes_left: int


class OperationRequests:
    """The generator of one run.

    Attributes:
        keys: The keys that have been used, without their prefix.
        keyless: The changes that name no key. No answer can be compared across one of those.
        withholds_keyless: Whether to omit them for now.
        is_silent: Whether the clients send nothing, because the trial tests only its cohort.
        is_hasty: Whether the run only guides a shrinker, and so may omit the experiments on time.
        watch_s: For how long the first objects are watched before any fault, to find the system's habits.
        avoided: The sequences that no drawn object of a cohort may come to contain.
        nodes: The nodes that a request can name, or only None if the client hides them.
    """

    def __init__(self, operations: Sequence[Operation]) -> None:
        self.operations = {one.f: one for one in operations}
        self.reads = [one for one in self.operations.values() if one.reads]
        self.changes = [one for one in self.operations.values() if not one.reads]
        self.choice = ChangeChoice([one for one in self.changes if one.has_key])
        self.keyless = [one for one in self.changes if not one.has_key]
        self.keys: list[str] = []
        self.withholds_keyless = False
        self.is_silent = self.is_hasty = False
        self.watch_s = 0.0
        self.avoided: Sequence[ChangeSequence] = ()
        self.nodes: Sequence[int | None] = (None,)
        self._active: dict[str, _ActiveKey] = {}
        self._rng = Rng(0)

    def begin(self, rng: Rng) -> None:
        """Choose the run's changes. It keeps those that create objects, and those that the system weights higher."""
        self._rng = rng
        if rng.chance(ALL_CHANGES_CHANCE) or self.watch_s:
            return
        essential = self.choice.creators[:1] or self.changes[:1]
        kept = [one for one in self.changes if one in essential or rng.chance(KEPT_CHANCE * max(1, one.weight))]
        self.enable(kept)

    def enable(self, changes: Sequence[Operation]) -> None:
        self.choice.enabled = [one for one in changes if one.has_key]
        self.keyless = [one for one in changes if not one.has_key]

    def next(self, client: int) -> Request | None:
        if self.is_silent:
            return None
        rng, keyed = self._rng, self.choice.enabled
        keyless = [] if self.withholds_keyless else self.keyless
        self._active = {key: active for key, active in self._active.items() if active.changes_left}
        if len(self._active) < ACTIVE_KEYS:
            self._active[self.new_key()] = _ActiveKey(
                self.choice.new_profile(rng, size=min(2 * len(keyed), OPERATIONS_PER_KEY)),
                rng.integer(*CHANGES_PER_KEY),
            )
        key, active = rng.choice(list(self._active.items()))
        changes = [*keyed, *keyless]
        if self.reads and (not changes or rng.chance(READ_CHANCE)):
            return self.request(rng.choice(self.reads), key, rng)
        active.changes_left -= 1
        change = rng.choice(changes)
        return self.request(self.choice.next(active.profile, rng) if change.has_key else change, key, rng)

    def request(self, operation: Operation, key: str, rng: Rng) -> Request:
        """Return a request to a random node."""
        return Request(operation.f, PREFIX + key, operation.draw(rng), rng.choice(self.nodes))

    def for_new_object(self, key: str, changes: Sequence[Operation], rng: Rng) -> Iterator[Request]:
        """Yield a request for each change, until one would complete an avoided sequence."""
        steps: list[Step] = []
        for change in changes:
            request = self.request(change, key, rng)
            steps.append(Step(change.name, request.value))
            if any(map(ChangeSequence(tuple(steps)).contains, self.avoided)):
                return
            yield request

    def new_key(self) -> str:
        number = len(self.keys)
        self.keys.append(key_of(number) if self.is_silent else f"n{number + 2}")  # n1 stays unused.
        return self.keys[-1]

    def retire_keys(self) -> None:
        self._active.clear()

    def completed(self, request: Request, completion: Completion) -> None:
        operation, active = self.operations[request.f], self._active.get((request.key or "").removeprefix(PREFIX))
        if active is None or operation.reads or not operation.has_key:
            return
        if completion.type is OpType.OK or completion.is_refusal:
            self.choice.learn(active.profile, operation, is_accepted=completion.type is OpType.OK)
