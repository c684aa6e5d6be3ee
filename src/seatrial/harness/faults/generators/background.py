"""Generates series of brief crashes of one node, each while its background work overtakes a held thread.

A system with maintenance operations also flushes and compacts by itself. That work may store a request which the held
thread has only half applied. Each crash follows a burst of requests, and some also follow such an operation.
"""

from __future__ import annotations

from collections.abc import Sequence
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
OPERATION_CHANCE: Final = 0.4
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
    operations = untargeted(scope.choices, lambda choice: choice.is_a(Maintenance))
    faults: list[PlannedFault] = []
    for _ in range(CRASHES if setting.failover_us <= QUICK_FAILOVER_US else CRASHES_IF_SLOW):
        at_us = end_us(faults) + RECONNECT_US if faults else 0
        if not (operations and rng.chance(OPERATION_CHANCE)):
            # Most work on a request makes no call but to read the clock.
            faults.append(_crash(crashes[0], node, at_us, "clock", setting, rng))
            continue
        lag_us = 1 + round(setting.failover_us * rng.uniform(*OPERATION_LAG))
        crash = _crash(crashes[0], node, at_us, "file", setting, rng)
        # The crash is planned to end after the operation begins, which would otherwise wait for the restart.
        faults.append(replace(crash, duration_us=lag_us + DOWN_US))
        faults.append(_operation(operations, node, at_us + lag_us, setting, rng))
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


def _operation(kinds: Sequence[str], node: int, at_us: int, setting: Setting, rng: Rng) -> PlannedFault:
    """Plan one maintenance operation, which ends when the system has responded."""
    kind = rng.choice(kinds)
    is_built_in = by_name(kind) is Maintenance
    settings = {"operation": rng.choice(setting.maintenance)} if is_built_in else by_name(kind).draw(rng)
    return PlannedFault(at_us=at_us, duration_us=1, kind=kind, target=(node,), settings=settings)
