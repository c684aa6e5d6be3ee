"""Composes episodes. An episode is a short sequence of faults, scaled to the system's failover time.

A compound episode combines several outages to expose recovery bugs. `catalogue` lists all kinds of episode.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from seatrial.env import Rng
from seatrial.fault_traits import Trait
from seatrial.harness.cluster.driver import TOTAL_CRASHES
from seatrial.harness.cluster.machine_faults import FileCall
from seatrial.harness.cluster.status import majority_of
from seatrial.harness.cluster.survival import total_crash_of
from seatrial.harness.faults.base import Fault
from seatrial.harness.faults.network import Cut
from seatrial.harness.faults.plan import (
    RAPID,
    SECOND_US,
    STEADY,
    Choice,
    FaultPlan,
    Load,
    PlannedFault,
    plan_one,
)
from seatrial.harness.faults.process import KillAll
from seatrial.harness.faults.registry import FAULTS, built_in_of, by_name
from seatrial.harness.faults.targets import Target, budget_of
from seatrial.harness.faults.triggers import Trigger
from seatrial.harness.faults.upgrades import Upgrade

FAILOVERS: Final = 3  # The longest fault lasts this many failover times.
UPGRADE_PURPOSE: Final = "upgrade"
PAUSE_US: Final = 10_000  # between two episodes of a search
MARGIN: Final = 1.1  # An outage lasts this much longer than the time in which a majority must serve.
FEW_KINDS: Final = 7  # With more kinds of fault than this, there is no time for a long fault of each.
STALE_FAILOVERS: Final = 3
QUICK_FAILOVER_US: Final = 2 * SECOND_US
SLOW_CUTS_MAX: Final = 3
MISSED_WRITES_US: Final = 1_500_000  # A node that is unavailable for this long has writes to catch up on.
COMPOUND_CHANCE: Final = 0.75
RESTART_US_MAX: Final = 4 * SECOND_US  # The estimated time of a restart. It is used only to fit the plan into the run.
KILL_ALL_RESTARTS: Final = 4  # An estimate: the nodes may return in turns, with another kill in between.
# How long a cluster may be left without a majority. This must be well below a node's start timeout.
WITHOUT_MAJORITY_US: Final = 3 * SECOND_US
TRIGGER_US_MIN: Final = 5 * SECOND_US
ARMED_US: Final = 1000  # A trigger is armed this long before the step that is expected to cause its event.
# The syscalls at which a node may be crashed, each with the highest `nth` occurrence that is tried.
CRASH_POINTS: Final[dict[FileCall, int]] = {"rename": 2, "create": 4, "sync": 16, "write": 64, "any": 32}


@dataclass(frozen=True, slots=True, kw_only=True)
class Setting:
    """The facts about a trial that shape its plan.

    Attributes:
        duration_range_us: The shortest and the longest duration of a fault.
        snapshot_transfer: The pattern of the line that a node logs when it starts to receive a snapshot, if known.
        survives_on_all_nodes: Those of `TOTAL_CRASHES` that may hit a majority or all of the nodes at once.
        service_groups: The further groups of a Compose project. Each has the names of its services by their nodes.
        has_engine: Whether the trial runs under the engine, which sees the nodes' messages and syncs.
        maintenance: The names of the system's maintenance operations.
        has_large_values: Whether each write has kilobytes, so that an episode can afford only few.
        has_operations: Whether a workload sends the system's declared operations.
        has_user_workload: Whether the user has written a workload, whose requests may also be such operations.
        majority_wait_us: The time in which a majority must serve without a node, or 0 if that is not expected.
        may_spare_a_node: False if the system says that it does not serve without all its nodes.
        writes_need_all_nodes: Whether its only client acknowledges a write only once every node has it.
        tells_state: Whether the statuses have a position or a digest, or None if only a run can show that.
        tells_digest: Whether they are known to have a digest.
        has_registers: Whether a workload writes keys, so that writes can show which node acknowledges them.
        is_leaderless: Whether the system declares that it has no leader.
        has_sole_writer: Whether an earlier run has shown that only one node acknowledges writes.
        members_min: The fewest members that a lasting removal may leave.
    """

    nodes: int
    duration_range_us: tuple[int, int]
    tells_leader: bool = True
    snapshot_transfer: str = ""
    survives_on_all_nodes: Collection[str] = TOTAL_CRASHES
    service_groups: Sequence[Mapping[int, str]] = ()
    has_engine: bool = False
    maintenance: Sequence[str] = ()
    has_large_values: bool = False
    has_operations: bool = False
    has_user_workload: bool = False
    majority_wait_us: int = 30 * SECOND_US
    may_spare_a_node: bool = True
    writes_need_all_nodes: bool = False
    tells_state: bool | None = True
    tells_digest: bool = True
    has_registers: bool = False
    is_leaderless: bool = False
    has_sole_writer: bool = False
    members_min: int = 2

    @property
    def can_probe_leader(self) -> bool:
        return self.has_registers and not self.is_leaderless

    @property
    def finds_leader(self) -> bool:
        """Whether the targets `leader` and `follower` are known to work."""
        return self.tells_leader or (self.can_probe_leader and self.has_sole_writer)

    @property
    def failover_us(self) -> int:
        return self.duration_range_us[1] // FAILOVERS

    @property
    def judged_outage_us(self) -> int:
        """The time after which a majority that has not served has stalled."""
        return round(MARGIN * self.majority_wait_us) + self.failover_us

    def may_crash_all(self, kind: str) -> bool:
        """Return whether this kind of crash may hit all nodes at once. A graceful stop is treated like a kill."""
        return total_crash_of(by_name(kind).traits) in self.survives_on_all_nodes


@dataclass(frozen=True, slots=True)
class Scope:
    """The limits within which a generator draws an episode.

    Attributes:
        choices: The requested faults.
        uses: How often the plan has each kind of fault so far.
        left_us: The time that the plan has left.
    """

    choices: Sequence[Choice]
    setting: Setting
    uses: Counter[str] = field(default_factory=Counter)
    left_us: float = math.inf


@dataclass(frozen=True, slots=True, kw_only=True)
class Episode:
    """A short sequence of faults, with times relative to its own start.

    Attributes:
        purpose: Its kind: the name of its generator in the catalogue, or `UPGRADE_PURPOSE`.
        required: Whether a run that is late is extended for it.
        calm_us: The fault-free period that follows it.
        cost_us: An estimate of its real duration, including that period.
    """

    name: str = ""
    purpose: str = ""
    faults: Sequence[PlannedFault]
    load: Load = Load.ANY
    required: bool = False
    calm_us: int = 0
    cost_us: int = 0

    @classmethod
    def of(cls, faults: Sequence[PlannedFault]) -> Episode:
        """Return the episode that a plan stores as these faults."""
        first = faults[0]
        # In a plan that states no purpose, the upgrades are the required episodes with that fault.
        purpose = first.purpose or (UPGRADE_PURPOSE if first.required and first.kind == Upgrade.name else "")
        return cls(name=first.episode_name, purpose=purpose, faults=faults, load=first.load, required=first.required)

    @property
    def is_upgrade(self) -> bool:
        return self.purpose == UPGRADE_PURPOSE

    def planned(self, number: int, at_us: int) -> list[PlannedFault]:
        """Return its faults as a plan stores them, for the episode with this number and start."""
        stored = partial(replace, episode=number, episode_name=self.name, purpose=self.purpose, required=self.required)
        return [
            stored(fault, at_us=at_us + fault.at_us, load=Load.SERVED if fault.ending else self.load, ordered=True)
            for fault in self.faults
        ]


def in_sequence(episodes: Sequence[Episode], at_us: int) -> FaultPlan:
    """Return the plan that runs the episodes one after another, from the time `at_us`."""
    faults: list[PlannedFault] = []
    for number, episode in enumerate(episodes):
        faults += episode.planned(number, at_us)
        at_us += end_us(episode.faults) + episode.calm_us
    return FaultPlan(tuple(sorted(faults, key=lambda fault: fault.at_us)))


def plan_of(episodes: Sequence[Episode]) -> FaultPlan:
    """Return the plan that runs the episodes one after another, without idle time between them."""
    compact = []
    for episode in episodes:
        first_us = min(fault.at_us for fault in episode.faults)
        faults = [replace(fault, at_us=fault.at_us - first_us) for fault in episode.faults]
        compact.append(replace(episode, faults=faults, calm_us=PAUSE_US))
    return in_sequence(compact, PAUSE_US)


def episodes_of(plan: FaultPlan) -> list[Episode]:
    """Split a plan into its episodes."""
    return [Episode.of([plan.faults[number] for number in numbers]) for numbers in plan.episodes()]


def name_of(compose: Callable[..., object]) -> str:
    """Return the name of the episodes that a method composes, such as "crash storm"."""
    return compose.__name__.replace("_", " ").strip()


def end_us(faults: Sequence[PlannedFault]) -> int:
    return max(fault.at_us + fault.duration_us for fault in faults)


def is_crash(fault: Choice | PlannedFault) -> bool:
    """Return whether the fault keeps its targets stopped for as long as the plan says."""
    return fault.has(Trait.OUTAGE) and fault.has(Trait.STOPS_PROCESS)


def is_cut(fault: Choice | PlannedFault) -> bool:
    """Return whether the fault cuts its targets off in both directions."""
    return fault.has(Trait.OUTAGE) and fault.has(Trait.CUTS_LINKS)


def untargeted(choices: Sequence[Choice], is_wanted: Callable[[Choice], bool]) -> list[str]:
    """Return the kinds of the choices that satisfy `is_wanted` and have no fixed target, the preferred kind first.

    Crashes come before freezes, and those before other faults. Among them, abrupt faults come before graceful ones, and
    faults that keep unsynced data before those that lose it. The changes of members are omitted, because they outlast
    an episode.
    """
    order_of_definition = [*FAULTS.values(), Fault]

    def rank(choice: Choice) -> tuple[int, ...]:
        return (
            0 if choice.has(Trait.STOPS_PROCESS) else 1,
            0 if choice.has(Trait.FREEZES_PROCESS) else 1,
            1 if choice.has(Trait.GRACEFUL) else 0,
            1 if choice.has(Trait.LOSES_UNSYNCED_DATA) else 0,
            order_of_definition.index(built_in_of(choice.kind)),
        )

    wanted = [choice for choice in dict.fromkeys(choices) if choice.target is None and is_wanted(choice)]
    return [choice.kind for choice in sorted(wanted, key=rank) if not choice.has(Trait.CHANGES_MEMBERS)]


def beyond_budget(fault: PlannedFault) -> PlannedFault:
    """Allow a fault to take out a majority, provided that the system is known to survive that."""
    return replace(fault, over_budget=True, assumes_survival=True)


def without_delivery(fault: PlannedFault) -> PlannedFault:
    """Make a cut drop its traffic, instead of delivering it afterwards."""
    has_mode = is_cut(fault) and issubclass(by_name(fault.kind), Cut)
    return replace(fault, settings={"mode": "reset"}) if has_mode else fault


def _expected_restarts(fault: PlannedFault) -> int:
    """Estimate how many times a fault has to wait for nodes to restart. This is part of an episode's duration."""
    if built_in_of(fault.kind) is KillAll:
        return KILL_ALL_RESTARTS
    # The fault `restart` is no crash, because its targets do not stay down. These two traits identify it.
    is_immediate_restart = fault.has(Trait.STOPS_PROCESS) and fault.has(Trait.WORKS_WHEN_IDLE)
    return 1 if is_crash(fault) or is_immediate_restart else 0


