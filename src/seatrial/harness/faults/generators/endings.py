"""Gives episodes an ending without a full heal: a minority stays away, and the other nodes must accept writes.

A cluster that always gets all its nodes back can hide that a majority alone is stuck, because the returning node
repairs it. `faults.ending` runs these endings.

Invariant: an ending has only the requested faults, and is drawn only if a majority is expected to serve.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from seatrial.env import Rng
from seatrial.fault_traits import Trait
from seatrial.harness.cluster.driver import TOTAL_CRASHES
from seatrial.harness.faults.episodes import (
    ARMED_US,
    Episode,
    Scope,
    Setting,
    end_us,
    is_crash,
    is_cut,
    untargeted,
    without_delivery,
)
from seatrial.harness.faults.generators.member_changes import growth_in
from seatrial.harness.faults.operations import TransferLeadership
from seatrial.harness.faults.plan import QUIET_LOADS, Load, PlannedFault
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.targets import Target
from seatrial.harness.faults.triggers import Trigger

PURPOSE: Final = "minority"
SHARE: Final = 0.5  # of the episodes
WRITES: Final = 3
MID_ELECTION_CHANCE: Final = 0.4  # Terms, votes and logs disagree most during an election.
ELECTION_SYNCS: Final = (1, 2, 2, 3)  # A node syncs a term, then a vote, and then the first entry of the new leader.
STRANDED_WRITES: Final = (1, 4)
LEADER_CHANCE: Final = 0.6
# These times are in failover times.
ELECTION: Final = 1.5
OVERLAPS: Final = (0.0, 1.0, 1.0)  # During an overlap, timers expire, and a leader without a majority steps down.


def with_endings(episodes: Sequence[Episode], scope: Scope, rng: Rng) -> list[Episode]:
    """Return the episodes, about half of them with an ending."""
    setting = scope.setting
    if setting.nodes < 3 or not _absences(scope) or not setting.majority_wait_us or setting.writes_need_all_nodes:
        return list(episodes)
    ended = []
    members = setting.nodes
    for number, episode in enumerate(episodes):
        members += growth_in(episode)
        stream = rng.child(f"ending {number}")
        if members < 3 or episode.load in QUIET_LOADS or not stream.chance(SHARE):
            ended.append(episode)
        elif stream.chance(MID_ELECTION_CHANCE) and (faults := _during_an_election(scope, stream)):
            ended += [episode, Episode(name=PURPOSE, purpose=PURPOSE, faults=faults)]
        elif _may_skip_the_heal(episode, setting):
            ended.append(replace(episode, faults=[*episode.faults, *_ending(episode.faults, scope, stream)]))
        else:
            alone = _ending((), scope, stream)
            ended += [episode, Episode(name=PURPOSE, purpose=PURPOSE, faults=alone, load=Load.SERVED)]
    return ended


def _absences(scope: Scope) -> list[str]:
    """Return a requested crash, pause and cut. A silent peer is harder to detect than a dead one."""
    pauses = untargeted(scope.choices, lambda choice: choice.has(Trait.OUTAGE) and choice.has(Trait.FREEZES_PROCESS))
    return [*untargeted(scope.choices, is_crash)[:1], *pauses[:1], *untargeted(scope.choices, is_cut)[:1]]


def _recovers_from_any_majority(setting: Setting) -> bool:
    """Return whether the system has a leader and a durable log.

    Any other may need the absent nodes to recover, such as a group that has shrunk its set of replicas in sync.
    """
    return set(TOTAL_CRASHES) <= set(setting.survives_on_all_nodes) and not setting.is_leaderless


def _may_skip_the_heal(episode: Episode, setting: Setting) -> bool:
    """Return whether any majority must be able to serve, in whatever state the episode leaves it.

    A node that is new or has lost data may need the absent ones to recover.
    """
    kinds = [by_name(kind) for fault in episode.faults for kind in fault.kinds]
    if any({Trait.ERASES_DATA, Trait.CHANGES_MEMBERS}.intersection(kind.traits) for kind in kinds):
        return False
    return _recovers_from_any_majority(setting) and not _ends_with_all_stopped(episode)


def _ends_with_all_stopped(episode: Episode) -> bool:
    """Only a running node can be chosen to stay away, so an ending could not begin during such an episode."""
    last_faults = [fault for fault in episode.faults if end_us([fault]) == end_us(episode.faults)]
    return any(is_crash(fault) and fault.target is Target.ALL for fault in last_faults)


def _absence(before: Sequence[PlannedFault], scope: Scope, rng: Rng) -> PlannedFault:
    """Return a fault that follows these, and keeps the latest leader's minority away until the others accept writes."""
    setting, kind = scope.setting, rng.choice(_absences(scope))
    return PlannedFault(
        at_us=end_us(before) + ARMED_US if before else 0,
        duration_us=setting.judged_outage_us,
        kind=kind,
        target=Target.LEADER,
        settings=by_name(kind).draw(rng),
        # Writes may succeed until the others have noticed the absence.
        until=Trigger(writes=WRITES, patient=True, elsewhere=True, after_us=setting.failover_us),
        ending=True,
        overlap_us=round(rng.choice(OVERLAPS) * setting.failover_us) if before else 0,
    )


def _ending(before: Sequence[PlannedFault], scope: Scope, rng: Rng) -> list[PlannedFault]:
    """Return the faults of an ending that follows these faults.

    The minority has the latest leader, or only followers. The leader is then asked to hand over to one of them.
    """
    absence = _absence(before, scope, rng)
    if rng.chance(LEADER_CHANCE):
        return [absence]
    faults = [replace(absence, target=Target.FOLLOWER)]
    if transfers := untargeted(scope.choices, lambda choice: choice.is_a(TransferLeadership)):
        transfer = PlannedFault(at_us=absence.at_us + ARMED_US, duration_us=1, kind=transfers[0], target=Target.ALL)
        faults.append(replace(transfer, settings={"to_stopped": True}))
    return faults


def _during_an_election(scope: Scope, rng: Rng) -> list[PlannedFault]:
    """Return faults that cut the leader off, and take a minority away at a sync of the next election, or []."""
    setting, cuts = scope.setting, untargeted(scope.choices, is_cut)
    if not (cuts and setting.tells_leader and _recovers_from_any_majority(setting)):
        return []
    cut = PlannedFault(at_us=0, duration_us=ARMED_US, kind=cuts[0], target=Target.LEADER)
    cut = without_delivery(replace(cut, flood=rng.integer(*STRANDED_WRITES)))
    within_us = round(ELECTION * setting.failover_us)
    when = Trigger(syscall="sync", nth=rng.choice(ELECTION_SYNCS), within_us=within_us, otherwise="inject")
    absence = _absence([cut], scope, rng)
    return [cut, replace(absence, target=Target.TRIGGER, when=when, overlap_us=setting.failover_us)]
