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
from seatrial.harness.faults.rounds import Rounds
from seatrial.harness.faults.storm import Storm
from seatrial.harness.faults.targets import Target
from seatrial.harness.faults.triggers import Trigger

PURPOSE: Final = "minority"
SHARE: Final = 0.5  # of the episodes
WRITES: Final = 3
MID_ELECTION_CHANCE: Final = 0.6  # Terms, votes and logs disagree most during an election.
ELECTION_SYNCS: Final = (1, 2, 2, 3)  # A node syncs a term, then a vote, and then the first entry of the new leader.
STRANDED_WRITES: Final = (1, 4)
LEADER_CHANCE: Final = 0.6
TRANSFER_CHANCE: Final = 0.7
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
        elif _may_skip_the_heal(episode, setting) and not _ends_with_all_stopped(episode):
            ended.append(replace(episode, faults=[*episode.faults, *_ending(episode.faults, scope, stream)]))
        else:
            alone = _ending((), scope, stream)
            ended += [episode, Episode(name=PURPOSE, purpose=PURPOSE, faults=alone, load=Load.SERVED)]
    return ended


def _absences(scope: Scope) -> list[str]:
    """Return a requested crash, pause and cut. A silent peer is harder to detect than a dead one."""
    pauses = untargeted(scope.choices, lambda choice: choice.has(Trait.OUTAGE) and choice.has(Trait.FREEZES_PROCESS))
    return [*untargeted(scope.choices, is_crash)[:1], *pauses[:1], *untargeted(scope.choices, is_cut)[:1]]


def _may_skip_the_heal(episode: Episode, setting: Setting) -> bool:
    """Return whether any majority must be able to serve, in whatever state the episode leaves it.

    That holds for a leader with a durable log. A node that is new or has lost data may need the absent ones to
    recover, and so may a group that has shrunk its quorum or its set of replicas in sync.
    """
    kinds = [by_name(kind) for fault in episode.faults for kind in fault.kinds]
    if any({Trait.ERASES_DATA, Trait.CHANGES_MEMBERS}.intersection(kind.traits) for kind in kinds):
        return False
    return set(TOTAL_CRASHES) <= set(setting.survives_on_all_nodes) and not setting.is_leaderless


def _ends_with_all_stopped(episode: Episode) -> bool:
    """Only a running node can be chosen to stay away, so an ending could not begin during such an episode."""
    last_faults = [fault for fault in episode.faults if end_us([fault]) == end_us(episode.faults)]
    return any(is_crash(fault) and fault.target is Target.ALL for fault in last_faults)


def _ending(before: Sequence[PlannedFault], scope: Scope, rng: Rng) -> list[PlannedFault]:
    """Return the faults of an ending that follows these faults.

    The minority has a node that takes part in an election, the latest leader, or only followers. In the last case, the
    leader is often asked to hand over to one of them.
    """
    setting, kind = scope.setting, rng.choice(_absences(scope))
    absence = PlannedFault(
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
    if before and rng.chance(MID_ELECTION_CHANCE) and (faults := _during_an_election(absence, before[-1], scope, rng)):
        return faults
    if rng.chance(LEADER_CHANCE):
        return [absence]
    faults = [replace(absence, target=Target.FOLLOWER)]
    transfers = untargeted(scope.choices, lambda choice: choice.is_a(TransferLeadership))
    if transfers and rng.chance(TRANSFER_CHANCE):
        transfer = PlannedFault(at_us=absence.at_us + ARMED_US, duration_us=1, kind=transfers[0], target=Target.ALL)
        faults.append(replace(transfer, settings={"to_stopped": True}))
    return faults


def _during_an_election(absence: PlannedFault, last: PlannedFault, scope: Scope, rng: Rng) -> list[PlannedFault]:
    """Return faults in which the absence begins at a sync of an election, or [] if none can follow the `last` fault.

    A storm ends with the outage of a leader, and so may rounds. After any other fault, the leader is cut off first.
    """
    within_us = round(ELECTION * scope.setting.failover_us)
    when = Trigger(syscall="sync", nth=rng.choice(ELECTION_SYNCS), within_us=within_us, otherwise="inject")
    absence = replace(absence, target=Target.TRIGGER, when=when)
    fault, cuts = last.build(), untargeted(scope.choices, is_cut)
    if isinstance(fault, Rounds):
        return [absence] if fault.rounds[-1].cuts_off_leader else []
    if isinstance(fault, Storm):
        return [absence]
    if not (cuts and scope.setting.tells_leader):
        return []
    cut = PlannedFault(at_us=absence.at_us, duration_us=ARMED_US, kind=cuts[0], target=Target.LEADER)
    cut = without_delivery(replace(cut, flood=rng.integer(*STRANDED_WRITES)))
    return [cut, replace(absence, at_us=end_us([cut]) + ARMED_US)]
