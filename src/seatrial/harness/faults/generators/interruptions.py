"""Generates series of brief crashes in the middle of the system's declared or maintenance operations.

Such operations create, rename and delete files in several steps. Under the engine, each crash waits for a rarely
reached call, so a series tries many different steps. A system with maintenance also works in the background, and may
store a request that a held thread has only half applied.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from seatrial.env import Rng
from seatrial.harness.cluster.machine_faults import FileCall
from seatrial.harness.faults.episodes import (
    QUICK_FAILOVER_US,
    Episode,
    Scope,
    beyond_budget,
    end_us,
    is_crash,
    untargeted,
)
from seatrial.harness.faults.operations import Maintenance
from seatrial.harness.faults.plan import Choice, Load, PlannedFault
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.targets import Target
from seatrial.harness.faults.triggers import Trigger

CRASHES: Final = 3
CRASHES_OF_ONLY_NODE: Final = 12  # It has no storms, and its restart needs no election.
CRASHES_OF_ONE_NODE: Final = 8
DOWN_US: Final = 5000
RECONNECT_US: Final = 300_000  # A trigger that is armed earlier would mostly see the start of the node.
WITHIN_US: Final = 3_000_000
FILE_CALLS: Final[tuple[FileCall, ...]] = ("create", "rename", "any")
CALLS_MAX: Final = 4
SITES: Final = ("clock", "clock", "clock", "file")  # Only reads of the clock lie within the work on a request.
OPERATION_CHANCE: Final = 0.4
# These times are in failover times.
WATCHED: Final = 0.15
HELD_MAX: Final = 0.4
OPERATION_LAG_MAX: Final = 0.05  # after the first requests of the burst


def draw_interruptions(scope: Scope, rng: Rng) -> Episode | None:
    """Return such an episode, or None if the system runs no operations, or no requested fault crashes a node."""
    crashes = untargeted(scope.choices, is_crash)
    can_maintain = scope.setting.has_engine and any(choice.is_a(Maintenance) for choice in scope.choices)
    styles = [_in_declared_operations] if scope.setting.has_operations else []
    if can_maintain and scope.setting.maintenance:
        styles.append(_in_background_work)
    if not styles or not crashes:
        return None
    return rng.child("style").choice(styles)(crashes[0], scope, rng)


def _in_declared_operations(kind: str, scope: Scope, rng: Rng) -> Episode:
    faults: list[PlannedFault] = []
    for _ in range(CRASHES_OF_ONLY_NODE if scope.setting.nodes == 1 else CRASHES):
        crash = _crash_after(faults, kind, Target.TRIGGER, rng)
        faults.append(replace(crash, when=_trigger(scope, rng)))
    return Episode(name="interrupted operations", faults=faults, load=Load.STEADY)


def _in_background_work(kind: str, scope: Scope, rng: Rng) -> Episode:
    """Crash one node repeatedly, each time after its other threads have run on for a while without a held one."""
    failover_us = scope.setting.failover_us
    node = rng.integer(1, scope.setting.nodes)  # It soon is a follower, so most crashes need no election.
    operations = [choice for choice in scope.choices if choice.is_a(Maintenance)]
    faults: list[PlannedFault] = []
    for _ in range(CRASHES_OF_ONE_NODE if failover_us <= QUICK_FAILOVER_US else CRASHES):
        crash = _crash_after(faults, kind, (node,), rng)
        when = Trigger(
            site=rng.choice(SITES),
            delay_us=round(failover_us * rng.uniform(0, HELD_MAX)),
            within_us=round(failover_us * WATCHED),
            otherwise="inject",
        )
        lag_us = 1 + round(failover_us * rng.uniform(0, OPERATION_LAG_MAX))
        # The operation would wait for the restart if that were planned earlier.
        faults.append(replace(crash, when=when, duration_us=lag_us + DOWN_US))
        if rng.chance(OPERATION_CHANCE):
            faults.append(_operation(rng.choice(operations), node, crash.at_us + lag_us, scope, rng))
    return Episode(name="interrupted background work", faults=faults, load=Load.AT_TRIGGERS)


def _crash_after(earlier: Sequence[PlannedFault], kind: str, target: Target | tuple[int], rng: Rng) -> PlannedFault:
    at_us = end_us(earlier) + RECONNECT_US if earlier else 0
    settings = by_name(kind).draw(rng)
    return beyond_budget(PlannedFault(at_us=at_us, duration_us=DOWN_US, kind=kind, target=target, settings=settings))


def _operation(choice: Choice, node: int, at_us: int, scope: Scope, rng: Rng) -> PlannedFault:
    """Plan one maintenance operation, which ends when the system has responded."""
    is_built_in = by_name(choice.kind) is Maintenance
    settings = {"operation": rng.choice(scope.setting.maintenance)} if is_built_in else by_name(choice.kind).draw(rng)
    target = choice.target or (node,)
    return PlannedFault(at_us=at_us, duration_us=1, kind=choice.kind, target=target, settings=settings)


def _trigger(scope: Scope, rng: Rng) -> Trigger:
    if scope.setting.has_engine:
        return Trigger(site="file", within_us=WITHIN_US, otherwise="inject")
    call = rng.choice(FILE_CALLS)
    return Trigger(syscall=call, nth=rng.integer(1, CALLS_MAX), within_us=WITHIN_US, otherwise="inject")
