"""Generates the plan of one trial of a search. A round is one episode, after which the replicas are checked.

A round is one of the planner's own episodes, or a few overlapping faults that each begin while a thread is held.

Invariant: the same faults, setting and seed give the same plan, and the plan has only the requested faults.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from msgspec import structs

from seatrial.env import Rng
from seatrial.harness.cluster.machine_faults import FileCall
from seatrial.harness.faults.episodes import ARMED_US, CRASHES, Setting
from seatrial.harness.faults.plan import STEADY, Choice, FaultPlan, PlannedFault, plan_one
from seatrial.harness.faults.planner import draw_episode
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.targets import Target
from seatrial.harness.faults.triggers import Trigger

Round = Sequence[PlannedFault]

# The faults that can overlap freely on one node, with their weights. The others occur only in the planner's episodes.
STEP_WEIGHTS: Final = {
    "kill": 8,
    "power-failure": 4,
    "isolate": 4,
    "cut": 1,
    "reset": 1,
    "pause": 1,
    "maintenance": 1,
    "transfer-leadership": 1,
}
SITES: Final = ("file", "file", "file", "clock", "clock", "send", "receive", "log")
FILE_CALLS: Final[Sequence[FileCall]] = ("sync", "write", "any")
OTHER_KINDS: Final = 2  # A trial has this many of the other faults.
POWER_CHANCE: Final = 0.4  # Many systems lose writes in a power failure by design, which hides their other bugs.
EPISODE_CHANCE: Final = 0.3
TRIGGER_CHANCE: Final = 0.8
MAINTENANCE_CHANCE: Final = 0.25
STEPS_MAX: Final = 3
SHORTEST_US: Final = 5000
PAUSE_US: Final = 10_000  # between two rounds


def draw_rounds(choices: Sequence[Choice], setting: Setting, rng: Rng, *, count: int, has_sites: bool) -> list[Round]:
    """Return `count` rounds with a subset of the faults. Times are relative to the start of each round."""
    stepping = [choice for choice in choices if choice.kind in STEP_WEIGHTS]
    others = [choice for choice in choices if choice not in stepping]
    others = rng.sample(others, min(len(others), OTHER_KINDS))
    if not rng.chance(POWER_CHANCE):
        stepping = [choice for choice in stepping if choice.kind != "power-failure"] or stepping
    rounds: list[Round] = [draw_episode([choice], setting, rng) for choice in others]
    steps = _Steps(stepping, setting, rng, has_sites)
    while choices and len(rounds) < count:
        episode = draw_episode(_weighted(stepping) + others, setting, rng)
        # A series of crash points mostly waits for calls that silent clients do not cause.
        is_series = sum(bool(fault.when and fault.when.syscall) for fault in episode) > 1
        is_used = not stepping or (rng.chance(EPISODE_CHANCE) and not is_series)
        rounds.append(episode if is_used else steps.round())
    rng.shuffle(rounds)
    return rounds


def _weighted(choices: Sequence[Choice]) -> list[Choice]:
    return [choice for choice in choices for _ in range(STEP_WEIGHTS[choice.kind])]


def plan_of(rounds: Sequence[Round]) -> FaultPlan:
    """Return the plan that runs the rounds one after the other."""
    faults: list[PlannedFault] = []
    for number, steps in enumerate(rounds):
        end_us = max((fault.at_us + fault.duration_us for fault in faults), default=0)
        shift_us = end_us + PAUSE_US - min(fault.at_us for fault in steps)
        faults += [replace(fault, at_us=fault.at_us + shift_us, ordered=True, episode=number) for fault in steps]
    return FaultPlan(tuple(sorted(faults, key=lambda fault: fault.at_us)))


class _Steps:
    """Generates rounds in which each fault hits the system while it reacts to the previous one."""

    def __init__(self, choices: Sequence[Choice], setting: Setting, rng: Rng, has_sites: bool) -> None:
        self._weighted = _weighted(choices)
        self._setting = setting
        self._rng = rng
        self._has_sites = has_sites
        self._failover_us = max(setting.failover_us, SHORTEST_US)

    def round(self) -> Round:
        faults: list[PlannedFault] = []
        at_us = 0
        for _ in range(self._rng.integer(1, STEPS_MAX)):
            step = self._step(at_us)
            faults += step
            at_us = self._time_after(step[0])
        return faults

    def _time_after(self, fault: PlannedFault) -> int:
        """Return a time just before the fault's end, so that a trigger sees the recovery, or during or after it."""
        end_us = fault.at_us + fault.duration_us
        times = [end_us - ARMED_US, end_us + ARMED_US]
        if self._setting.nodes > 1:
            times.append(self._rng.integer(fault.at_us + ARMED_US, end_us))
        return self._rng.choice(times)

    def _step(self, at_us: int) -> list[PlannedFault]:
        """Return one fault, and possibly the maintenance that it interrupts."""
        rng = self._rng
        choice = rng.choice(self._weighted)
        fault = plan_one(choice, at_us, STEADY, rng, self._setting.tells_leader)
        may_exceed = choice.kind not in CRASHES or self._setting.may_crash_all(choice.kind)
        fault = replace(fault, duration_us=self._duration_us(), over_budget=fault.over_budget or may_exceed)
        if not rng.chance(TRIGGER_CHANCE):
            return [fault]
        is_free = choice.target is None and by_name(choice.kind).targets != (Target.ALL,)
        trigger = self._trigger()
        fault = replace(fault, when=trigger, target=Target.TRIGGER if is_free else fault.target)
        if Choice("maintenance") not in self._weighted or not rng.chance(MAINTENANCE_CHANCE):
            return [fault]
        node = (rng.integer(1, self._setting.nodes),)
        maintenance = PlannedFault(at_us=at_us, duration_us=fault.duration_us, kind="maintenance", target=node)
        return [replace(fault, when=structs.replace(trigger, on=node)), replace(maintenance, at_us=at_us + 1)]

    def _trigger(self) -> Trigger:
        rng = self._rng
        within_us = rng.integer(self._failover_us // 4, self._failover_us * 3 // 2)
        delay_us = rng.choice((0, self._short_us(), rng.integer(0, self._failover_us)))
        if not self._has_sites:
            call = rng.choice(FILE_CALLS)
            nth = rng.integer(1, 6)
            return Trigger(syscall=call, nth=nth, delay_us=delay_us, within_us=within_us, otherwise="inject")
        site = rng.choice(SITES)
        hold_us = rng.choice((0, self._duration_us()))
        return Trigger(site=site, hold_us=hold_us, delay_us=delay_us, within_us=within_us, otherwise="inject")

    def _duration_us(self) -> int:
        """Return a time that is too short for a failover, or one that is long enough."""
        if self._setting.nodes == 1 or self._rng.chance(0.55):
            return self._short_us()
        return self._rng.integer(self._failover_us, 2 * self._failover_us)

    def _short_us(self) -> int:
        return int(SHORTEST_US * (self._failover_us / SHORTEST_US) ** self._rng.random())