class Composer:
    """Generates random episodes from the requested faults."""

    def __init__(self, choices: Sequence[Choice], setting: Setting, rng: Rng) -> None:
        self._choices = choices
        self._setting = setting
        self._rng = rng
        self._nodes = tuple(range(1, setting.nodes + 1))
        self._shortest, self._longest = setting.duration_range_us
        self._failover = setting.failover_us
        self._has_leader = setting.tells_leader and setting.nodes > 1
        self._outages = untargeted(choices, lambda choice: choice.has(Trait.OUTAGE))
        self._crashes = untargeted(choices, is_crash)
        self._total_crashes = [kind for kind in self._crashes if setting.may_crash_all(kind)]

    def first_episode(self, choice: Choice) -> Episode:
        """Return a sequence that consists of just this requested fault.

        If few kinds of fault were requested, a fault that makes a node unavailable lasts long enough for a failover.
        """
        fault = self._single(choice, until_chance=1)
        if by_name(fault.kind).duration_range_us is None and fault.until is None:
            is_long = fault.has(Trait.OUTAGE) and len(self._choices) <= FEW_KINDS
            duration_us = self._failovers(1.5, 3) if is_long else self._log_uniform(STEADY.on_us[0], self._failover)
            fault = replace(fault, duration_us=duration_us)
        return self.episode([fault])

    def outage(self, kind: str, target: Target | tuple[int, ...]) -> PlannedFault:
        """Return an outage that lasts until the other nodes have accepted writes without its target."""
        if target is Target.FOLLOWER:
            return self._fault(kind, target, 0, self._clamped(MISSED_WRITES_US))
        if target is not Target.LEADER:  # The node may be a leader that the system does not report.
            return self._fault(kind, target, 0, self._failovers(1.5, 3))
        until = Trigger(leader_change=True, delay_us=min(self._failovers(1.5, 2), MISSED_WRITES_US))
        return replace(self._fault(kind, target, 0, self._longest), until=until)

    def crash_of_all(self, kind: str) -> PlannedFault:
        """Return a crash of all nodes at once, after which no replica can supply a write that another has lost."""
        return beyond_budget(self._fault(kind, Target.ALL, 0, self._brief()))

    def failover_with_stale_follower(self, kind: str) -> list[PlannedFault]:
        """Let a follower miss writes, and return just as the leader fails. Its state must not win the election.

        Chance decides which node campaigns first, so this is repeated if failovers are quick.
        """
        faults: list[PlannedFault] = []
        for _ in range(STALE_FAILOVERS if self._failover <= QUICK_FAILOVER_US else 1):
            at_us = end_us(faults) + SECOND_US if faults else 0
            absence = replace(without_delivery(self.outage(kind, Target.FOLLOWER)), at_us=at_us)
            at_us += max(1, absence.duration_us - ARMED_US)
            faults += [absence, beyond_budget(replace(self.outage(kind, Target.LEADER), at_us=at_us))]
        return faults

    def crash_during(self, kind: str, crash: str) -> list[PlannedFault]:
        """Crash a node just before a fault of its disk ends, so it cannot store what it had only kept in memory."""
        node = self._rng.choice(self._nodes)
        fault = self._fault(kind, (node,), 0, self._clamped(MISSED_WRITES_US))
        at_us = max(1, fault.duration_us - ARMED_US)
        return [fault, replace(self._fault(crash, (node,), at_us, self._brief() + ARMED_US), over_budget=True)]

    def cuts_of_slow_links(self, kind: str, latency: str) -> list[PlannedFault]:
        """Cut off one node after another while all links are slow, so that writes are left half replicated."""
        cuts: list[PlannedFault] = []
        for node in self._rng.sample(self._nodes, min(len(self._nodes), SLOW_CUTS_MAX)):
            at_us = (end_us(cuts) if cuts else 0) + SECOND_US
            cuts.append(without_delivery(self._fault(kind, (node,), at_us, self._clamped(MISSED_WRITES_US))))
        delay = self._fault(latency, Target.ALL, 0, end_us(cuts))
        return [replace(delay, settings={"latency_ms": 60, "jitter_ms": 20}), *cuts]

    def compounds(self) -> list[Callable[[], list[PlannedFault]]]:
        """Return the functions that generate multi-fault sequences, such as a series of crashes.

        Only the sequences that are possible with the requested faults and this cluster are included.
        """
        compounds: list[Callable[[], list[PlannedFault]]] = []
        if self._crashes:
            compounds += [self._crash_storm, self._interrupted_recovery]
            compounds += [self._staged_restart] if self._total_crashes and len(self._nodes) > 1 else []
            compounds += [self._weakened_node] if self._degradations() else []
        if self._outages and len(self._nodes) > 1:
            compounds += [self._rolling_outage]
            compounds += [self._repeated_failover] if self._has_leader else []
        return compounds

    def any_episode(self) -> Episode:
        if (compounds := self.compounds()) and self._rng.chance(COMPOUND_CHANCE):
            compose = self._rng.choice(compounds)
            return self.episode(compose(), name_of(compose))
        return self.episode([self._single(self._rng.choice(self._choices), until_chance=0.7)], "single fault")

    def episode(self, faults: Sequence[PlannedFault], name: str = "") -> Episode:
        calm_us = self._rng.integer(*STEADY.calm_us)
        if any(fault.has(Trait.OUTAGE) for fault in faults):  # The system may still be failing over or catching up.
            calm_us += self._rng.integer(0, self._failover // 2)
        cost_us = end_us(faults) + calm_us
        for fault in faults:
            if fault.until is not None:  # A fault with an `until` trigger usually ends after one failover.
                cost_us -= max(0, fault.duration_us - self._failover * 5 // 4 - fault.until.delay_us)
            if fault.when is not None:
                cost_us += fault.when.within_us // 4
            cost_us += _expected_restarts(fault) * min(self._failover // 2, RESTART_US_MAX)
        return Episode(name=name, faults=faults, calm_us=calm_us, cost_us=max(cost_us, calm_us))

    # -- episodes

    def _single(self, choice: Choice, *, until_chance: float) -> PlannedFault:
        fault = plan_one(choice, 0, STEADY, self._rng, self._setting.tells_leader)
        if by_name(fault.kind).duration_range_us is not None:
            return fault
        causes_failover = self._has_leader and fault.has(Trait.OUTAGE) and fault.target is Target.LEADER
        if causes_failover and self._rng.chance(until_chance):
            return self._until_failover(fault)
        return replace(fault, duration_us=self._log_uniform(self._shortest, self._longest))

    def sweep(self) -> list[PlannedFault]:
        """Crash each node briefly, so that data that only one of them holds cannot escape every fault."""
        faults: list[PlannedFault] = []
        for node in self._rng.sample(self._nodes, len(self._nodes)):
            at_us = end_us(faults) + self._rng.integer(*RAPID.calm_us) if faults else 0
            faults.append(self._fault(self._crash_kind(), (node,), at_us, self._brief()))
        return faults

    def _crash_storm(self) -> list[PlannedFault]:
        """Crash nodes in quick succession, some of them at a system call, to catch a node between two disk writes."""
        faults: list[PlannedFault] = []
        at_us = 0
        for _ in range(self._rng.integer(3, 6)):
            fault = self._fault(self._crash_kind(), Target.ONE, at_us, self._brief())
            if self._rng.chance(0.5):
                when = self._crash_point(("sync", "write"), self._rng.choice(self._nodes), SECOND_US)
                fault = replace(fault, target=Target.TRIGGER, when=when)
            faults.append(fault)
            at_us = end_us(faults) + self._rng.integer(*RAPID.calm_us)
        return faults

    def _interrupted_recovery(self) -> list[PlannedFault]:
        """Let a node fall behind. Then crash it, or the leader, while it recovers or receives a snapshot."""
        node = self._rng.choice(self._nodes)
        first = self._fault(self._rng.choice(self._crashes), (node,), 0, self._failovers(1, 3))
        within_us = max(TRIGGER_US_MIN, self._failover * 3 // 2)
        when = self._crash_point(tuple(CRASH_POINTS), node, within_us)
        if self._setting.snapshot_transfer and self._rng.chance(0.5):
            when = Trigger(log=self._setting.snapshot_transfer, on=(node,), within_us=within_us, otherwise="inject")
        target = Target.LEADER if self._has_leader and self._rng.chance(0.3) else Target.TRIGGER
        second = self._fault(self._crash_kind(), target, max(0, first.duration_us - ARMED_US), self._brief() + ARMED_US)
        return [first, beyond_budget(replace(second, when=when))]

    def _staged_restart(self) -> list[PlannedFault]:
        """Crash a majority or all nodes, and restart them in a random order.

        The first majority to restart runs alone for a while. Its leader may be crashed as the next node returns.
        """
        count, majority = len(self._nodes), majority_of(len(self._nodes))
        down = self._rng.sample(self._nodes, count if self._rng.chance(0.7) else majority)
        kind = self._rng.choice(self._total_crashes)
        back_us = self._brief()
        faults: list[PlannedFault] = []
        for up, node in enumerate(down, start=count - len(down)):
            if up >= majority:
                back_us += self._failovers(1.5, 2.5) if up == majority else self._failovers(0, 1)
            elif self._rng.chance(0.3):
                back_us += self._rng.integer(0, min(self._failover, WITHOUT_MAJORITY_US))
            if up == majority and self._has_leader and self._rng.chance(0.6):
                faults.append(self._fault(kind, Target.LEADER, back_us - ARMED_US, self._failovers(1.5, 3)))
            faults.append(self._fault(kind, (node,), 0, back_us))
        return list(map(beyond_budget, faults))

    def _rolling_outage(self) -> list[PlannedFault]:
        """Make one node after another unavailable.

        If the cluster tolerates two failures, one node stays down throughout.
        """
        order = self._rng.sample(self._nodes, len(self._nodes))
        kind = self._rng.choice(self._crashes or self._outages) if self._rng.chance(0.5) else None
        lagging = order.pop() if budget_of(len(self._nodes)) > 1 and self._rng.chance(0.75) else None
        faults: list[PlannedFault] = []
        at_us = 0 if lagging is None else self._failovers(0.3, 1)
        for node in order:
            faults.append(self._fault(kind or self._rng.choice(self._outages), (node,), at_us, self._failovers(0.4, 1)))
            at_us = end_us(faults) + self._failovers(0.4, 1)
        if lagging is not None:
            faults.insert(0, self._fault(self._rng.choice(self._crashes or self._outages), (lagging,), 0, at_us))
        return faults

    def _repeated_failover(self) -> list[PlannedFault]:
        """Make the leader unavailable, and then its successor right after the election."""
        first = self._until_failover(self._fault(self._rng.choice(self._outages), Target.LEADER, ARMED_US, 0))
        delay_us = self._rng.integer(0, self._failover // 4) if self._rng.chance(0.5) else 0
        when = Trigger(leader_change=True, delay_us=delay_us, within_us=self._longest, otherwise="inject")
        kinds = [kind for kind in self._outages if not Choice(kind).has(Trait.LOSES_UNSYNCED_DATA)] or self._outages
        second = self._fault(self._rng.choice(kinds), Target.TRIGGER, 0, self._failovers(0.3, 2) + 2 * ARMED_US)
        return [beyond_budget(replace(second, when=when)), first]

    def _weakened_node(self) -> list[PlannedFault]:
        """Crash a node while a milder fault, such as a slow disk, is active.

        With a slow disk, the crash is more likely to lose a write that was acknowledged before it was durable.
        """
        first = self._single(self._rng.choice(self._degradations()), until_chance=0)
        first = replace(first, duration_us=self._log_uniform(STEADY.on_us[0], self._longest // 2))
        at_us = self._rng.integer(first.duration_us // 4, first.duration_us)
        target = first.target if first.target is Target.LEADER else Target.ONE
        return [first, self._fault(self._rng.choice(self._crashes), target, at_us, self._brief())]

    # -- parts of episodes

    def _fault(self, kind: str, target: Target | tuple[int, ...], at_us: int, duration_us: int) -> PlannedFault:
        settings = by_name(kind).draw(self._rng)
        return PlannedFault(at_us=at_us, duration_us=duration_us, kind=kind, target=target, settings=settings)

    def _until_failover(self, fault: PlannedFault) -> PlannedFault:
        """Make the fault end shortly after the next election, so that the new leader has accepted writes."""
        until = Trigger(leader_change=True, delay_us=self._log_uniform(self._failover // 8, self._failover))
        return replace(fault, duration_us=self._longest, until=until)

    def _degradations(self) -> list[Choice]:
        return [choice for choice in self._choices if not by_name(choice.kind).takes_out]

    def _crash_kind(self) -> str:
        """Return the requested kind of crash that has the least overhead.

        A kill is preferred, because a power failure at a chosen system call requires tracking every write of the run.
        """
        return self._crashes[0]

    def _crash_point(self, calls: Sequence[FileCall], node: int, within_us: int) -> Trigger:
        call = self._rng.choice(calls)
        nth = round(CRASH_POINTS[call] ** self._rng.random())
        return Trigger(syscall=call, nth=nth, on=(node,), within_us=within_us, otherwise="inject")

    def _brief(self) -> int:
        return self._clamped(self._rng.integer(*RAPID.on_us))

    def _failovers(self, low: float, high: float) -> int:
        return self._clamped(round(self._failover * self._rng.uniform(low, high)))

    def _log_uniform(self, low: int, high: int) -> int:
        low, high = self._clamped(low), self._clamped(max(low, high))
        return self._clamped(round(low * (high / low) ** self._rng.random()))

    def _clamped(self, duration_us: int) -> int:
        return max(self._shortest, min(duration_us, self._longest))
