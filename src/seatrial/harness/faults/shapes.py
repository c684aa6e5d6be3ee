"""The shapes of overlapping faults. Each leads a system into code that rarely runs, and disturbs it there.

Invariant: a round has only the requested faults, and a fault that was requested with a target has that target.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Final

from msgspec import structs

from seatrial.env import Rng
from seatrial.harness.cluster.machine_faults import FileCall
from seatrial.harness.faults.base import Fault
from seatrial.harness.faults.episodes import (
    ARMED_US,
    Setting,
    beyond_budget,
    end_us,
    is_crash,
    is_cut,
    without_delivery,
)
from seatrial.harness.faults.machine import PowerFailure
from seatrial.harness.faults.network import Isolate, Latency, OneWayCut, ResetConnections
from seatrial.harness.faults.operations import Maintenance, TransferLeadership
from seatrial.harness.faults.plan import STEADY, Choice, PlannedFault, plan_one
from seatrial.harness.faults.process import Kill, Pause, Terminate
from seatrial.harness.faults.registry import built_in_of, by_name
from seatrial.harness.faults.targets import Role, Target, budget_of
from seatrial.harness.faults.triggers import Trigger
from seatrial.inputs.fault_traits import Trait

Round = Sequence[PlannedFault]
Aim = Target | Role | tuple[int, ...]

Kinds = Callable[[Choice], bool]

# The faults that can overlap freely on one node, with their weights. A user's fault counts as the one that it extends.
STEP_WEIGHTS: Final[Mapping[type[Fault], int]] = {
    Kill: 8,
    PowerFailure: 4,
    Terminate: 2,
    Isolate: 4,
    OneWayCut: 3,
    Latency: 4,
    ResetConnections: 1,
    Pause: 1,
    Maintenance: 1,
    TransferLeadership: 1,
}
SITES: Final = ("file", "file", "file", "clock", "send", "send", "receive", "log")
REQUEST_SITES: Final = ("clock", "clock", "clock", "file")
FILE_CALLS: Final[Sequence[FileCall]] = ("sync", "write", "any")
TRIGGER_CHANCE: Final = 0.8
STEPS_MAX: Final = 3
SHORTEST_US: Final = 5000
REACTION_US: Final = 50_000  # enough for a request to reach a node's code


def repeated_by_weight(choices: Sequence[Choice]) -> list[Choice]:
    """Return the faults that shapes can use, each as often as its weight."""
    repeated = []
    for choice in choices:
        weight = STEP_WEIGHTS.get(built_in_of(choice.kind), 0)
        repeated += [choice] * weight
    return repeated


def _like(fault: type[Fault]) -> Kinds:
    return lambda choice: choice.is_a(fault)


def _is_absence(choice: Choice) -> bool:
    return is_crash(choice) or is_cut(choice)


def _is_disconnection(choice: Choice) -> bool:
    return choice.has(Trait.CUTS_LINKS) or choice.has(Trait.FREEZES_PROCESS)


def _is_disturbance(choice: Choice) -> bool:
    return is_crash(choice) or built_in_of(choice.kind) in (Latency, OneWayCut, ResetConnections)


class Shapes:
    """Generates rounds from the faults of `STEP_WEIGHTS`. Without `has_sites`, triggers wait for file operations."""

    def __init__(self, choices: Sequence[Choice], setting: Setting, rng: Rng, *, has_sites: bool) -> None:
        self._choices = repeated_by_weight(choices)
        self._setting = setting
        self._rng = rng
        self._has_sites = has_sites
        self._failover_us = max(setting.failover_us, SHORTEST_US)
        self._nodes = [(node,) for node in range(1, setting.nodes + 1)]

    def possible(self) -> list[Callable[[], Round]]:
        """Return the shapes that the faults and the cluster allow. Those that await no failover occur twice."""
        is_replicated = self._setting.nodes > 1
        has_leader = is_replicated and self._setting.tells_leader
        has_maintenance = bool(self._untargeted(_like(Maintenance)))
        has_crashes = bool(self._untargeted(is_crash))
        has_absences = is_replicated and bool(self._untargeted(_is_absence))
        conditions = {
            self.overlapping_faults: bool(self._choices),
            self.crash_points: has_crashes,
            self.overtaken_threads: has_crashes and self._has_sites,
            self.interrupted_maintenance: has_crashes and has_maintenance,
            self.disturbed_catch_up: has_absences and bool(self._untargeted(_is_disturbance)),
            self.catch_up_during_maintenance: has_absences and has_maintenance,
            self.changing_majority: has_absences and has_leader,
            self.deposed_leader: has_leader and bool(self._untargeted(_is_disconnection)),
        }
        cheap = (self.crash_points, self.overtaken_threads, self.interrupted_maintenance)
        return [shape for shape in (*conditions, *cheap) if conditions[shape]]

    def overlapping_faults(self) -> Round:
        """Each fault hits the system while it reacts to the previous one."""
        faults: list[PlannedFault] = []
        at_us = 0
        for _ in range(self._rng.integer(1, STEPS_MAX)):
            choice = self._rng.choice(self._choices)
            fault = self._planned(choice, at_us, self._duration_us())
            if self._rng.chance(TRIGGER_CHANCE):
                is_free = choice.target is None and by_name(choice.kind).targets != (Target.ALL,)
                fault = replace(fault, when=self._trigger(SITES), target=Target.TRIGGER if is_free else fault.target)
            faults.append(fault)
            times = [self._around_end(fault)]
            if self._setting.nodes > 1:
                times.append(self._rng.integer(at_us + ARMED_US, end_us([fault])))
            at_us = self._rng.choice(times)
        return faults

    def crash_points(self) -> Round:
        """A node crashes several times while it writes or recovers. No failover is awaited, so this is cheap."""
        node = self._rng.choice(self._nodes)
        faults: list[PlannedFault] = []
        for _ in range(STEPS_MAX):
            crash = self._fault(is_crash, node, self._around_end(faults[-1]) if faults else 0, SHORTEST_US)
            faults.append(replace(crash, when=self._trigger(("file",))))
        return faults

    def overtaken_threads(self) -> Round:
        """On each node, one thread stops in the middle of a request. The others store and answer, until a crash."""
        faults: list[PlannedFault] = []
        delay_us = self._rng.integer(self._failover_us // 8, self._failover_us // 3)
        for node in self._rng.sample(self._nodes, min(len(self._nodes), STEPS_MAX)):
            site = self._rng.choice(REQUEST_SITES)
            trigger = Trigger(site=site, delay_us=delay_us, within_us=self._failover_us // 4)
            faults.append(replace(self._fault(is_crash, node, 0, SHORTEST_US), when=trigger))
        return faults

    def interrupted_maintenance(self) -> Round:
        """A node crashes during a maintenance operation, or nodes crash as soon as one has been acknowledged."""
        node = self._rng.choice(self._nodes)
        if self._rng.chance(0.6):
            # Another replica may still be performing the operation. A third survives, for the comparison.
            other = self._rng.choice([one for one in self._nodes if one != node] or [node])
            crash = self._fault(is_crash, node, 2, SHORTEST_US)
            victims = tuple(sorted({*node, *other})) if crash.over_budget else self._rng.choice((node, other))
            return [self._maintenance(node, 0, 1), replace(crash, target=victims)]
        crash = replace(self._fault(is_crash, node, 0, SHORTEST_US), when=self._trigger(("file", "file", "log")))
        return [crash, self._maintenance(node, 1, 1)]

    def disturbed_catch_up(self) -> Round:
        """A node misses writes. While it catches up, faults hit it or a node that serves it."""
        absence = self._absence(self._rng.choice(self._nodes), 0, self._long_us())
        faults = [absence]
        at_us = self._around_end(absence)
        for _ in range(self._rng.integer(1, 2)):
            target = absence.target if self._rng.chance(0.5) else Target.TRIGGER
            fault = self._fault(_is_disturbance, target, at_us, self._short_us())
            faults.append(_holding(fault, self._trigger(SITES)))
        return faults

    def catch_up_during_maintenance(self) -> Round:
        """A node catches up while a maintenance operation is held up. A restart then shows the state of its files."""
        node = self._rng.choice(self._nodes)
        kinds = is_cut if self._untargeted(is_cut) else _is_absence
        absence = self._absence(node, 0, self._long_us() + REACTION_US, kinds)
        at_us = absence.duration_us - REACTION_US
        busy = node if self._rng.chance(0.7) else self._rng.choice(self._nodes)
        faults = [absence, self._maintenance(busy, at_us, self._failover_us + REACTION_US)]
        if self._untargeted(_like(Latency)):
            delay = self._fault(_like(Latency), busy, at_us - ARMED_US, self._long_us() + REACTION_US)
            faults.append(_holding(delay, self._trigger(("file",))))
        if self._untargeted(is_crash):
            faults.append(self._fault(is_crash, node, end_us(faults) + ARMED_US, SHORTEST_US))
        return faults

    def changing_majority(self) -> Round:
        """One node is absent while the others miss writes in turn. It returns to a leader that has itself caught up."""
        absent, *others = self._rng.sample(self._nodes, len(self._nodes))
        faults: list[PlannedFault] = []
        at_us = self._short_us()
        if budget_of(self._setting.nodes) > 1:
            for node in others:
                faults.append(self._absence(node, at_us, self._failover_us // 2))
                at_us = end_us(faults) + self._failover_us // 2
        else:  # The rest of a bare majority fails together, and continues with what it has stored.
            both = tuple(node for (node,) in others)
            faults.append(self._absence(both if self._rng.chance(0.5) else others[0], at_us, self._short_us()))
            at_us = end_us(faults) + self._long_us() + self._failover_us // 2
        faults.append(self._absence(Target.LEADER, at_us, self._long_us()))
        return [self._absence(absent, 0, at_us + self._rng.choice((ARMED_US, self._failover_us))), *faults]

    def deposed_leader(self) -> Round:
        """The leader is disconnected while it knows more than its followers, and then meets its successor."""
        fault = self._fault(_is_disconnection, Target.LEADER, 0, self._long_us())
        if not self._untargeted(_is_disturbance) or self._rng.chance(0.5):
            return [fault]
        second = self._fault(_is_disturbance, Target.TRIGGER, fault.duration_us - ARMED_US, self._short_us())
        return [fault, _holding(second, self._trigger(SITES))]

    def _untargeted(self, is_wanted: Kinds) -> list[Choice]:
        """Return the requested faults that satisfy `is_wanted` and have no fixed target."""
        return [choice for choice in self._choices if is_wanted(choice) and choice.target is None]

    def _planned(self, choice: Choice, at_us: int, duration_us: int) -> PlannedFault:
        """Plan one fault, and allow it to hit a majority unless the system may not survive such a crash."""
        fault = plan_one(choice, at_us, pace=STEADY, rng=self._rng, tells_leader=self._setting.tells_leader)
        should_allow_majority = not is_crash(choice) or self._setting.may_crash_all(choice.kind)
        already_allows_majority = fault.over_budget  # By default, a fault's budget is a minority of the nodes.
        if should_allow_majority and not already_allows_majority:
            fault = beyond_budget(fault)
        return replace(fault, duration_us=duration_us)

    def _fault(self, kinds: Kinds, target: Aim, at_us: int, duration_us: int) -> PlannedFault:
        return replace(self._planned(self._rng.choice(self._untargeted(kinds)), at_us, duration_us), target=target)

    def _absence(self, target: Aim, at_us: int, duration_us: int, kinds: Kinds = _is_absence) -> PlannedFault:
        """Return a fault after which the target must catch up, because no connection delivers what it has missed."""
        return without_delivery(self._fault(kinds, target, at_us, duration_us))

    def _maintenance(self, node: Aim, at_us: int, duration_us: int) -> PlannedFault:
        return self._fault(_like(Maintenance), node, at_us, duration_us)

    def _around_end(self, fault: PlannedFault) -> int:
        """Return a time just before the fault's end, so that a trigger sees a restart, or just after it."""
        return end_us([fault]) + self._rng.choice((-ARMED_US, ARMED_US))

    def _trigger(self, sites: Sequence[str]) -> Trigger:
        rng = self._rng
        within_us = rng.integer(self._failover_us // 4, self._failover_us * 3 // 2)
        delay_us = rng.choice((0, self._short_us(), rng.integer(0, self._failover_us // 2)))
        if not self._has_sites:
            call = rng.choice(FILE_CALLS)
            nth = rng.integer(1, 6)
            return Trigger(syscall=call, nth=nth, delay_us=delay_us, within_us=within_us, otherwise="inject")
        site = rng.choice(sites)
        hold_us = rng.choice((0, self._duration_us()))
        return Trigger(site=site, hold_us=hold_us, delay_us=delay_us, within_us=within_us, otherwise="inject")

    def _duration_us(self) -> int:
        is_short = self._setting.nodes == 1 or self._rng.chance(0.55)
        return self._short_us() if is_short else self._long_us()

    def _long_us(self) -> int:
        """Return a time that is long enough for a failover."""
        return self._rng.integer(self._failover_us, self._failover_us * 3 // 2)

    def _short_us(self) -> int:
        return int(SHORTEST_US * (self._failover_us / SHORTEST_US) ** self._rng.random())


def _holding(fault: PlannedFault, trigger: Trigger) -> PlannedFault:
    """Add the trigger to a fault. Under the mild fault `latency`, the held thread is the real disturbance."""
    if built_in_of(fault.kind) is Latency and trigger.site:
        duration_us = fault.duration_us + REACTION_US
        trigger = structs.replace(trigger, hold_us=duration_us, delay_us=0)
        fault = replace(fault, duration_us=duration_us, settings={"latency_ms": 5, "jitter_ms": 0})
    return replace(fault, when=trigger)
