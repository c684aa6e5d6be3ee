"""The basic tests that every generated plan makes, as far as the requested faults and targets allow.

Each kind of fault hits the leader and a follower, and each kind of crash also hits all nodes at once. If the system
does not report its leader, outages hit every node in turn.

Invariant: a fault that was requested with a target always has that target.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import IntEnum
from typing import Final

from seatrial.env import Rng
from seatrial.fault_traits import Trait
from seatrial.harness.cluster.machine_faults import WRITTEN_BACK_S
from seatrial.harness.faults.episodes import Composer, Episode, Scope, Setting, is_crash, is_cut, untargeted
from seatrial.harness.faults.machine import DiskError, DiskFull, PowerFailure
from seatrial.harness.faults.network import Latency
from seatrial.harness.faults.plan import SECOND_US, Choice, Load, PlannedFault, require_support
from seatrial.harness.faults.process import Kill
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.service_groups import alone, moved, suits_services
from seatrial.harness.faults.targets import Target

PURPOSE: Final = "obligation"
OTHERS_DRAWN: Final = 5  # A random obligation is chosen among those of the crashes and of this many other faults.
SPECIAL_CHANCE: Final = 2 / 3
NODES_IN_TURN_MAX: Final = 5
IDLE_S: Final = 2.0  # the pause of the load `Load.IDLE`


class Rank(IntEnum):
    """The order in which obligations get a place in a short run."""

    FIRST = 0  # The strongest test of a requested fault. It is planned even if the run is too short.
    FAILOVER = 1  # The leader crashes, is replaced, and rejoins.
    CLOSING = 2  # The plan's last outage. Its node misses some writes, and recovers while the clients are quiet.
    OTHER = 3


@dataclass(frozen=True, slots=True)
class Obligation:
    """One basic test, such as "kill of the leader", and its place in a short run."""

    rank: Rank
    episode: Episode


def obligations_of(choices: Sequence[Choice], setting: Setting, seed: int) -> list[Obligation]:
    """Return the obligations, the strongest first. Raises ValueError if the cluster does not support a fault."""
    nodes = setting.nodes + sum(map(len, setting.service_groups))
    require_support(choices, nodes, setting.tells_leader or setting.can_probe_leader)
    closing = _closing_choice(choices)
    ranked: list[tuple[Rank, int, Obligation]] = []
    for number, choice in enumerate(dict.fromkeys(choices)):
        rng = Rng(seed).child(f"obligations/{number}")
        composer = Composer(choices, setting, rng)
        tests = list(_tests_of(choice, setting, composer, rng))
        for place, (name, faults) in enumerate(tests):
            rank = _rank(place, faults[0], closes=choice == closing and place == len(tests) - 1)
            ranked.append((rank, place, _obligation(name, rank, faults, composer)))
        if _crashes_all(choice, setting):
            name = f"{by_name(choice.kind).name} of all nodes at rest"
            crash = composer.crash_of_all(choice.kind)
            ranked.append((Rank.OTHER, len(tests), _obligation(name, Rank.OTHER, [crash], composer, Load.AT_REST)))
            if choice.is_a(PowerFailure):
                ranked.append((Rank.OTHER, len(tests) + 1, _idle_power_failure(choice.kind, composer)))
    for group in setting.service_groups:
        ranked += [(one.rank, place, one) for place, one in _of_services(group, choices, setting, seed)]
    singles = [obligation for _, _, obligation in sorted(ranked, key=lambda entry: entry[:2])]
    return [*singles, *_combinations(choices, setting, seed)]


def draw_obligation(scope: Scope, rng: Rng) -> Episode | None:
    """Return a random obligation, usually one that no other episode resembles. A search meets all over its trials."""
    others = [choice for choice in scope.choices if not is_abrupt_crash(choice)]
    choices = [*filter(is_abrupt_crash, scope.choices), *rng.sample(others, min(len(others), OTHERS_DRAWN))]
    episodes = [one.episode for one in obligations_of(choices, scope.setting, rng.integer(0, 1 << 32))]
    special = [one for one in episodes if one.load is not Load.STEADY or one.faults[0].target is Target.ALL]
    candidates = special if special and rng.chance(SPECIAL_CHANCE) else episodes
    return replace(rng.choice(candidates), required=False) if candidates else None


def _closing_choice(choices: Sequence[Choice]) -> Choice | None:
    """Choose the fault for the plan's last outage, which tests that a node catches up while the clients are quiet.

    A pause is the last resort. A paused node still receives its messages afterwards, so it need not catch up.
    """
    kinds = untargeted(choices, lambda choice: choice.has(Trait.OUTAGE) and choice.has(Trait.WORKS_WHEN_IDLE))
    outages = [Choice(kind) for kind in kinds]
    for outage in outages:
        if not outage.has(Trait.FREEZES_PROCESS):
            return outage
    return outages[0] if outages else None


def _idle_power_failure(kind: str, composer: Composer) -> Obligation:
    crash = replace(composer.crash_of_all(kind), settings={"written_back_s": IDLE_S + WRITTEN_BACK_S})
    obligation = _obligation(f"{by_name(kind).name} of all idle nodes", Rank.OTHER, [crash], composer, Load.IDLE)
    cost_us = obligation.episode.cost_us + round(2 * IDLE_S * SECOND_US)  # A burst precedes the pause.
    return replace(obligation, episode=replace(obligation.episode, cost_us=cost_us))


def _combinations(choices: Sequence[Choice], setting: Setting, seed: int) -> Iterator[Obligation]:
    """Yield the required episodes that combine several faults, such as a crash during a disk error."""

    def preferred(is_wanted: Callable[[Choice], bool]) -> str | None:
        """Return the preferred kind among the requested faults that satisfy `is_wanted`, if there is any."""
        return next(iter(untargeted(choices, is_wanted)), None)

    crash = preferred(is_abrupt_crash)
    kill = preferred(lambda choice: choice.is_a(Kill))
    disk_full = preferred(lambda choice: choice.is_a(DiskFull))
    disk_error = preferred(lambda choice: choice.is_a(DiskError))
    cut = preferred(is_cut)
    latency = preferred(lambda choice: choice.is_a(Latency))

    composer = Composer(choices, setting, Rng(seed).child("obligations/combinations"))
    for disk_fault in (disk_full, disk_error):
        if crash and disk_fault:
            name = f"{by_name(crash).name} during {by_name(disk_fault).name}"
            yield _obligation(name, Rank.OTHER, composer.crash_during(disk_fault, crash), composer)
    if setting.nodes < 3:  # The remaining episodes need a cluster that can continue without one node.
        return
    outage = cut or kill
    # This episode may briefly leave no majority, so the system must survive a crash of all nodes.
    if outage and setting.tells_leader and setting.may_crash_all(Kill.name):
        faults = composer.failover_with_stale_follower(outage)
        yield _obligation("failover with a stale follower", Rank.OTHER, faults, composer)
    if cut and latency:
        name = f"{by_name(cut).name} under {by_name(latency).name}"
        yield _obligation(name, Rank.OTHER, composer.cuts_of_slow_links(cut, latency), composer, Load.SINGLE_WRITES)


def _obligation(
    name: str, rank: Rank, faults: Sequence[PlannedFault], composer: Composer, load: Load = Load.STEADY
) -> Obligation:
    """Return an obligation whose episode consists of these faults, and runs under this load."""
    episode = with_power_cuts(composer.episode(faults, name))
    return Obligation(rank, replace(episode, purpose=PURPOSE, load=load, required=True))


def _of_services(
    group: Mapping[int, str], choices: Sequence[Choice], setting: Setting, seed: int
) -> Iterator[tuple[int, Obligation]]:
    """Yield the obligations of a further group of services, each with its place among those of its kind."""
    nodes = list(group)
    setting = alone(setting, nodes)
    choices = list(filter(suits_services, dict.fromkeys(choices)))
    rng = Rng(seed).child(f"services/{nodes[0]}")
    composer = Composer(choices, setting, rng)
    for number, choice in enumerate(choices):
        for place, (_, faults) in enumerate(_tests_of(choice, setting, composer, rng)):
            episode = moved(with_power_cuts(composer.episode(faults)), nodes, rng)
            targets = [group[int(node)] for node in episode.faults[0].target]
            name = f"{by_name(choice.kind).name} of {'+'.join(targets)}"
            episode = replace(episode, name=name, purpose=PURPOSE, load=Load.STEADY, required=True)
            yield place, Obligation(Rank.OTHER if number or place else Rank.FIRST, episode)


def with_power_cuts(episode: Episode) -> Episode:
    """Add the time for which each power failure first tracks its targets' writes to the episode's cost."""
    cuts = len({fault.at_us for fault in episode.faults if by_name(fault.kind).needs == PowerFailure.needs})
    return replace(episode, cost_us=episode.cost_us + round(cuts * WRITTEN_BACK_S * SECOND_US))


def is_abrupt_crash(choice: Choice) -> bool:
    """Return whether the fault ends processes without warning, and the plan may choose its targets."""
    fault = by_name(choice.kind)
    is_free = choice.target is None and not fault.over_budget  # An over-budget fault must hit a majority.
    return is_free and fault.kills_only and choice.has(Trait.STOPS_PROCESS)


def _crashes_all(choice: Choice, setting: Setting) -> bool:
    if not is_abrupt_crash(choice):
        return False
    return setting.nodes == 1 or setting.may_crash_all(choice.kind)


def _rank(place: int, fault: PlannedFault, *, closes: bool) -> Rank:
    if place == 0:
        return Rank.FIRST
    if closes:
        return Rank.CLOSING
    return Rank.FAILOVER if fault.target is Target.LEADER else Rank.OTHER


def _tests_of(
    choice: Choice, setting: Setting, composer: Composer, rng: Rng
) -> Iterator[tuple[str, Sequence[PlannedFault]]]:
    """Yield the name and the faults of each basic test of one requested fault, the strongest first."""
    kind = choice.kind
    name = by_name(kind).name

    def aimed_at(target: Target) -> Sequence[PlannedFault]:
        if choice.has(Trait.OUTAGE):
            return [composer.outage(kind, target)]
        return composer.first_episode(Choice(kind, target)).faults

    if choice.target is not None:
        yield f"{name}:{choice.target}", composer.first_episode(choice).faults
        return
    crashes_all = _crashes_all(choice, setting)
    if crashes_all:
        yield f"{name} of all nodes", [composer.crash_of_all(kind)]
    can_aim = setting.nodes > 1 and Target.LEADER in by_name(kind).targets
    if can_aim and setting.tells_leader:
        yield f"{name} of the leader", aimed_at(Target.LEADER)
        if is_crash(choice) and not setting.may_crash_all(kind):
            yield f"{name} of each node", Composer([choice], setting, rng).sweep()
        yield f"{name} of a follower", aimed_at(Target.FOLLOWER)
    elif can_aim and choice.has(Trait.OUTAGE):
        for node in rng.sample(range(1, setting.nodes + 1), min(setting.nodes, NODES_IN_TURN_MAX)):
            yield f"{name} of node {node}", [composer.outage(kind, (node,))]
    elif not crashes_all:
        yield name, composer.first_episode(choice).faults
