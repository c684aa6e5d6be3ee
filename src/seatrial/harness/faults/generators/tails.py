"""Generates episodes in which a leader that is cut off receives writes, and must later discard that uncommitted tail.

The length of the tail spans orders of magnitude. Most are long, because storms already leave short ones.
"""

from __future__ import annotations

import math
from typing import Final

from seatrial.env import Rng
from seatrial.harness.faults.base import log_uniform
from seatrial.harness.faults.episodes import FAILOVERS, Episode, Scope, is_cut, untargeted, without_delivery
from seatrial.harness.faults.plan import Load, PlannedFault
from seatrial.harness.faults.targets import Target
from seatrial.harness.faults.triggers import Trigger

NAME: Final = "uncommitted tail"
TAIL_WRITES: Final = (8, 600)
LARGE_WRITES: Final = (4, 60)
LENGTH_SKEW: Final = 3
SUCCESSOR_FAILOVERS: Final = (0.05, 1.5)  # the time for which the successor leads without the former leader


def draw_tail(scope: Scope, rng: Rng) -> Episode | None:
    """Return such an episode, or None if no requested fault can cut off a leader that the others can replace."""
    setting = scope.setting
    cuts = untargeted(scope.choices, is_cut)
    if setting.nodes < 3 or not setting.tells_leader or not cuts:
        return None
    until = Trigger(leader_change=True, delay_us=round(setting.failover_us * log_uniform(SUCCESSOR_FAILOVERS, rng)))
    shortest, longest = LARGE_WRITES if setting.has_large_values else TAIL_WRITES
    cut = PlannedFault(
        at_us=0,
        duration_us=FAILOVERS * setting.failover_us + until.delay_us,
        kind=rng.choice(cuts),
        target=Target.LEADER,
        until=until,
        flood=round(longest * math.pow(shortest / longest, rng.random() ** LENGTH_SKEW)),
    )
    return Episode(name=NAME, faults=[without_delivery(cut)], load=Load.STEADY)
