"""Generates the episodes of a cohort. Each is one way in which nodes rebuild their state."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from seatrial.env import Rng
from seatrial.fault_traits import Trait
from seatrial.harness.faults.episodes import (
    Episode,
    Scope,
    beyond_budget,
    is_crash,
    is_cut,
    untargeted,
    without_delivery,
)
from seatrial.harness.faults.operations import Maintenance
from seatrial.harness.faults.plan import SECOND_US, Choice, Load, PlannedFault
from seatrial.harness.faults.process import KillAll, Restart
from seatrial.harness.faults.targets import Target

PURPOSE: Final = "rebuild"
DOWN_US: Final = 5000
CHANGES_US: Final = SECOND_US  # An absence lasts this much longer than two failovers. Its second half has changes.
ABSENCE_US_MAX: Final = 12 * SECOND_US


def restarts(scope: Scope) -> Iterator[Episode]:
    """Yield a restart of all nodes for each requested kind of stop that the system claims to survive."""
    for kind in _total_stops(scope):
        yield _episode(f"{kind} of all nodes", beyond_budget(_fault(kind, Target.ALL)))


def restarts_after_maintenance(scope: Scope, rng: Rng) -> Iterator[Episode]:
    """Yield restarts that follow a maintenance operation, so that the nodes load a snapshot or a compacted log."""
    for kind in _total_stops(scope):
        for maintenance in _maintenance(scope, tuple(range(1, scope.setting.nodes + 1)), 0, rng):
            stop = beyond_budget(_fault(kind, Target.ALL, at_us=2 * DOWN_US))
            yield _episode(f"{kind} of all nodes after maintenance", maintenance, stop)


def catch_ups(scope: Scope, rng: Rng) -> Iterator[Episode]:
    """Yield the episodes in which one node misses changes, and then gets them from a log or a snapshot."""
    setting = scope.setting
    if setting.nodes < 3:
        return
    node, *others = rng.sample(range(1, setting.nodes + 1), setting.nodes)
    away_us = min(2 * setting.failover_us + CHANGES_US, ABSENCE_US_MAX)
    for kind in untargeted(scope.choices, lambda choice: choice.has(Trait.ERASES_DATA)):
        yield _episode("new member", _fault(kind, (node,), duration_us=away_us))
    outages = untargeted(scope.choices, is_crash) or untargeted(scope.choices, is_cut)
    if not outages:
        return
    absence = _fault(rng.choice(outages), (node,), duration_us=away_us)
    yield _episode("catch-up", absence)
    if setting.tells_leader:
        yield _episode("new leader", _fault(rng.choice(outages), Target.LEADER, duration_us=away_us))
    near_end_us = away_us - 2 * DOWN_US
    for maintenance in _maintenance(scope, tuple(others), near_end_us, rng):
        yield _episode("catch-up after maintenance", absence, maintenance)
    for kind in _total_stops(scope):
        if Choice(kind).has(Trait.GRACEFUL):  # Many systems take a snapshot when they stop.
            stop = beyond_budget(_fault(kind, tuple(others), at_us=near_end_us))
            yield _episode("catch-up after a restart of the others", absence, stop)


def _total_stops(scope: Scope) -> list[str]:
    """Return the requested kinds that may stop all nodes. `kill-all` and `restart` only stand in for the usual ones."""
    choices = [Choice(choice.kind) for choice in scope.choices if choice.target in (None, Target.ALL)]
    kinds = untargeted(choices, is_crash) or untargeted(choices, lambda one: one.is_a(KillAll) or one.is_a(Restart))
    return [kind for kind in kinds if scope.setting.may_crash_all(kind)]


def _maintenance(scope: Scope, nodes: tuple[int, ...], at_us: int, rng: Rng) -> Iterator[PlannedFault]:
    if scope.setting.maintenance and Choice(Maintenance.name) in scope.choices:
        settings = {"operation": rng.choice(scope.setting.maintenance)}
        yield PlannedFault(at_us=at_us, duration_us=DOWN_US, kind=Maintenance.name, target=nodes, settings=settings)


def _fault(kind: str, target: Target | tuple[int, ...], *, at_us: int = 0, duration_us: int = DOWN_US) -> PlannedFault:
    return without_delivery(PlannedFault(at_us=at_us, duration_us=duration_us, kind=kind, target=target))


def _episode(name: str, *faults: PlannedFault) -> Episode:
    return Episode(name=name, purpose=PURPOSE, faults=faults, load=Load.COHORT)
