"""Generates absences, in which one node misses a backlog of writes, stays away, and then has to catch up.

The backlog and the time away span orders of magnitude, so that they cross the limits for which a system has no option.
Independently, the other nodes may run an operation meanwhile, the clients may stay quiet after the return, and a second
fault may hit the recovery. No write follows that fault, because it could repair the damage.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace
from typing import Final

from seatrial.env import Rng
from seatrial.fault_traits import Trait
from seatrial.harness.faults.base import causes_io_errors, log_uniform
from seatrial.harness.faults.episodes import (
    ARMED_US,
    FAILOVERS,
    Episode,
    Scope,
    Setting,
    beyond_budget,
    end_us,
    is_crash,
    is_cut,
    untargeted,
    without_delivery,
)
from seatrial.harness.faults.operations import Maintenance
from seatrial.harness.faults.plan import SECOND_US, Choice, Load, PlannedFault
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.targets import Target
from seatrial.harness.faults.triggers import Trigger

NAME: Final = "absence"
BACKLOG_WRITES: Final = (8, 3000)
LARGE_WRITES: Final = (20, 200)
WRITES_PER_S_MIN: Final = 25  # A slower system ends the absence with a smaller backlog.
AWAY_US_MAX: Final = 300 * SECOND_US  # only in virtual time
AWAY_SKEW: Final = 4  # The cost of an absence grows with its length, so each order of magnitude is rarer than the last.
OPERATION_CHANCE: Final = 0.75
QUIET_CHANCE: Final = 0.5
RELAPSE_CHANCE: Final = 0.3
RELAPSE_OF_LEADER_CHANCE: Final = 0.2
BROADEST_CHANCE: Final = 0.5  # A recovery may make too few calls for a fault that waits for a later one.
# These times are in failover times.
DRAINED: Final = 0.2  # from the last write of the backlog until the requests in flight have ended
AWAY_MIN: Final = 0.4
RELAPSE_AFTER: Final = (0.002, 0.4)
RELAPSE_FOR: Final = (0.005, 0.5)
HINDRANCE_FOR: Final = (0.2, 1.0)


@dataclass(frozen=True, slots=True, kw_only=True)
class Extent:
    """The limits of an absence."""

    writes: tuple[int, int] = BACKLOG_WRITES
    away_us_max: int = AWAY_US_MAX
    operation_chance: float = OPERATION_CHANCE
    relapse_chance: float = RELAPSE_CHANCE


ANY_EXTENT: Final = Extent()
LAPSE: Final = Extent(writes=(8, 40), away_us_max=0, operation_chance=1, relapse_chance=0)
# This backlog exceeds the small limits that a search sets, so the node often needs a snapshot.
RELAPSE: Final = Extent(writes=(40, 160), away_us_max=0, relapse_chance=1)


def draw_lapse(scope: Scope, rng: Rng) -> Episode | None:
    """Return a brief absence during maintenance, which can compact even a small backlog, or None without any.

    It prefers a crash. A node that was cut off often returns with a higher term, and the election then repairs it.
    """
    if not scope.setting.maintenance:
        return None
    if untargeted(scope.choices, is_crash):
        scope = replace(scope, choices=[choice for choice in scope.choices if not is_cut(choice)])
    return draw_absence(scope, rng, LAPSE)


def draw_relapse(scope: Scope, rng: Rng) -> Episode | None:
    """Return a brief absence whose recovery always gets a second fault."""
    return draw_absence(scope, rng, RELAPSE)


def draw_absence(scope: Scope, rng: Rng, extent: Extent = ANY_EXTENT) -> Episode | None:
    """Return an absence, or None if the cluster has one node or no requested fault can keep a node away."""
    setting = scope.setting
    kinds = _outages(scope)
    if setting.nodes == 1 or not kinds:
        return None
    node = rng.integer(1, setting.nodes)
    limits = min(LARGE_WRITES, extent.writes, key=max) if setting.has_large_values else extent.writes
    writes = round(log_uniform(limits, rng))
    backlog_us_max = FAILOVERS * setting.failover_us + writes * SECOND_US // WRITES_PER_S_MIN
    until = Trigger(writes=writes, delay_us=_away_us(setting, extent, rng))
    absence = _outage(rng.choice(kinds), (node,), ARMED_US, backlog_us_max + until.delay_us, rng)
    faults = [replace(absence, until=until)]
    operations = untargeted(scope.choices, lambda choice: choice.is_a(Maintenance))
    if operations and rng.chance(extent.operation_chance):
        drained_us = round(DRAINED * setting.failover_us)
        when = Trigger(writes=writes, delay_us=drained_us, within_us=backlog_us_max, otherwise="inject")
        faults.insert(0, _operation(rng.choice(operations), node, when, setting, rng))
    if rng.chance(extent.relapse_chance):
        return Episode(name=NAME, faults=[*faults, _relapse(node, end_us(faults), scope, rng)], load=Load.RELAPSE)
    return Episode(name=NAME, faults=faults, load=Load.BACKLOG_THEN_QUIET if rng.chance(QUIET_CHANCE) else Load.BACKLOG)


def _relapse(node: int, back_us: int, scope: Scope, rng: Rng) -> PlannedFault:
    """Plan a brief fault of a node that has returned at `back_us`, or of the leader from which it catches up."""
    failover_us = scope.setting.failover_us
    hits_leader = scope.setting.tells_leader and rng.chance(RELAPSE_OF_LEADER_CHANCE)
    target = Target.LEADER if hits_leader else (node,)
    kind = rng.choice(rng.choice(_faults_of_one_node(scope)))
    fault = by_name(kind)
    if Trait.OUTAGE in fault.traits or Trait.STOPS_PROCESS in fault.traits:  # It interrupts the recovery at one point.
        at_us = back_us + 1 + round(failover_us * log_uniform(RELAPSE_AFTER, rng))
        duration_us = 1 + round(failover_us * log_uniform(RELAPSE_FOR, rng))
        return beyond_budget(_outage(kind, target, at_us, duration_us, rng))
    # Any other fault matters only while the node is at work, which may be over within moments.
    duration_us = round(failover_us * log_uniform(HINDRANCE_FOR, rng))
    settings = {**fault.draw(rng), **(fault.broadest if rng.chance(BROADEST_CHANCE) else {})}
    planned = PlannedFault(at_us=back_us + 1, duration_us=duration_us, kind=kind, target=target, settings=settings)
    return beyond_budget(planned)


def _faults_of_one_node(scope: Scope) -> list[list[str]]:
    """Return the requested faults that can hit one node, in equally likely groups: outages, I/O errors and the rest.

    The errors occur twice, because no other episode lets them meet a recovery.
    """

    def suits(choice: Choice) -> bool:
        fault = by_name(choice.kind)
        needs_clients = fault.needs in ("clients", "invalid-requests")  # They are idle.
        # A node that loses its data or its membership starts a new recovery, which other episodes test.
        is_lasting = choice.has(Trait.ERASES_DATA) or choice.has(Trait.CHANGES_MEMBERS)
        hits_one_node = choice.has(Trait.OUTAGE) or not {Target.ONE, Target.LEADER}.isdisjoint(fault.targets)
        return hits_one_node and not (needs_clients or is_lasting)

    kinds = untargeted(scope.choices, suits)
    outages = [kind for kind in kinds if Trait.OUTAGE in by_name(kind).traits]
    errors = [kind for kind in kinds if causes_io_errors(by_name(kind))]
    others = [kind for kind in kinds if kind not in (*outages, *errors)]
    return [group for group in (outages, errors, errors, others) if group]


def _outages(scope: Scope) -> list[str]:
    """Return the requested faults under which a node misses messages. A paused node would get them afterwards."""
    return untargeted(scope.choices, lambda choice: is_crash(choice) or is_cut(choice))


def _outage(kind: str, target: Target | tuple[int, ...], at_us: int, duration_us: int, rng: Rng) -> PlannedFault:
    settings = by_name(kind).draw(rng)
    fault = PlannedFault(at_us=at_us, duration_us=duration_us, kind=kind, target=target, settings=settings)
    return without_delivery(fault)


def _away_us(setting: Setting, extent: Extent, rng: Rng) -> int:
    """Return the time from the last write of the backlog to the node's return."""
    shortest_us = max(2 * ARMED_US, AWAY_MIN * setting.failover_us)
    longest_us = max(shortest_us, extent.away_us_max if setting.has_engine else FAILOVERS * setting.failover_us)
    return round(shortest_us * math.pow(longest_us / shortest_us, rng.random() ** AWAY_SKEW))


def _operation(kind: str, absent: int, when: Trigger, setting: Setting, rng: Rng) -> PlannedFault:
    """Plan one maintenance operation on all other nodes. Its trigger is armed just before the absence begins."""
    others = tuple(node for node in range(1, setting.nodes + 1) if node != absent)
    is_built_in = by_name(kind) is Maintenance and bool(setting.maintenance)
    settings = {"operation": rng.choice(setting.maintenance)} if is_built_in else by_name(kind).draw(rng)
    return PlannedFault(at_us=0, duration_us=2 * ARMED_US, kind=kind, target=others, settings=settings, when=when)
