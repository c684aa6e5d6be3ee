"""Generates chains: short episodes in which each fault hits the system while it reacts to an earlier one.

An opening, such as a restart or a maintenance operation, leads the system into code that rarely runs. Each later fault
draws its kind, moment, target, trigger and duration independently.

Invariants:
- No choice describes a particular bug.
- A chain has only the requested faults, and a fault that was requested with a target has that target.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from enum import Enum, auto
from typing import Final

from msgspec import structs

from seatrial.env import Rng
from seatrial.fault_traits import HALTING
from seatrial.harness.cluster.machine_faults import FileCall
from seatrial.harness.faults.base import Fault, log_uniform
from seatrial.harness.faults.episodes import (
    ARMED_US,
    Episode,
    Scope,
    Setting,
    beyond_budget,
    end_us,
    is_crash,
    without_delivery,
)
from seatrial.harness.faults.machine import PowerFailure
from seatrial.harness.faults.network import Isolate, Latency, OneWayCut, ResetConnections
from seatrial.harness.faults.operations import Maintenance, TransferLeadership
from seatrial.harness.faults.plan import STEADY, Choice, PlannedFault, plan_one
from seatrial.harness.faults.process import Kill, Pause, Terminate
from seatrial.harness.faults.registry import built_in_of, by_name
from seatrial.harness.faults.targets import Role, Target
from seatrial.harness.faults.triggers import Trigger

Aim = Target | Role | tuple[int, ...]

NAME: Final = "chain"
# The faults that can overlap freely on one node, with their weights. A user's fault counts as the one that it extends.
STEP_WEIGHTS: Final[Mapping[type[Fault], int]] = {
    Kill: 8,
    PowerFailure: 4,
    Terminate: 3,
    Isolate: 3,
    OneWayCut: 2,
    Latency: 4,
    ResetConnections: 1,
    Pause: 1,
    Maintenance: 3,
    TransferLeadership: 1,
}
OPERATIONS: Final = (Maintenance, TransferLeadership)
OPERATION_OPENINGS_MAX: Final = 3  # Otherwise a system with many operations would rarely get the other openings.
STEP_COUNTS: Final = (1, 2, 2, 3, 3)  # after the opening
SITES: Final = ("file", "file", "file", "file", "clock", "clock", "send", "receive", "log")
FILE_CALLS: Final[Sequence[FileCall]] = ("sync", "write", "any")
FOLLOWS_OPENING_CHANCE: Final = 0.4  # Otherwise a fault follows the previous one.
SAME_TARGET_CHANCE: Final = 0.55
TRIGGERED_RESTART_CHANCE: Final = 0.6
LONG_CHANCE: Final = 0.15
DROP_CHANCE: Final = 0.75  # A cut loses its traffic, instead of delivering it afterwards.
SHORTEST_US: Final = 5000
REACTION_US: Final = 50_000  # enough for a request to reach a node's code


class Moment(Enum):
    """When a fault starts, or its trigger is armed, in relation to an earlier fault."""

    BEGINNING = auto()  # just before that fault begins
    MIDDLE = auto()
    END = auto()  # just before it ends, so that a trigger sees the recovery
    AFTER = auto()


TRIGGER_CHANCES: Final = {Moment.BEGINNING: 1.0, Moment.MIDDLE: 0.3, Moment.END: 0.9, Moment.AFTER: 0.4}


def _repeated_by_weight(choices: Sequence[Choice]) -> list[Choice]:
    """Return the faults that chains can use, each as often as its weight."""
    repeated = []
    for choice in choices:
        weight = STEP_WEIGHTS.get(built_in_of(choice.kind), 0)
        repeated += [choice] * weight
    return repeated


def _is_operation(fault: Choice | PlannedFault) -> bool:
    return built_in_of(fault.kind) in OPERATIONS


def _is_outage(fault: Choice) -> bool:
    return by_name(fault.kind).takes_out


def _nodes_suspended_at(at_us: int, faults: Sequence[PlannedFault]) -> set[int]:
    """Return the nodes that the faults keep stopped or frozen at this time, apart from those that are returning."""
    nodes: set[int] = set()
    for fault in faults:
        suspends = any(map(fault.has, HALTING))
        is_active = fault.at_us - ARMED_US < at_us < end_us([fault]) - ARMED_US
        if suspends and is_active and isinstance(fault.target, tuple):
            nodes.update(fault.target)
    return nodes


def draw_chain(scope: Scope, rng: Rng) -> Episode | None:
    chains = Chains(scope.choices, scope.setting, rng)
    return chains.draw() if chains.are_possible else None


class Chains:
    """Draws chains from the faults of `STEP_WEIGHTS`. Without the engine, triggers wait for file operations."""

    def __init__(self, choices: Sequence[Choice], setting: Setting, rng: Rng) -> None:
        self._choices = _repeated_by_weight(choices)
        self._setting = setting
        self._rng = rng
        self._failover_us = max(setting.failover_us, SHORTEST_US)
        self._nodes = range(1, setting.nodes + 1)

    @property
    def are_possible(self) -> bool:
        return bool(self._choices)

    def draw(self) -> Episode:
        """Return a random chain. Call this only if chains `are_possible`."""
        rng = self._rng
        faults = [rng.choice(self._openings())()]
        for _ in range(rng.choice(STEP_COUNTS)):
            faults.append(self._step_after(faults))
        first_us = min(fault.at_us for fault in faults)
        return Episode(name=NAME, faults=[replace(fault, at_us=fault.at_us - first_us) for fault in faults])

    def _openings(self) -> list[Callable[[], PlannedFault]]:
        """Return the openings that the faults and the cluster allow. Each operation has one, since its code differs."""
        has_outages = self._setting.nodes > 1 and bool(self._choices_that(_is_outage))
        is_possible = {
            self._disturbed_requests: True,
            self._restart: bool(self._choices_that(is_crash)),
            self._absence_of_any_node: has_outages,
            self._absence_of_the_leader: has_outages and self._setting.tells_leader,
        }
        openings: list[Callable[[], PlannedFault]] = [opening for opening, possible in is_possible.items() if possible]
        return openings + [self._operation] * min(len(self._operations()), OPERATION_OPENINGS_MAX)

    def _operations(self) -> list[Choice]:
        """Return the requested operations. `maintenance` occurs once for each of the system's operations."""
        operations = []
        for choice in dict.fromkeys(self._choices_that(_is_operation)):
            variants = len(self._setting.maintenance) if choice.is_a(Maintenance) else 1
            operations += [choice] * max(variants, 1)
        return operations

    def _disturbed_requests(self) -> PlannedFault:
        choice = self._rng.choice(self._choices)
        return self._triggered(self._planned(choice, self._any_node(), self._short_us()))

    def _operation(self) -> PlannedFault:
        choice = self._rng.choice(self._operations())
        return self._planned(choice, self._any_node(), duration_us=1)  # It ends when the system has responded.

    def _restart(self) -> PlannedFault:
        choice = self._rng.choice(self._choices_that(is_crash))
        crash = self._planned(choice, self._any_node(), SHORTEST_US)
        return self._triggered(crash) if self._rng.chance(TRIGGERED_RESTART_CHANCE) else crash

    def _absence_of_any_node(self) -> PlannedFault:
        return self._planned(self._rng.choice(self._choices_that(_is_outage)), self._any_node(), self._long_us())

    def _absence_of_the_leader(self) -> PlannedFault:
        return self._planned(self._rng.choice(self._choices_that(_is_outage)), Target.LEADER, self._long_us())

    def _step_after(self, faults: Sequence[PlannedFault]) -> PlannedFault:
        """Return a random fault that starts at a random moment of the opening or of the previous fault."""
        rng = self._rng
        earlier = faults[0] if rng.chance(FOLLOWS_OPENING_CHANCE) else faults[-1]
        moment = rng.choice(self._moments_of(earlier))
        at_us = self._time_of(moment, earlier)
        suspended = _nodes_suspended_at(at_us, faults)
        if len(suspended) == self._setting.nodes:  # No node could be hit then.
            at_us, suspended = end_us(faults) + 1, set()
        has_trigger = rng.chance(TRIGGER_CHANCES[moment])
        target = self._target_after(earlier.target, suspended, has_trigger=has_trigger)
        is_long = self._setting.nodes > 1 and rng.chance(LONG_CHANCE)
        duration_us = self._long_us() if is_long else self._short_us()
        fault = replace(self._planned(rng.choice(self._choices), target, duration_us), at_us=at_us)
        return self._triggered(fault) if has_trigger else fault

    def _moments_of(self, fault: PlannedFault) -> list[Moment]:
        """Return the moments at which the system reacts to a fault. The more eventful ones occur twice."""
        if _is_operation(fault):
            return [Moment.BEGINNING, Moment.AFTER]
        moments = [Moment.END, Moment.END, Moment.AFTER]
        if self._setting.nodes > 1:
            moments.append(Moment.BEGINNING)
        if fault.duration_us >= self._failover_us and self._setting.nodes > 1:
            moments += [Moment.MIDDLE, Moment.MIDDLE]
        return moments

    def _time_of(self, moment: Moment, fault: PlannedFault) -> int:
        match moment:
            case Moment.BEGINNING:
                return fault.at_us - 1
            case Moment.MIDDLE:
                return self._rng.integer(fault.at_us + ARMED_US, end_us([fault]))
            case Moment.END:
                return end_us([fault]) - ARMED_US
            case Moment.AFTER:
                return end_us([fault]) + 1

    def _target_after(self, earlier: Aim, suspended: Collection[int], *, has_trigger: bool) -> Aim:
        """Return the earlier fault's nodes, another node, several nodes, the leader or the node of the trigger."""
        rng = self._rng
        running = tuple(node for node in self._nodes if node not in suspended)
        same = tuple(node for node in running if node in earlier) if isinstance(earlier, tuple) else ()
        if same and rng.chance(SAME_TARGET_CHANCE):
            return same
        others = tuple(node for node in running if node not in same) or running
        another = (rng.choice(others),)
        if has_trigger:
            triggered_targets: list[Aim] = [another, Target.TRIGGER, Target.TRIGGER]
            return rng.choice(triggered_targets)
        targets: list[Aim] = [another, others, tuple(sorted({*another, *same}))]
        if self._setting.tells_leader:
            targets.append(Target.LEADER)
        return rng.choice(targets)

    def _choices_that(self, is_wanted: Callable[[Choice], bool]) -> list[Choice]:
        return [choice for choice in self._choices if is_wanted(choice)]

    def _any_node(self) -> tuple[int, ...]:
        return (self._rng.choice(self._nodes),)

    def _planned(self, choice: Choice, target: Aim, duration_us: int) -> PlannedFault:
        """Plan one fault at time 0. It may hit a majority, unless the system may not survive such a crash."""
        fault = plan_one(choice, at_us=0, pace=STEADY, rng=self._rng, tells_leader=self._setting.tells_leader)
        may_hit_majority = not is_crash(choice) or self._setting.may_crash_all(choice.kind)
        if may_hit_majority and not fault.over_budget:
            fault = beyond_budget(fault)
        if isinstance(target, tuple) and not fault.over_budget:
            target = target[:1]
        has_fixed_target = choice.target is not None or by_name(choice.kind).targets == (Target.ALL,)
        fault = replace(fault, duration_us=duration_us, target=fault.target if has_fixed_target else target)
        if by_name(choice.kind) is Maintenance and self._setting.maintenance:  # A finding then names the operation.
            operation = self._rng.choice(self._setting.maintenance)
            fault = replace(fault, settings={**fault.settings, "operation": operation})
        return without_delivery(fault) if self._rng.chance(DROP_CHANCE) else fault

    def _triggered(self, fault: PlannedFault) -> PlannedFault:
        """Make the fault wait for a thread at a rare call. Under the mild `latency`, the hold is the real fault."""
        trigger = self._trigger()
        if built_in_of(fault.kind) is Latency and trigger.site:
            duration_us = self._rng.choice((self._short_us(), self._long_us())) + REACTION_US
            trigger = structs.replace(trigger, hold_us=duration_us, delay_us=0)
            fault = replace(fault, duration_us=duration_us, settings={"latency_ms": 5, "jitter_ms": 0})
        return replace(fault, when=trigger)

    def _trigger(self) -> Trigger:
        rng = self._rng
        within_us = rng.integer(self._failover_us // 4, self._failover_us)
        delay_us = rng.choice((0, self._short_us(), rng.integer(0, self._failover_us // 2)))
        if not self._setting.has_engine:
            call = rng.choice(FILE_CALLS)
            nth = rng.integer(1, 6)
            return Trigger(syscall=call, nth=nth, delay_us=delay_us, within_us=within_us, otherwise="inject")
        site = rng.choice(SITES)
        hold_us = rng.choice((0, self._short_us()))
        return Trigger(site=site, hold_us=hold_us, delay_us=delay_us, within_us=within_us, otherwise="inject")

    def _long_us(self) -> int:
        """Return a time that is long enough for a failover."""
        return self._rng.integer(self._failover_us, self._failover_us * 3 // 2)

    def _short_us(self) -> int:
        return int(log_uniform((SHORTEST_US, self._failover_us), self._rng))
