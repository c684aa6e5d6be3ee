"""Draws the lasting changes of a trial's members, and the trial's episodes for the members of their time.

Invariants:
- A change outlasts the other faults of its episode, so none of them is blocked by a change that waits for its node.
- An episode names only nodes that are members.
- A node is added only if it is the last one missing, so that a command which lists all nodes is right for it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

import msgspec

from seatrial.env import Rng
from seatrial.fault_traits import Trait
from seatrial.harness.cluster.cues import CueKind
from seatrial.harness.faults.base import Fault
from seatrial.harness.faults.episodes import ARMED_US, Episode, Scope, end_us, untargeted
from seatrial.harness.faults.generators.members import OUTAGE_CHANCE, outage_at_write
from seatrial.harness.faults.generators.storms import with_reaction_to
from seatrial.harness.faults.membership import AddMember, RemoveMember
from seatrial.harness.faults.plan import Choice, Load, PlannedFault
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.rounds import Rounds
from seatrial.harness.faults.triggers import Trigger

PURPOSE: Final = "members"
# The shares of the trials with changes. After a removal from three members, every further outage stops the cluster.
SHARE: Final = 0.6
SHARE_OF_SMALL: Final = 0.2
MOST_REMOVALS_CHANCE: Final = 0.7
ADDITION_CHANCE: Final = 0.7
BEFORE_FAULTS_CHANCE: Final = 0.6  # Otherwise the changes begin among the faults of their episode.
# These times are in failover times.
GAP: Final = 0.1  # between two changes
ALONE: Final = 2.0  # the duration of changes that have an episode of their own


def requested_change(choices: Sequence[Choice], fault: type[RemoveMember | AddMember]) -> str | None:
    """Return the kind under which this change was requested without a target, or None."""
    return next((choice.kind for choice in choices if choice.target is None and choice.is_a(fault)), None)


def count_of_removals(scope: Scope, rng: Rng, *, is_required: bool = False) -> int:
    """Return how many nodes a trial removes. It is 0 for a trial without changes."""
    most = scope.setting.nodes - scope.setting.members_min
    if most < 1 or not requested_change(scope.choices, RemoveMember):
        return 0
    if not (is_required or rng.chance(SHARE if most > 1 else SHARE_OF_SMALL)):
        return 0
    return most if rng.chance(MOST_REMOVALS_CHANCE) else 1


class MemberChanges:
    """The members of one trial while its episodes are drawn.

    The removals meet the first episode, and an addition meets the second or follows the last. `required` has the
    faults that the trial must have.
    """

    def __init__(self, scope: Scope, rng: Rng, required: Sequence[Choice] = ()) -> None:
        self._scope = scope
        self._rng = rng
        self._members = list(range(1, scope.setting.nodes + 1))
        self._removal = requested_change(scope.choices, RemoveMember) or ""
        self._addition = requested_change(scope.choices, AddMember) or ""
        must_add = bool(requested_change(required, AddMember))
        count = count_of_removals(scope, rng, is_required=must_add or bool(requested_change(required, RemoveMember)))
        self._leaving = rng.sample(self._members, min(count, 1) if must_add else count)
        returns = len(self._leaving) == 1 and self._addition and (must_add or rng.chance(ADDITION_CHANCE))
        self._returning = self._leaving if returns else []

    def next_episodes(self, draw: Callable[[Scope], Episode | None], scope: Scope) -> list[Episode]:
        """Return the episode that `draw` gives for the members, with the changes that are due."""
        leaving, self._leaving = self._leaving, []
        returning = [] if leaving else self._returning
        self._members = [node for node in self._members if node not in leaving]
        episode = draw(self._narrowed(scope))
        if episode and len(self._members) < scope.setting.nodes:
            episode = replace(episode, faults=[_renumbered(fault, self._members) for fault in episode.faults])
        changes = [self._change(self._removal, node) for node in leaving]
        changes += [self._change(self._addition, node) for node in returning]
        episodes = self._combined(changes, episode)
        if returning:
            self._members, self._returning = sorted([*self._members, *returning]), []
        return episodes

    def last_episodes(self) -> list[Episode]:
        """Return the changes that no episode has met."""
        episodes = []
        while self._leaving or self._returning:
            episodes += self.next_episodes(lambda _: None, self._scope)
        return episodes

    def can_get(self, choice: Choice) -> bool:
        """Return whether the current members can get a fault. An emptied node would expect to find all nodes."""
        if len(self._members) == self._scope.setting.nodes:
            return True
        return by_name(choice.kind).nodes_min <= len(self._members) and not choice.has(Trait.ERASES_DATA)

    def _narrowed(self, scope: Scope) -> Scope:
        """Return the scope of a cluster that has only the current members."""
        choices = [choice for choice in without_changes(scope.choices) if self.can_get(choice)]
        return replace(scope, choices=choices, setting=replace(scope.setting, nodes=len(self._members)))

    def _change(self, kind: str, node: int) -> PlannedFault:
        return PlannedFault(at_us=0, duration_us=0, kind=kind, target=(node,), settings=by_name(kind).draw(self._rng))

    def _combined(self, changes: Sequence[PlannedFault], episode: Episode | None) -> list[Episode]:
        if not changes:
            return [episode] if episode else []
        if episode and _may_overlap(episode):
            return [self._during(episode, changes)]
        return [self._alone(changes), *filter(None, [episode])]

    def _during(self, episode: Episode, changes: Sequence[PlannedFault]) -> Episode:
        """Let the changes begin just before the episode's faults, or in the first half of them."""
        rng, gap_us = self._rng, self._failovers(GAP)
        if rng.chance(BEFORE_FAULTS_CHANCE):
            first_us = 0
            faults = [replace(fault, at_us=fault.at_us + len(changes) * gap_us) for fault in episode.faults]
        else:
            first_us = min(fault.at_us for fault in episode.faults) + rng.integer(1, 1 + end_us(episode.faults) // 2)
            faults = [with_reaction_to(CueKind.OPERATION, fault, self._scope, rng) for fault in episode.faults]
        until_us = max(end_us(faults), first_us + len(changes) * gap_us) + ARMED_US
        faults += _in_turn(changes, first_us, gap_us, until_us)
        return replace(episode, faults=sorted(faults, key=lambda fault: fault.at_us))

    def _alone(self, changes: Sequence[PlannedFault]) -> Episode:
        """Return an episode of the changes, in which a member may fail just as it stores the first."""
        rng, failover_us = self._rng, self._scope.setting.failover_us
        faults = _in_turn(changes, ARMED_US, self._failovers(GAP), self._failovers(ALONE))
        outages = untargeted(self._scope.choices, lambda choice: choice.has(Trait.OUTAGE))
        if outages and rng.chance(OUTAGE_CHANCE):
            faults.insert(0, outage_at_write(rng.choice(outages), rng.choice(self._members), failover_us, rng))
        return Episode(name="change of members", purpose=PURPOSE, faults=faults, load=Load.STEADY)

    def _failovers(self, count: float) -> int:
        return round(count * self._scope.setting.failover_us)


def without_changes(choices: Sequence[Choice]) -> list[Choice]:
    """Return the choices for ordinary episodes. A change that the user has given a target is an ordinary fault."""
    return [choice for choice in choices if choice.target or not choice.has(Trait.CHANGES_MEMBERS)]


def growth_in(episode: Episode) -> int:
    """Return by how many members the cluster grows in an episode. The number is negative if it shrinks."""
    faults: list[Fault | None] = []
    for fault in (planned.build() for planned in episode.faults):
        faults += [one.changing_fault for one in fault.rounds] if isinstance(fault, Rounds) else [fault]
    return sum(isinstance(fault, AddMember) - isinstance(fault, RemoveMember) for fault in faults)


def _may_overlap(episode: Episode) -> bool:
    """Other loads have their own checks, which a change would disturb."""
    return episode.load in (Load.ANY, Load.STEADY)


def _in_turn(changes: Sequence[PlannedFault], first_us: int, gap_us: int, until_us: int) -> list[PlannedFault]:
    starts_us = [first_us + place * gap_us for place in range(len(changes))]
    return [
        replace(change, at_us=at_us, duration_us=max(until_us - at_us, ARMED_US))
        for change, at_us in zip(changes, starts_us, strict=True)
    ]


def _renumbered(fault: PlannedFault, members: Sequence[int]) -> PlannedFault:
    """Return a fault that was drawn for the nodes 1, 2 and so on, with the members in their places."""

    def placed(nodes: Sequence[int]) -> tuple[int, ...]:
        return tuple(members[node - 1] for node in nodes)

    def watching(trigger: Trigger | None) -> Trigger | None:
        if trigger is None or not isinstance(trigger.on, tuple):
            return trigger
        return msgspec.structs.replace(trigger, on=placed(trigger.on))

    peers = {"peers": list(placed(fault.settings["peers"]))} if "peers" in fault.settings else {}
    return replace(
        fault,
        target=placed(fault.target) if isinstance(fault.target, tuple) else fault.target,
        settings={**fault.settings, **peers},
        when=watching(fault.when),
        until=watching(fault.until),
    )
