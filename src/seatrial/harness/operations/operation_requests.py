"""Generates the requests that the clients of the workload `operations` send throughout the faults.

A few keys are in use at a time, so that operations collide. Keys then retire, so that no later operation erases their
damage. Each run uses its own subset of the changes, so that a crash in one of them does not end every run.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Final

from seatrial.checkers.answers.log import PREFIX
from seatrial.checkers.answers.sequences import ChangeSequence, Step
from seatrial.env import Rng
from seatrial.harness.operations.change_choice import ChangeChoice, Profile
from seatrial.harness.operations.declaration import Operation
from seatrial.harness.operations.sources import Call, Source, Supply
from seatrial.harness.workloads.base import Completion, Request
from seatrial.history import OpType

ACTIVE_KEYS: Final = 2
CHANGES_PER_KEY: Final = (4, 13)
OPERATIONS_PER_KEY: Final = 10
READ_CHANCE: Final = 0.15
ALL_CHANGES_CHANCE: Final = 0.4
SOURCE_CHANCE: Final = 0.5  # for an object, if the system has both a source and declared changes
KEPT_CHANCE: Final = 0.7  # for each change but the first, if a run does not use them all


def key_of(number: int) -> str:
    """Return the key of a cohort's object, counted from 0. The objects of a trial's `sequences` come first.

    The keys are equally long, because the size of an object may include that of its key.
    """
    return f"n{number + 2000}"


@dataclass(slots=True)
class _ActiveKey:
    profile: Profile | None
    changes_left: int
    calls: Iterator[Call] | None = None


class _Changes(dict[str, Operation]):
    def __init__(self, declared: Sequence[Operation], source: Source | None) -> None:
        super().__init__((one.name, one) for one in declared)
        self._source = source

    def __missing__(self, name: str) -> Operation:
        if self._source is None:
            raise KeyError(name)
        return self._source.change(name)


class OperationRequests:
    """The generator of one run.

    Attributes:
        keys: The keys that have been used, without their prefix.
        keyless: The changes that name no key. No answer can be compared across one of those.
        withholds_keyless: Whether to omit them for now.
        is_silent: Whether the clients send nothing, because the trial tests only its cohort.
        skips_waits: Whether the run only guides a shrinker, and so may omit the experiments on time.
        skips_late_data: Whether an earlier cohort of the search has waited for data that shows late.
        watch_s: For how long the first objects are watched before any fault, to find the system's habits.
        avoided: The sequences that no drawn object of a cohort may come to contain.
        nodes: The nodes that a request can name, or only None if the client hides them.
        changes: The declared changes. Those of the `source` are only among the `operations`.
    """

    def __init__(self, operations: Sequence[Operation], source: Source | None = None) -> None:
        self.source = source
        self.operations = {one.f: one for one in operations}
        self.reads = [one for one in self.operations.values() if one.reads]
        self.changes = [one for one in self.operations.values() if not one.reads]
        self.choice = ChangeChoice([one for one in self.changes if one.has_key])
        self.keyless = [one for one in self.changes if not one.has_key]
        self.keys: list[str] = []
        self.withholds_keyless = False
        self.is_silent = self.skips_waits = self.skips_late_data = False
        self.watch_s = 0.0
        self.avoided: Sequence[ChangeSequence] = ()
        self.nodes: Sequence[int | None] = (None,)
        self._active: dict[str, _ActiveKey] = {}
        self._rng = Rng(0)

    @property
    def changes_by_name(self) -> Mapping[str, Operation]:
        """The declared changes. It also finds those of the source, which need not have been loaded."""
        return _Changes(self.changes, self.source)

    def begin(self, rng: Rng) -> None:
        """Choose the run's changes. It keeps those that create objects, and those that the system weights higher."""
        self._rng = rng
        if rng.chance(ALL_CHANGES_CHANCE) or self.watch_s:
            return
        essential = self.choice.creators[:1] or self.changes[:1]
        kept = [one for one in self.changes if one in essential or rng.chance(KEPT_CHANCE * max(1, one.weight))]
        self.enable(kept)

    def supply(self, rng: Rng) -> Supply | None:
        """Return the changes of a new object if they come from the source, and None if they are declared ones."""
        if self.source and (not self.choice.enabled or rng.chance(SOURCE_CHANCE)):
            return self.source.supply(rng)
        return None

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
            self._active[self.new_key()] = self._new_active_key()
        key, active = rng.choice(list(self._active.items()))
        changes = [*keyed, *keyless]
        if self.reads and (not (changes or active.calls) or rng.chance(READ_CHANCE)):
            return self.request(rng.choice(self.reads), key, rng)
        active.changes_left -= 1
        if active.calls:
            return self._request_of(next(active.calls), key, rng)
        assert active.profile is not None
        change = rng.choice(changes)
        return self.request(self.choice.next(active.profile, rng) if change.has_key else change, key, rng)

    def _new_active_key(self) -> _ActiveKey:
        rng = self._rng
        if supply := self.supply(rng):
            return _ActiveKey(None, *supply)
        profile = self.choice.new_profile(rng, size=min(2 * len(self.choice.enabled), OPERATIONS_PER_KEY))
        return _ActiveKey(profile, rng.integer(*CHANGES_PER_KEY))

    def request(self, operation: Operation, key: str, rng: Rng) -> Request:
        """Return a request to a random node."""
        return Request(operation.f, PREFIX + key, operation.draw(rng), rng.choice(self.nodes))

    def for_new_object(self, key: str, changes: Sequence[Operation], rng: Rng) -> Iterator[Request]:
        """Yield a request for each change, until one would complete an avoided sequence."""
        return self._until_avoided(self.request(change, key, rng) for change in changes)

    def for_supplied_object(self, key: str, rng: Rng) -> Iterator[Request]:
        """Yield the first changes of an object of the source likewise."""
        assert self.source is not None
        length, calls = self.source.supply(rng)
        return self._until_avoided(self._request_of(call, key, rng) for call in islice(calls, length))

    def _request_of(self, call: Call, key: str, rng: Rng) -> Request:
        return Request(self.changes_by_name[call.operation].f, PREFIX + key, call.arguments, rng.choice(self.nodes))

    def _until_avoided(self, requests: Iterator[Request]) -> Iterator[Request]:
        steps: list[Step] = []
        for request in requests:
            steps.append(Step(self.operations[request.f].name, request.value))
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
        if active is None or active.profile is None or operation.reads or not operation.has_key:
            return
        if completion.type is OpType.OK or completion.is_refusal:
            self.choice.learn(active.profile, operation, is_accepted=completion.type is OpType.OK)
