"""Generates series of brief crashes of one node, each while its background work overtakes a held thread.

A system with maintenance operations also flushes and compacts by itself. That work may store a request which the held
thread has only half applied. Each crash follows a burst of requests, and every second one also such an operation.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from seatrial.env import Rng
from seatrial.harness.faults.episodes import (
    QUICK_FAILOVER_US,
    Episode,
    Scope,
    Setting,
    beyond_budget,
    end_us,
    is_crash,
    untargeted,
)
from seatrial.harness.faults.generators.interruptions import DOWN_US, RECONNECT_US
from seatrial.harness.faults.operations import Maintenance
from seatrial.harness.faults.plan import Load, PlannedFault
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.triggers import Trigger

NAME: Final = "interrupted background work"
CRASHES: Final = 8
CRASHES_IF_SLOW: Final = 3
# These times are in failover times.
WATCHED: Final = 0.2
HELD_MAX: Final = 0.4
OPERATION_LAG: Final = (0.02, 0.08)  # after the burst has begun


def draw_background(scope: Scope, rng: Rng) -> Episode | None:
    """Return such an episode, or None without the engine, maintenance operations or a fault that crashes a node."""
    setting = scope.setting
    crashes = untargeted(scope.choices, is_crash)
    if not (setting.has_engine and setting.maintenance and crashes):
        return None
    node = rng.integer(1, setting.nodes)  # It soon is a follower, so most crashes need no election.
    operations = _operations(scope, node, rng)
    faults: list[PlannedFault] = []
    for step in range(CRASHES if setting.failover_us <= QUICK_FAILOVER_US else CRASHES_IF_SLOW):
        at_us = end_us(faults) + RECONNECT_US if faults else 0
        if step % 2 or not operations:
            # Most work on a request makes no call but to read the clock.
            faults.append(_crash(crashes[0], node, at_us, "clock", setting, rng))
            continue
        lag_us = 1 + round(setting.failover_us * rng.uniform(*OPERATION_LAG))
        crash = _crash(crashes[0], node, at_us, "file", setting, rng)
        # The crash is planned to end after the operation begins, which would otherwise wait for the restart.
        faults.append(replace(crash, duration_us=lag_us + DOWN_US))
        faults.append(replace(operations[step // 2 % len(operations)], at_us=at_us + lag_us))
    return Episode(name=NAME, faults=faults, load=Load.AT_TRIGGERS)


def _crash(kind: str, node: int, at_us: int, site: str, setting: Setting, rng: Rng) -> PlannedFault:
    when = Trigger(
        site=site,
        delay_us=round(setting.failover_us * rng.uniform(0, HELD_MAX)),
        within_us=round(setting.failover_us * WATCHED),
        otherwise="inject",
    )
    settings = by_name(kind).draw(rng)
    crash = PlannedFault(at_us=at_us, duration_us=DOWN_US, kind=kind, target=(node,), settings=settings, when=when)
    return beyond_budget(crash)


def _operations(scope: Scope, node: int, rng: Rng) -> list[PlannedFault]:
    """Plan each requested maintenance operation once, in random order. Each ends when the system has responded."""
    operations = []
    for kind in untargeted(scope.choices, lambda choice: choice.is_a(Maintenance)):
        planned = PlannedFault(at_us=0, duration_us=1, kind=kind, target=(node,), settings=by_name(kind).draw(rng))
        if by_name(kind) is Maintenance:
            operations += [replace(planned, settings={"operation": name}) for name in scope.setting.maintenance]
        else:
            operations.append(planned)
    rng.shuffle(operations)
    return operations
