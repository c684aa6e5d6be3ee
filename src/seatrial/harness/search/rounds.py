"""Generates the plan of one trial of a search. A round is one episode, after which the replicas are checked.

A round is one of the planner's own episodes, or has one of the shapes of `shapes`.

Invariant: the same faults, setting and seed give the same plan, and the plan has only the requested faults.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from seatrial.env import Rng
from seatrial.harness.faults.episodes import Setting
from seatrial.harness.faults.plan import Choice, FaultPlan, PlannedFault
from seatrial.harness.faults.planner import draw_episode
from seatrial.harness.search.shapes import STEP_WEIGHTS, Round, Shapes, weighted

OTHER_KINDS: Final = 2  # A trial has this many of the faults that no shape uses.
# The share of the trials that have these faults. A frequent failure after one of them would hide all other bugs.
TRIAL_SHARES: Final = {"power-failure": 0.4, "maintenance": 0.7}
EARLY_SHARE: Final = 0.25
EPISODE_CHANCE: Final = 0.1
PAUSE_US: Final = 10_000  # between two rounds


def draw_rounds(choices: Sequence[Choice], setting: Setting, rng: Rng, *, count: int, has_sites: bool) -> list[Round]:
    """Return `count` rounds with a subset of the faults. Times are relative to the start of each round."""
    stepping = [choice for choice in choices if choice.kind in STEP_WEIGHTS]
    others = [choice for choice in choices if choice not in stepping]
    others = rng.sample(others, min(len(others), OTHER_KINDS))
    omitted = [kind for kind, share in TRIAL_SHARES.items() if not rng.chance(share)]
    stepping = [choice for choice in stepping if choice.kind not in omitted] or stepping
    rounds: list[Round] = []
    shapes = Shapes(stepping, setting, rng, has_sites=has_sites).possible()
    while choices and len(rounds) + len(others) < count:
        episode = draw_episode(weighted(stepping) or others, setting, rng)
        # A series of crash points mostly waits for calls that silent clients do not cause.
        is_series = sum(bool(fault.when and fault.when.syscall) for fault in episode) > 1
        is_used = not shapes or (rng.chance(EPISODE_CHANCE) and not is_series)
        rounds.append(episode if is_used else rng.choice(shapes)())
    # Maintenance comes early, because its cost grows with the data.
    rounds.sort(key=lambda steps: rng.uniform(0, EARLY_SHARE if _has_maintenance(steps) else 1))
    # The other faults come late, because a failure can end the trial. A few rounds can still follow them.
    for choice in others:
        rounds.insert(rng.integer(len(rounds) * 2 // 3, len(rounds)), draw_episode([choice], setting, rng))
    return rounds


def _has_maintenance(steps: Round) -> bool:
    return any(fault.kind == "maintenance" for fault in steps)


def plan_of(rounds: Sequence[Round]) -> FaultPlan:
    """Return the plan that runs the rounds one after the other."""
    faults: list[PlannedFault] = []
    for number, steps in enumerate(rounds):
        end_us = max((fault.at_us + fault.duration_us for fault in faults), default=0)
        shift_us = end_us + PAUSE_US - min(fault.at_us for fault in steps)
        faults += [replace(fault, at_us=fault.at_us + shift_us, ordered=True, episode=number) for fault in steps]
    return FaultPlan(tuple(sorted(faults, key=lambda fault: fault.at_us)))
