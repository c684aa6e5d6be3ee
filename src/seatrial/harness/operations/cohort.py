"""Decides which objects share a fault, and which changes each of them gets. `cohort_sender` sends those.

Each episode adds new objects, which live through a few episodes. Their changes are drawn, or come from a script.

A change that the healthy cluster leaves in doubt may take effect at any time. The cohort therefore adds a new object
that gets the other changes, and must survive the fault. No changes of an object that may expire overlap, because a twin
could not repeat their order.

A cohort waits for the nodes to recover and agree, and otherwise only at these moments:

- Before it reads a changed object, it waits for the read's `settles_within`, or 0.25 s. `queue_wait` has the wait after
  a change that was answered with 202.
- After a new difference, it waits for the age of the youngest object that has it, and at least 2 s. A twin must not
  show the same difference without a fault, as it would after an undeclared expiry.
- If an object has changed after a change that `expires`, it ends by waiting until a twin is 2 s older than that object.
  If no twin accepts the same changes, it tries twice more.
- A search's first cohort begins by waiting 1 s, because a fault could destroy data before any read has shown it. It
  ends by waiting 8 s if a field was always empty or 0, or if all objects gave the same answers, because that data may
  show even later. Both waits also apply to a cohort that the user runs, unless every read declares `settles_within`.
"""

from __future__ import annotations

import math
from collections import Counter, deque
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import chain
from typing import Final

from seatrial.checkers.answers.sequences import ChangeSequence, Step, Timing, Uses, moment_of, uses_of
from seatrial.env import Rng
from seatrial.harness.operations.change_choice import Profile
from seatrial.harness.operations.operation_requests import CHANGES_PER_KEY, OperationRequests, key_of
from seatrial.harness.operations.sources import Call
from seatrial.inputs.suggestions import unknown_name_message

FEW_OBJECTS: Final = 4  # for each episode of a trial that also has other load
FEW_OBJECTS_OPERATIONS: Final = 6
OPERATIONS_PER_OBJECT: Final = (1, 2, 3, 3, 4, 5, 7, 12)
LIFETIMES: Final = (1, 1, 2, 2, 3)  # in episodes
SHORT_LENGTHS: Final = (2, 3, 3, 4, 4, 5, 6, 7, 9, 12)
LATER_LENGTHS: Final = (0, 0, 1, 2, 3, 5)
LONG_OBJECTS: Final = 4  # in each episode
LONG_LENGTHS: Final = (24, 1100)  # Sequences that are twice as long are half as frequent.
OVERLAPPING_SHARE: Final = 0.15  # of the objects
OVERLAP_CHANCE: Final = 0.5
RACING_CHANCE: Final = 0.5  # for each episode
RACING_OBJECTS: Final = 6
MISSED_SHARE: Final = 0.7  # of the objects, which are changed while a node is away
EPISODES_WITH_SUBSET: Final = 2  # of the changes. A crash in one of the others then ends only the rest of the run.
DELAYED_OBJECTS: Final = 10  # that get one change each over slow links
FINAL_OBJECTS: Final = 8  # that are changed after the last fault
LATE_LENGTHS: Final = (1, 2, 3, 6)


@dataclass(slots=True, eq=False)
class Member:
    """One object of a cohort.

    Attributes:
        episodes: The number of episodes after which it retires, counted from the start of the run.
        script: Its remaining changes, unless they are drawn for a `profile`, or are the `calls` of a source.
        to_draw: The numbers of the changes that it still gets in this episode.
    """

    key: str
    rng: Rng
    episodes: float
    script: deque[Step] = field(default_factory=deque)
    profile: Profile | None = None
    to_draw: Counter[Timing] = field(default_factory=Counter)
    uses: Uses = field(default_factory=Counter)
    may_overlap: bool = False
    has_overlapped: bool = False
    was_changed: bool = False
    calls: Iterator[Call] | None = None

    @property
    def is_drawn(self) -> bool:
        return bool(self.profile or self.calls)

    def put_back(self, steps: Sequence[Step]) -> None:
        """Keep the changes of a source that were not sent, because its later ones build on them."""
        if self.calls:
            self.calls = chain([Call(step.operation, step.arguments) for step in steps], self.calls)
            self.to_draw[steps[0].timing] += len(steps)


