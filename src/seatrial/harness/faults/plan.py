"""Plans: when which fault strikes, as data made from a seed.

A plan names kinds, target words and settings; which nodes they hit is decided when they strike, from the stream of the
fault's own number, so that leaving one fault out moves no other.

Rule: the same kinds, nodes, duration and seed give the same plan; a plan can be written as JSON or TOML and read back.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from typing import Any, Self

import msgspec

from seatrial.env import Rng
from seatrial.harness.faults.base import Fault
from seatrial.harness.faults.registry import FAULTS, by_name
from seatrial.harness.faults.targets import LEAVE_NO_MAJORITY, NEED_LEADER, Target, budget_of
from seatrial.inputs import plugins
from seatrial.inputs.fault_names import fault_name
from seatrial.inputs.suggestions import unknown

MILLISECOND_US = 1_000
SECOND_US = 1_000_000


@dataclass(frozen=True, slots=True, kw_only=True)
class PlannedFault:
    """One fault of a plan.  Times in microseconds since the run began; `settings` are the fault's fields; `target` is a
    word, or the nodes themselves.

    `over_budget`: it may take out more nodes than a minority, because it was asked for by name.
    """

    at_us: int
    duration_us: int
    kind: str
    target: Target | tuple[int, ...]
    settings: Mapping[str, Any] = field(default_factory=dict)
    over_budget: bool = False

    def __post_init__(self) -> None:
        if isinstance(self.kind, str):  # `by_name` reports any other type
            object.__setattr__(self, "kind", fault_name(self.kind))

    def build(self) -> Fault:
        """The fault that is meant.  Raises ValueError."""
        return build_fault(self.kind, self.settings)


def build_fault(kind: str, settings: Mapping[str, Any]) -> Fault:
    """The fault of this name.  Raises ValueError for a setting that it does not have, or of another type."""
    fault = by_name(kind)
    for name in settings:
        if name not in fault.__struct_fields__:
            raise ValueError(f"{kind}: {unknown('setting', name, sorted(fault.__struct_fields__))}")
    try:
        return msgspec.convert(dict(settings), fault)
    except msgspec.ValidationError as error:
        raise ValueError(f"{kind}: {error}") from error


@dataclass(frozen=True, slots=True)
class FaultPlan:
    """Faults in the order in which they strike."""

    faults: tuple[PlannedFault, ...] = ()

    def to_data(self) -> list[dict[str, Any]]:
        """Lists, dicts, strings, numbers and booleans, for JSON or TOML."""
        return [
            {**asdict(fault), "target": _written(fault.target), "settings": dict(fault.settings)}
            for fault in self.faults
        ]

    def require_nodes(self, count: int) -> None:
        """Raises ValueError where a fault names another node than 1 to `count`."""
        for fault in self.faults:
            for node in () if isinstance(fault.target, str) else fault.target:
                if not 1 <= node <= count:
                    raise ValueError(f"{fault.kind}: there is no node {node}; the cluster has 1 to {count}")

    @classmethod
    def from_data(cls, data: Iterable[Mapping[str, Any]]) -> Self:
        """Read a plan back.  Raises ValueError that names the fault and what is wrong with it."""
        faults = [_read(number, raw) for number, raw in enumerate(data)]
        return cls(tuple(sorted(faults, key=lambda fault: fault.at_us)))


@dataclass(frozen=True, slots=True, kw_only=True)
class Pace:
    """The ranges of fault durations and of the pauses between faults, in microseconds.

    A wide pace is meant for a system that needs seconds to fail over. Its outages are either long (in the upper half
    of the range) or log-uniform over the whole range, and a pause grows with the outage before it. Outages overlap if
    the cluster has a node to spare, and some crashes take down every node.
    """

    on_us: tuple[int, int]
    calm_us: tuple[int, int]
    wide: bool = False

    def quickened(self, share: float) -> Pace:
        """Return the pace with its times scaled by this share. A wide pace stays within its range."""
        if self.wide:
            return replace(self, on_us=(self.on_us[0], max(self.on_us[0], int(self.on_us[1] * share))))
        on, calm = self.on_us, self.calm_us
        return Pace(
            on_us=(int(on[0] * share), int(on[1] * share)), calm_us=(int(calm[0] * share), int(calm[1] * share))
        )


STEADY = Pace(on_us=(1_200_000, 1_800_000), calm_us=(600_000, 1_000_000))
# Crashes alone, about one a second: what it takes to hit a bug between two writes to a disk.
RAPID = Pace(on_us=(200_000, 500_000), calm_us=(500_000, 800_000))
FIRST_AT_US = (500_000, 1_000_000)
LONG_FIRST_KINDS_MAX = 4  # with at most this many kinds, the first outage of each kind is a long one
QUICKEST = 40  # percent of a pace's times: what is shorter hardly shows


@dataclass(frozen=True, slots=True)
class Choice:
    """A kind, and the target it was asked to have (None: one of its own)."""

    kind: str
    target: Target | None = None


ALL_KINDS, NO_KINDS = "all", "none"  # said instead of a list of kinds


def every_kind(*, nodes: int, has: Collection[str]) -> tuple[str, ...]:
    """The kinds that a cluster of so many nodes can suffer and has to stand.  has: those of the needs that it meets."""
    return tuple(
        name
        for name, fault in FAULTS.items()
        if nodes >= fault.nodes_min and (not fault.needs or fault.needs in has) and not fault.by_name
    )


def parse_kinds(text: str) -> tuple[Choice, ...]:
    """Read "partition,kill:leader,mine.py:Snapshots".  Raises ValueError that says what there is to choose from."""
    choices = []
    for word in filter(None, (part.strip() for part in text.split(","))):
        kind, _, target = word.partition(":")
        kind = fault_name(kind)
        if kind not in FAULTS and plugins.is_reference(word):
            kind, target = plugins.split(word)
        by_name(kind)
        if target and target not in set(Target):
            raise ValueError(f"{kind}: {unknown('target', target, Target)}")
        choices.append(Choice(kind, Target(target) if target else None))
    return tuple(choices)


def wide_pace(shortest_s: float, longest_s: float) -> Pace:
    """Return the wide pace for this range of fault durations."""
    return Pace(on_us=(round(shortest_s * SECOND_US), round(longest_s * SECOND_US)), calm_us=STEADY.calm_us, wide=True)


def pace_of(choices: Sequence[Choice]) -> Pace:
    """Rapid where all there is are crashes, else steady."""
    return RAPID if choices and all(by_name(choice.kind).crash for choice in choices) else STEADY


def generate(
    choices: Sequence[Choice],
    *,
    nodes: int,
    duration_us: int,
    seed: int,
    pace: Pace | None = None,
    tells_leader: bool = True,
    may_quicken: bool = True,
) -> FaultPlan:
    """A plan for a run of this length: one fault after the other, every kind about equally often, in shuffled order.

    While one lasts that leaves its nodes at work (slow, or with a wrong clock), a node crashes, if crashes were asked
    for: who acknowledges too early is seen where writes take long, and many bugs take two faults.  The last fault ends
    before the run does.  Where a kind would have no place, faults come and go more quickly (`QUICKEST`).
    tells_leader: whether anybody can say who leads.  Raises ValueError for a kind that needs more nodes than there are,
    and for a target that needs a leader to be known where it is not.
    """
    for choice in choices:
        if choice.target in NEED_LEADER and not tells_leader:
            raise ValueError(
                f"{choice.kind}:{choice.target} needs to know who leads, and the system's description has no [status] "
                f"that says so: add it, or write {choice.kind} alone"
            )
        needed = by_name(choice.kind).nodes_min
        if nodes < needed:
            raise ValueError(f"{choice.kind} needs at least {needed} nodes; the cluster has {nodes}")
    if not choices:
        return FaultPlan()
    pace = pace or pace_of(choices)
    kinds = {choice.kind for choice in choices}
    crashes = [choice for choice in choices if by_name(choice.kind).crash]
    if not may_quicken:
        return _generate(choices, crashes, nodes, duration_us, seed, pace, tells_leader)
    for percent in range(100, QUICKEST - 1, -5):
        plan = _generate(choices, crashes, nodes, duration_us, seed, pace.quickened(percent / 100), tells_leader)
        if kinds <= {fault.kind for fault in plan.faults}:
            return plan
    # The crashes meanwhile take time too, and a place for every kind comes first.
    plain = _generate(choices, (), nodes, duration_us, seed, pace.quickened(QUICKEST / 100), tells_leader)
    return plain if kinds <= {fault.kind for fault in plain.faults} else plan


def _generate(
    choices: Sequence[Choice],
    crashes: Sequence[Choice],
    nodes: int,
    duration_us: int,
    seed: int,
    pace: Pace,
    tells_leader: bool,
) -> FaultPlan:
    rng = Rng(seed).child("plan")
    faults: list[PlannedFault] = []
    bag: list[Choice] = []
    at_us = rng.integer(*FIRST_AT_US)
    while True:
        if not bag:
            bag = list(choices)
            rng.shuffle(bag)
        fault = _plan_one(bag.pop(), at_us, pace, rng.child(f"fault/{len(faults)}"), tells_leader)
        struck = [fault]
        if pace.wide:
            struck = _widen(fault, faults, choices, nodes, pace, rng.child(f"wide/{len(faults)}"))
            fault = struck[0]
        if crashes and not by_name(fault.kind).takes_out:
            meanwhile_us = at_us + rng.integer(fault.duration_us // 4, fault.duration_us)
            own = rng.child(f"fault/{len(faults) + 1}")
            struck.append(_plan_one(rng.choice(crashes), meanwhile_us, RAPID, own, tells_leader))
        end_us = max(each.at_us + each.duration_us for each in struck)
        if end_us > duration_us:
            return FaultPlan(tuple(faults))
        faults += struck
        at_us = end_us + rng.integer(*pace.calm_us)
        if pace.wide:  # the system may still be failing over, or catching up
            at_us += rng.integer(0, (end_us - fault.at_us) // 2)


def _widen(
    fault: PlannedFault, before: Sequence[PlannedFault], choices: Sequence[Choice], nodes: int, pace: Pace, rng: Rng
) -> list[PlannedFault]:
    """Return the fault with a duration of the wide pace, followed by an outage that overlaps it, if there is one."""
    kind = by_name(fault.kind)
    if kind.on_us is not None:
        return [fault]
    shortest, longest = pace.on_us
    is_first = all(earlier.kind != fault.kind for earlier in before)
    is_long = kind.takes_out and ((is_first and len(choices) <= LONG_FIRST_KINDS_MAX) or rng.choice((True, False)))
    if is_long:
        duration_us = rng.integer(max(shortest, longest // 2), longest)
    else:
        duration_us = round(shortest * (longest / shortest) ** (rng.integer(0, 1000) / 1000))
    fault = replace(fault, duration_us=duration_us)
    if is_first or not kind.takes_out or Choice(fault.kind) not in choices:  # a requested target is never changed
        return [fault]
    if fault.kind == "kill" and nodes > 1 and rng.integer(1, 4) == 1:
        return [_plan_one(Choice("kill-all"), fault.at_us, replace(pace, on_us=(shortest, shortest)), rng, False)]
    single_node = not fault.over_budget and fault.target in (Target.ONE, Target.LEADER)
    partners = [choice.kind for choice in choices if choice in (Choice("kill"), Choice("pause"))]
    if is_long and single_node and partners and budget_of(nodes) > 1:
        at_us = fault.at_us + rng.integer(duration_us // 4, duration_us * 3 // 4)
        return [fault, _plan_one(Choice(rng.choice(partners), Target.ONE), at_us, pace, rng, False)]
    return [fault]


def _plan_one(choice: Choice, at_us: int, pace: Pace, rng: Rng, tells_leader: bool) -> PlannedFault:
    fault = by_name(choice.kind)
    targets = [target for target in fault.targets if tells_leader or target not in NEED_LEADER]
    target = choice.target or rng.choice(targets)
    asked_for = choice.target in LEAVE_NO_MAJORITY
    return PlannedFault(
        at_us=at_us,
        duration_us=rng.integer(*(fault.on_us or pace.on_us)),
        kind=choice.kind,
        target=target,
        settings=fault.draw(rng),
        over_budget=fault.over_budget or asked_for,
    )


PLANNED_KEYS = ("at_us", "duration_us", "kind", "target", "settings", "over_budget")  # of a plan's file; four needed


def _read(number: int, raw: Mapping[str, Any]) -> PlannedFault:
    where = f"fault {number} of the plan"
    for key in raw:
        if key not in PLANNED_KEYS:
            raise ValueError(f"{where}: {unknown('key', key, PLANNED_KEYS)}")
    missing = [key for key in PLANNED_KEYS[:4] if key not in raw]
    if missing:
        raise ValueError(f"{where} needs {', '.join(missing)}: {dict(raw)!r}")
    try:
        target = _target(raw["target"])
        for key in ("at_us", "duration_us"):
            if type(raw[key]) is not int or raw[key] < 0:
                raise ValueError(f"{key} has to be a whole number of microseconds, not {raw[key]!r}")
        if not isinstance(raw.get("settings", {}), Mapping):
            raise ValueError(f"settings has to be a table, not {raw['settings']!r}")
        if not isinstance(raw.get("over_budget", False), bool):
            raise ValueError(f"over_budget has to be true or false, not {raw['over_budget']!r}")
        planned = PlannedFault(**{**raw, "target": target, "settings": dict(raw.get("settings", {}))})
        planned.build()
    except ValueError as error:
        raise ValueError(f"{where}: {error}") from error
    return planned


def _target(written: object) -> Target | tuple[int, ...]:
    if isinstance(written, list | tuple) and written and all(type(node) is int for node in written):
        return tuple(dict.fromkeys(written))
    if written not in list(Target):
        raise ValueError(unknown("target", written, Target, more=", or a list of nodes"))
    return Target(str(written))


def _written(target: Target | tuple[int, ...]) -> str | list[int]:
    return list(target) if isinstance(target, tuple) else target.value
