"""Chooses the next change of an object, and learns from the responses which changes the system accepts.

Each object uses only a few of the operations, so that they meet often and build up state.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from seatrial.env import Rng, weighted_choice
from seatrial.harness.operations.declaration import Operation

EXPIRING_CHANCE: Final = 0.25  # An object with such a change can only be compared between nodes.
FIRST_CREATOR_CHANCE: Final = 0.6
ACCEPTANCE_MIN: Final = 0.03  # A rejected request can do damage too.
AFFINITY: Final = 4  # the factor for an operation that works on the same state as those already chosen
REJECTIONS_MIN: Final = 2
HOPELESS: Final = 0.3


@dataclass(slots=True)
class Profile:
    """The operations that one object uses, those that it has accepted, and the rejections since its last change."""

    operations: Sequence[Operation]
    accepted: set[str] = field(default_factory=set)
    rejected: Counter[str] = field(default_factory=Counter)
    may_be_missing: bool = True


class ChangeChoice:
    """The choices of one run.

    Attributes:
        enabled: The changes that this run uses.
        creators: Those that are known to create an object. At first, the first declared one is assumed to.
    """

    def __init__(self, changes: Sequence[Operation]) -> None:
        self.enabled = self._changes = changes
        self.creators = changes[:1]
        self._by_name = {one.name: one for one in changes}
        self._long_turns: Counter[Operation] = Counter()
        # Both count by an operation, another one, and whether the object had accepted that other one.
        self._sent: Counter[tuple[str, str, bool]] = Counter()
        self._accepted: Counter[tuple[str, str, bool]] = Counter()

    def long_profile(self, rng: Rng) -> Profile:
        """Return the operations of a long sequence. They take turns by weight, apart from those that undo others."""
        accumulating = [one for one in self._lasting() if not one.resets]
        pool = accumulating or self.enabled

        def turn(operation: Operation) -> float:
            return (self._long_turns[operation] + rng.random()) / (operation.weight * self._usefulness(operation))

        repeated = min(pool, key=turn)
        self._long_turns[repeated] += 1
        if self._long_turns[repeated] % 2:
            return Profile([repeated])
        return Profile([repeated, weighted_choice(pool, [one.weight for one in pool], rng)])

    def new_profile(self, rng: Rng, *, size: int) -> Profile:
        """Draw the operations of an object. One may be drawn several times."""
        may_expire = rng.chance(EXPIRING_CHANCE)
        lasting = self._lasting() or self.enabled
        pool = self.enabled if may_expire else lasting
        chosen: list[Operation] = []
        family: set[str] = set()
        for _ in range(size):
            weights = [one.weight * self._usefulness(one) * self._affinity(one, family) for one in pool]
            chosen.append(weighted_choice(pool, weights, rng))
            family |= self._family_of(chosen[-1])
        return Profile(chosen)

    def _lasting(self) -> list[Operation]:
        return [one for one in self.enabled if not one.expires]

    def _family_of(self, operation: Operation) -> set[str]:
        """Return an operation and the changes that it needs, apart from the creator that most of them need."""
        family = {operation.name}
        for name in filter(self._by_name.__contains__, operation.needs):
            family |= self._family_of(self._by_name[name])
        return family - {self.creators[0].name}

    def _affinity(self, operation: Operation, family: set[str]) -> float:
        is_related = not family.isdisjoint(operation.needs)
        return AFFINITY if is_related else 1

    def next(self, profile: Profile, rng: Rng) -> Operation:
        if profile.may_be_missing and not profile.rejected:
            own = [one for one in profile.operations if one in self.creators]
            return self.creators[0] if rng.chance(FIRST_CREATOR_CHANCE) else rng.choice(own or self.creators)
        operations = [self._or_prerequisite(one, profile) for one in profile.operations]
        chances = [self._chance(one, profile) for one in operations]
        if max(chances) < HOPELESS:
            lasting = self._lasting() or operations
            another = weighted_choice(lasting, [one.weight * self._usefulness(one) for one in lasting], rng)
            profile.operations = [*profile.operations, another]
            operations.append(self._or_prerequisite(another, profile))
            chances.append(self._chance(operations[-1], profile))
        weights = [one.weight**0.5 * chance for one, chance in zip(operations, chances, strict=True)]
        return weighted_choice(operations, weights, rng)

    def learn(self, profile: Profile, operation: Operation, *, is_accepted: bool) -> None:
        if profile.may_be_missing and is_accepted and operation in self.creators:
            profile.accepted.clear()
        contexts = [(operation.name, other.name, other.name in profile.accepted) for other in self._changes]
        self._sent.update(contexts)
        if not is_accepted:
            profile.rejected[operation.name] += 1
            return
        self._accepted.update(contexts)
        profile.accepted.add(operation.name)
        profile.rejected.clear()
        profile.may_be_missing = operation.resets

    def _rate(self, operation: Operation, other: Operation, *, has_other: bool) -> float:
        """Estimate the share of accepted requests. An untried case counts as promising."""
        context = operation.name, other.name, has_other
        return (self._accepted[context] + 1) / (self._sent[context] + 1)

    def _usefulness(self, operation: Operation) -> float:
        """Every object begins with a creator, so the only one is worth choosing only if it can be repeated."""
        return self._rate(operation, operation, has_other=True) if [operation] == self.creators else 1

    def _chance(self, operation: Operation, profile: Profile) -> float:
        rate = min(self._rate(operation, other, has_other=other.name in profile.accepted) for other in self._changes)
        return max(ACCEPTANCE_MIN, rate / (1 + profile.rejected[operation.name]))

    def _or_prerequisite(self, operation: Operation, profile: Profile) -> Operation:
        """Return the operation, or the first of the changes that the object still needs for it."""
        if operation.name in profile.accepted:
            return operation
        lacking = [one for one in self._changes if one.name not in profile.accepted]
        while True:
            lacking = [one for one in lacking if one is not operation]
            needed = next((one for one in lacking if self._needs(operation, one)), None)
            if needed is None:
                return operation
            operation = needed

    def _needs(self, operation: Operation, other: Operation) -> bool:
        """Return whether it has always been rejected without the other change, which may help."""
        if other.name in operation.needs:
            return True
        without = operation.name, other.name, False
        if self._accepted[without] or self._sent[without] < REJECTIONS_MIN:
            return False
        if operation.needs or other.resets or other.expires:  # A declaration is better than a guess.
            return False
        return other in self.enabled and self._rate(operation, other, has_other=True) > HOPELESS