class Cohort:
    """The objects of one run. `objects` and `sequences` are those of its trial.

    Without either, the cohort is small, and accompanies the load of an ordinary trial.
    The changes of a drawn object that may expire never overlap.
    """

    def __init__(
        self, requests: OperationRequests, rng: Rng, objects: int | None, sequences: Sequence[ChangeSequence]
    ) -> None:
        self.is_small = not (objects or sequences)
        self.episode = 0
        self.members = [self._scripted(key_of(number), one, rng) for number, one in enumerate(sequences)]
        self.size = len(self.members)  # It includes the retired objects, whose data the system may still hold.
        self._requests = requests
        self._changes = requests.changes_by_name
        self._avoided = [uses_of(sequence.changes) for sequence in requests.avoided]
        self._rng = rng
        self._objects = FEW_OBJECTS if self.is_small else objects or 0
        # The objects that may be replaced, with the episode at which each retires. The calibration's come first.
        self._replaceable = dict.fromkeys(requests.keys[len(sequences) :] if objects else (), math.inf)

    @staticmethod
    def _scripted(key: str, sequence: ChangeSequence, rng: Rng) -> Member:
        episodes = math.inf if sequence.episodes is None else sequence.episodes
        return Member(key, rng.child("script"), episodes, deque(sequence.changes))

    @property
    def keys(self) -> list[str]:
        """The keys of the living objects."""
        return [member.key for member in self.members if member.was_changed]

    def grow(self, *, slows_links: bool = False) -> None:
        """Add the objects of an episode, and decide how many changes each object gets before its fault."""
        for member in self._drawn():
            unsent = member.to_draw[Timing.BEFORE] if member.calls else 0
            member.to_draw = Counter({Timing.BEFORE: unsent or member.rng.choice(LATER_LENGTHS)})
        if not self.is_small and self.episode == EPISODES_WITH_SUBSET:
            self._requests.enable(self._requests.changes)
        objects = DELAYED_OBJECTS if slows_links and self.is_small else self._objects
        long_objects = min(LONG_OBJECTS, objects // LONG_OBJECTS)
        if self._requests.choice.enabled or self._requests.source:
            self.size += objects
            new = [self._new_member(is_long=number >= objects - long_objects) for number in range(objects)]
            self.members += new
            self._replaceable |= {member.key: member.episodes for member in new}

    def _new_member(self, *, is_long: bool) -> Member:
        key = self._requests.new_key()
        rng, choice = self._rng.child(key), self._requests.choice
        if supply := self._requests.supply(rng):
            member = Member(
                key, rng, self.episode + (1 if self.is_small else rng.choice(LIFETIMES)), calls=supply.calls
            )
            member.to_draw[Timing.BEFORE] = supply.length
            return member
        if self.is_small:
            member = Member(key, rng, self.episode + 1, profile=choice.new_profile(rng, size=FEW_OBJECTS_OPERATIONS))
            member.to_draw[Timing.BEFORE] = rng.integer(*CHANGES_PER_KEY)
            return member
        profile = (
            choice.long_profile(rng) if is_long else choice.new_profile(rng, size=rng.choice(OPERATIONS_PER_OBJECT))
        )
        member = Member(key, rng, self.episode + rng.choice(LIFETIMES), profile=profile)
        shortest, longest = LONG_LENGTHS
        long_length = round(shortest / rng.uniform(shortest / longest, 1))
        member.to_draw[Timing.BEFORE] = long_length if is_long else rng.choice(SHORT_LENGTHS)
        member.may_overlap = rng.chance(OVERLAPPING_SHARE)
        return member

    def _drawn(self) -> list[Member]:
        return [member for member in self.members if member.is_drawn]

    def add_stand_ins(self, changes_of: Callable[[str], Sequence[Step]]) -> list[Member]:
        """Add a new object in place of each unscripted one that has such changes, and return them.

        A change with an unknown outcome may take effect at any time, so its object need not survive a fault unchanged.
        """
        stand_ins = []
        for original, episodes in list(self._replaceable.items()):
            if episodes > self.episode and (steps := changes_of(original)[: LONG_LENGTHS[0]]):
                key = self._requests.new_key()
                self._replaceable[key] = self._replaceable.pop(original)
                script = deque(Step(step.operation, step.arguments, self.episode) for step in steps)
                stand_ins.append(Member(key, self._rng.child(key), episodes, script))
        self.members += stand_ins
        self.size += len(stand_ins)
        return stand_ins

    def plan_late_changes(self, *, spares_nodes: bool) -> None:
        """Choose the objects whose changes race with the fault, and those whose changes its target misses."""
        rng, members = self._rng, self._drawn()
        racing = rng.sample(members, min(len(members) // 4, RACING_OBJECTS)) if rng.chance(RACING_CHANCE) else []
        for member in members:
            if member in racing:
                member.to_draw[Timing.RACING] = rng.choice(LATE_LENGTHS)
            elif spares_nodes and rng.chance(MISSED_SHARE):
                member.to_draw[Timing.DURING] = rng.choice(LATE_LENGTHS)

    def plan_delayed_changes(self) -> None:
        """Choose the objects that are changed over slow links. A second change could overtake the first."""
        members = self._drawn()
        for member in self._rng.sample(members, min(len(members), DELAYED_OBJECTS)):
            member.to_draw[Timing.DURING] = 1

    def keyless_changes(self) -> list[Member]:
        """Return a member without an object, which sends one change without a key in every other episode."""
        if not (self._objects and self._requests.keyless) or self.episode % 2 == 0:
            return []
        change = self._rng.choice(self._requests.keyless)
        step = Step(change.name, change.draw(self._rng), self.episode)
        return [Member(self._requests.new_key(), self._rng, self.episode, deque([step]))]

    def due(self, timing: Timing) -> list[Member]:
        return [member for member in self.members if member.to_draw[timing] or self._has_step_due(member, timing)]

    def _has_step_due(self, member: Member, timing: Timing) -> bool:
        return bool(member.script) and member.script[0].moment <= moment_of(self.episode, timing)

    def batches(self, member: Member, timing: Timing) -> Iterator[list[Step]]:
        """Yield the changes that are due, alone or in pairs that overlap. Each is drawn after the previous response."""
        while self._has_step_due(member, timing):
            batch = [member.script.popleft()]
            if self._has_step_due(member, timing) and member.script[0].overlaps:
                batch.append(member.script.popleft())
            yield batch
        while member.to_draw[timing]:
            member.to_draw[timing] -= 1
            batch = [self._draw(member, timing)]
            if member.may_overlap and member.was_changed and member.rng.chance(OVERLAP_CHANCE):
                batch.append(self._draw(member, timing, overlaps=True))
            if self._stays_imitable(member, batch) and self._admit(member, batch):
                yield batch

    def _stays_imitable(self, member: Member, batch: Sequence[Step]) -> bool:
        """Return false if the object would need a twin for its expiry, but have changes in an unknown order."""
        overlaps = member.has_overlapped or len(batch) > 1
        if any(self._changes[step.operation].expires for step in batch):
            member.may_overlap = member.has_overlapped
            return not overlaps
        member.has_overlapped = overlaps
        return True

    def _admit(self, member: Member, batch: Sequence[Step]) -> bool:
        """Count these changes as the object's, unless they would complete an avoided sequence."""
        if not self._avoided:
            return True
        uses = uses_of(batch, member.uses)
        if any(uses >= avoided for avoided in self._avoided):
            return False
        member.uses = uses
        return True

    def _draw(self, member: Member, timing: Timing, *, overlaps: bool = False) -> Step:
        if member.calls:
            return Step(*next(member.calls), self.episode, timing, overlaps)
        assert member.profile is not None
        operation = self._requests.choice.next(member.profile, member.rng)
        return Step(operation.name, operation.draw(member.rng), self.episode, timing, overlaps)

    def end(self) -> None:
        """Make all remaining changes of the scripts due, because no episode follows. Change a few drawn objects too."""
        recovered = [member for member in self._drawn() if member.was_changed]
        for member in self._rng.sample(recovered, min(len(recovered), FINAL_OBJECTS)):
            member.to_draw[Timing.BEFORE] = member.rng.choice(LATE_LENGTHS)
        self._objects = 0
        last = (member.script[-1].episode + 1 for member in self.members if member.script)
        self.episode = max([self.episode, *last])

    def retire(self, failed: Collection[str]) -> None:
        """Drop the objects that have failed, and those that have had all of their episodes."""
        self._replaceable = {key: episodes for key, episodes in self._replaceable.items() if key not in failed}
        sound = (member for member in self.members if member.key not in failed)
        self.members = [member for member in sound if member.script or member.episodes > self.episode]


def check_sequences(sequences: Iterable[ChangeSequence], requests: OperationRequests) -> None:
    """Raise ValueError unless a system with these operations can be sent the sequences."""
    changes = {one.name: one for one in requests.operations.values() if not one.reads}
    for sequence in sequences:
        moments = [step.moment for step in sequence.changes]
        if moments != sorted(moments):
            raise ValueError("sequences: list the changes in the order of their `episode` and `timing`")
        for step in sequence.changes:
            if step.operation not in changes:
                raise ValueError(f"sequences: {unknown_name_message('change', step.operation, changes)}")
            try:
                changes[step.operation].check(step.arguments)
            except ValueError as error:
                raise ValueError(f"sequences: {step.operation}: {error}") from None
