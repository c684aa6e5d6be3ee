"""Fault plans, which schedule faults as data generated from a seed.

A plan lists kinds, targets and settings. The actual nodes are chosen at injection time from a random stream per fault
number, so that omitting one fault does not change the others. A plan can be written as JSON or TOML and read back.

Invariant: the same kinds, nodes, duration and seed give the same plan.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from enum import StrEnum
from typing import Any, Self

import msgspec

from seatrial.env import Rng
from seatrial.fault_traits import Trait
from seatrial.harness.faults.base import Fault
from seatrial.harness.faults.registry import FAULTS, built_in_of, by_name
from seatrial.harness.faults.rounds import Rounds
from seatrial.harness.faults.storm import Storm
from seatrial.harness.faults.targets import (
    AFTER_ANOTHER_FAULT,
    LEAVE_NO_MAJORITY,
    NEED_LEADER,
    Role,
    Target,
    parse_target,
)
from seatrial.harness.faults.triggers import SnapshotWait, Trigger
from seatrial.inputs import plugins
from seatrial.inputs.fault_names import fault_name
from seatrial.inputs.structs import explained
from seatrial.inputs.suggestions import unknown_name_message

MILLISECOND_US = 1_000
SECOND_US = 1_000_000


class Load(StrEnum):
    """The behavior of the clients in an episode."""

    ANY = "any"  # The trial's load shape decides.
    STEADY = "steady"  # They send throughout.
    # They stop just before the first fault, because under load a node's last record is rarely an acknowledged one.
    AT_REST = "at-rest"
    # They pause before the first fault, because the next request would sync what a background task has left unsynced.
    IDLE = "idle"
    SINGLE_WRITES = "single-writes"  # Each write gets a key of its own, so that none repairs an interrupted one.
    VOLLEYS = "volleys"  # Several of them send at the same moment, mostly to one key and node.
    OVERWRITING_VOLLEYS = "overwriting-volleys"  # Those use few keys, so that the garbage starts compactions.
    AT_TRIGGERS = "at-triggers"  # They send a burst whenever a trigger has been armed.
    QUIET_RECOVERY = "quiet-recovery"  # They stop during the last fault, so that no new write repairs its target.
    READ_BACK = "read-back"  # They send throughout, and all registers are read afterwards.
    SERVED = "served"  # They send throughout, and the nodes that are up must acknowledge their writes.
    SERVED_SINGLE_WRITES = "served-single-writes"  # The same, and each write gets a key of its own.
    BACKLOG = "backlog"  # They send rapidly until the fault's `until` has counted its writes, and rest until it ends.
    BACKLOG_THEN_QUIET = "backlog-then-quiet"  # They also rest while its target catches up.
    # The same, but the target gets a second fault. If it stays behind, it gets a read and then one write, as in rounds.
    RELAPSE = "relapse"
    COHORT = "cohort"  # They have changed and read many objects before it, and may be idle during it.
    ONE_KEY = "one-key"  # They read and write a single key through every node, so that a repeated write shows.
    LARGE_VALUE = "large-value"  # They send throughout. One large value is written before, and read afterwards.


CHECKLIST_PURPOSE = "checklist"
LARGE_VALUE_BYTES = 2 << 20
BACKLOGS = (Load.BACKLOG, Load.BACKLOG_THEN_QUIET, Load.RELAPSE)
QUIET_LOADS = (Load.BACKLOG_THEN_QUIET, Load.RELAPSE, Load.QUIET_RECOVERY)  # No write may follow such an episode.
SERVED_LOADS = (Load.SERVED, Load.SERVED_SINGLE_WRITES)  # A majority must acknowledge writes during such an episode.


@dataclass(frozen=True, slots=True, kw_only=True)
class PlannedFault:
    """One fault of a plan. Times are in microseconds since the run began.

    Attributes:
        target: A selector such as "leader", or the ids of the nodes.
        settings: The values of the fault's fields.
        over_budget: Whether the fault may make more than a minority unavailable. This must be requested explicitly.
        when: An event that starts the fault. The wait for this event begins at `at_us`.
        until: The event that ends the fault before `duration_us` has passed.
        ordered: Whether the fault keeps its planned order and spacing relative to the other faults with this flag.
            If one of them starts or ends late, the later ones are postponed.
        episode: The number of the fault's episode. If all faults of a plan are ordered and have one, a run checks the
            cluster after each episode.
        episode_name: The name of that episode in the catalogue, such as "kill of all nodes".
        purpose: The kind of that episode, such as "storm", "chain" or "upgrade".
        load: What the clients do in that episode.
        flood: The number of further writes that spare clients send to the first target, or a storm's leader, at once.
        required: Whether a run that is late is extended for that episode.
        assumes_survival: Whether the fault is skipped if it would leave no majority, and the system or a checker may
            need one. The planner sets this where it exceeds the budget without having been asked to.
        requires_snapshot: Whether the fault is skipped unless a log line or a file of some node shows a snapshot.
        ending: Whether the fault keeps a minority away while the rest of its episode is healed. It begins before the
            episode's last faults end, and hits the largest minority that has its target. Its duration and its `until`
            count from the end of all other faults. The clients then read frequently, and a write must succeed.
        overlap_us: The time for which the episode's last faults remain after its `ending` has begun.
    """

    at_us: int
    duration_us: int
    kind: str
    target: Target | Role | tuple[int, ...]
    settings: Mapping[str, Any] = field(default_factory=dict)
    over_budget: bool = False
    when: Trigger | None = None
    until: Trigger | None = None
    ordered: bool = False
    episode: int | None = None
    episode_name: str = ""
    purpose: str = ""
    load: Load = Load.ANY
    flood: int = 0
    required: bool = False
    assumes_survival: bool = False
    requires_snapshot: bool = False
    ending: bool = False
    overlap_us: int = 0

    def __post_init__(self) -> None:
        if isinstance(self.kind, str):  # `by_name` reports any other type
            object.__setattr__(self, "kind", fault_name(self.kind))

    def build(self) -> Fault:
        """Return the fault object. Raises ValueError."""
        return build_fault(self.kind, self.settings)

    def broadened(self) -> PlannedFault:
        """Return this fault with the settings under which it is most likely to take effect."""
        return replace(self, settings={**self.settings, **by_name(self.kind).broadest})

    def parts(self) -> list[Fault]:
        """Return the fault object, or for a storm or rounds those that they may inject. Raises ValueError."""
        fault = self.build()
        if isinstance(fault, Rounds):
            return fault.parts
        if not isinstance(fault, Storm):
            return [fault]
        return [build_fault(reaction.kind, reaction.settings) for reaction in fault.rules]

    def has(self, trait: Trait) -> bool:
        return trait in by_name(self.kind).traits

    @property
    def kinds(self) -> tuple[str, ...]:
        """The kind of the fault, or for a storm or rounds those of the faults that they may inject."""
        if self.kind == Rounds.name:
            return tuple(part.name for part in self.parts())
        if by_name(self.kind) is not Storm:
            return (self.kind,)
        rules = (*self.settings.get("reactions", ()), *self.settings.get("script", ()))
        return tuple(dict.fromkeys(reaction["kind"] for reaction in rules))

    @property
    def triggers(self) -> tuple[Trigger, ...]:
        return tuple(trigger for trigger in (self.when, self.until) if trigger is not None)

    @property
    def snapshot_wait(self) -> SnapshotWait | None:
        return next((trigger.snapshot for trigger in self.triggers if trigger.snapshot), None)

    @property
    def needs(self) -> set[str]:
        """The capabilities that the fault and its triggers use."""
        return self.requirements | {trigger.needs for trigger in self.triggers if trigger.needs}

    @property
    def requirements(self) -> set[str]:
        """The capabilities that a cluster must have for this fault to run. Without one of them, it is skipped."""
        triggers = (trigger for trigger in self.triggers if trigger.otherwise == "skip")
        return {*(by_name(kind).needs for kind in self.kinds), *(trigger.needs for trigger in triggers)} - {""}

    def to_data(self) -> dict[str, Any]:
        """Return the fault as plain data for JSON or TOML."""
        return {
            "at_us": self.at_us,
            "duration_us": self.duration_us,
            "kind": self.kind,
            "target": list(self.target) if isinstance(self.target, tuple) else str(self.target),
            "settings": dict(self.settings),
            "over_budget": self.over_budget,
            **({"when": self.when.to_data()} if self.when else {}),
            **({"until": self.until.to_data()} if self.until else {}),
            **({"ordered": True} if self.ordered else {}),
            **({} if self.episode is None else {"episode": self.episode}),
            **({"episode_name": self.episode_name} if self.episode_name else {}),
            **({"purpose": self.purpose} if self.purpose else {}),
            **({} if self.load is Load.ANY else {"load": str(self.load)}),
            **({"flood": self.flood} if self.flood else {}),
            **({"required": True} if self.required else {}),
            **({"assumes_survival": True} if self.assumes_survival else {}),
            **({"requires_snapshot": True} if self.requires_snapshot else {}),
            **({"ending": True} if self.ending else {}),
            **({"overlap_us": self.overlap_us} if self.overlap_us else {}),
        }


def build_fault(kind: str, settings: Mapping[str, Any]) -> Fault:
    """Create a fault by name. Raises ValueError for an unknown setting or one of the wrong type."""
    fault = by_name(kind)
    for name in settings:
        if name not in fault.__struct_fields__:
            raise ValueError(f"{kind}: {unknown_name_message('setting', name, sorted(fault.__struct_fields__))}")
    try:
        built = msgspec.convert(dict(settings), fault)
    except msgspec.ValidationError as error:
        raise ValueError(f"{kind}: {explained(error, fault)}") from error
    for reaction in built.rules if isinstance(built, Storm) else ():
        if not build_fault(reaction.kind, reaction.settings).storm_weight:
            raise ValueError(f"{kind}: {reaction.kind} cannot be part of a storm, because it must not overlap")
    return built


@dataclass(frozen=True, slots=True)
class FaultPlan:
    """Faults in the order of their injection."""

    faults: tuple[PlannedFault, ...] = ()

    def to_data(self) -> list[dict[str, Any]]:
        """Return the plan as plain data for JSON or TOML."""
        return [fault.to_data() for fault in self.faults]

    def episodes(self) -> list[list[int]]:
        """Return the numbers of the faults of each episode, or [] unless the whole plan consists of episodes.

        Episodes that overlap count as one.
        """
        if any(fault.episode is None or not fault.ordered for fault in self.faults):
            return []
        episodes: list[list[int]] = []
        current = None
        end_us = -1
        for number, fault in enumerate(self.faults):
            if fault.episode != current and fault.at_us > end_us:
                episodes.append([])
            episodes[-1].append(number)
            current = fault.episode
            end_us = max(end_us, fault.at_us + fault.duration_us)
        return episodes

    def without_endings(self) -> FaultPlan:
        """Return the plan without each fault that has the key `ending`, and without the later ones of its episode."""
        kept, ended = [], set()
        for fault in self.faults:
            if fault.ending:
                ended.add(fault.episode)
            if fault.episode not in ended:
                kept.append(fault)
        return FaultPlan(tuple(kept))

    @property
    def is_from_catalogue(self) -> bool:
        """Whether the plan includes episodes from the catalogue. Only their faults have an episode name."""
        return any(fault.episode_name for fault in self.faults)

    @property
    def is_from_checklist(self) -> bool:
        return any(fault.purpose == CHECKLIST_PURPOSE for fault in self.faults)

    def require_nodes(self, count: int) -> None:
        """Raise ValueError if a fault names a node outside 1 to `count`."""
        for fault in self.faults:
            named = (fault.target, *(trigger.on for trigger in fault.triggers))
            for node in (node for nodes in named if isinstance(nodes, tuple) for node in nodes):
                if not 1 <= node <= count:
                    raise ValueError(f"{fault.kind}: there is no node {node}; the cluster has 1 to {count}")

    @classmethod
    def from_data(cls, data: Iterable[Mapping[str, Any]]) -> Self:
        """Parse a plan. Raises ValueError that names the fault and its problem."""
        faults = [_read(number, raw) for number, raw in enumerate(data)]
        plan = cls(tuple(sorted(faults, key=lambda fault: fault.at_us)))
        _require_sound_endings(plan)
        return plan


def _require_sound_endings(plan: FaultPlan) -> None:
    endings = [fault for fault in plan.faults if fault.ending]
    if endings and not plan.episodes():
        raise ValueError("the key `ending` requires that each fault of the plan has an `episode` and `ordered = true`")
    if len({fault.episode for fault in endings}) < len(endings):
        raise ValueError("only one fault of an episode can have the key `ending`")
    for fault in endings:
        if not fault.has(Trait.OUTAGE):
            raise ValueError(
                f"{fault.kind} keeps no node away, so it cannot be an `ending`; use kill, pause or isolate"
            )


@dataclass(frozen=True, slots=True, kw_only=True)
class Pace:
    """The timing of a plan: the ranges of fault durations (`on_us`) and of pauses between faults (`calm_us`)."""

    on_us: tuple[int, int]
    calm_us: tuple[int, int]


STEADY = Pace(on_us=(1_200_000, 1_800_000), calm_us=(600_000, 1_000_000))
# The pace of a series of crashes: about one per second. It takes that many to hit a bug between two disk writes.
RAPID = Pace(on_us=(200_000, 500_000), calm_us=(500_000, 800_000))
FIRST_AT_US = (500_000, 1_000_000)


@dataclass(frozen=True, slots=True)
class Choice:
    """A requested kind of fault and its target.

    If `target` is None, a target that suits the kind is chosen randomly.
    """

    kind: str
    target: Target | Role | None = None

    def has(self, trait: Trait) -> bool:
        return trait in by_name(self.kind).traits

    def is_a(self, fault: type[Fault]) -> bool:
        """Return whether it is this built-in fault, or a user's fault that extends it."""
        return built_in_of(self.kind) is fault


ALL_KINDS, NO_KINDS = "all", "none"  # accepted in place of a list of kinds


def every_kind(*, nodes: int, has: Collection[str]) -> tuple[str, ...]:
    """Return the names of the faults that a cluster supports, except those that must be requested explicitly.

    `nodes` is the size of the cluster, and `has` lists its capabilities.
    """
    return tuple(
        name
        for name, fault in FAULTS.items()
        if nodes >= fault.nodes_min and (not fault.needs or fault.needs in has) and not fault.explicit_only
    )


def parse_kinds(text: str) -> tuple[Choice, ...]:
    """Parse a list such as "partition,kill:leader,mine.py:Snapshots". Raises ValueError with the valid choices."""
    choices = []
    for word in filter(None, (part.strip() for part in text.split(","))):
        kind, _, target = word.partition(":")
        kind = fault_name(kind)
        if kind not in FAULTS and plugins.is_reference(word):
            kind, target = plugins.split(word)
        if by_name(kind) is Storm:
            raise ValueError(f"{word}: a storm consists of other faults; name those, as in kill,partition")
        if by_name(kind) is Rounds:
            raise ValueError(f"{word}: rounds consist of other faults, and require a plan (see --plan)")
        if target == Target.TRIGGER:
            raise ValueError(
                f"{word}: the target `trigger` requires a plan whose fault has the key `when` (see --plan)"
            )
        if target in AFTER_ANOTHER_FAULT:
            raise ValueError(f"{word}: the target `{target}` requires a plan with an earlier fault (see --plan)")
        try:
            choices.append(Choice(kind, parse_target(target) if target else None))
        except ValueError as error:
            raise ValueError(f"{kind}: {error}") from None
    return tuple(choices)


def require_support(choices: Sequence[Choice], nodes: int, tells_leader: bool) -> None:
    """Check that a cluster with this many nodes supports the requested faults.

    Raises ValueError if a fault needs more nodes. It is also raised if a fault's target depends on the leader and
    neither a status nor writes can show the leader (`tells_leader` is false).
    """
    for choice in choices:
        if choice.target in NEED_LEADER and not tells_leader:
            raise ValueError(
                f"{choice.kind}:{choice.target} requires the system to report its leader: add the method `status` to "
                f"its driver or [status] to its TOML file, or write {choice.kind} alone"
            )
        needed = by_name(choice.kind).nodes_min
        if nodes < needed:
            raise ValueError(f"{choice.kind} needs at least {needed} nodes; the cluster has {nodes}")


def plan_one(choice: Choice, at_us: int, pace: Pace, rng: Rng, tells_leader: bool) -> PlannedFault:
    """Plan one fault at the time `at_us`, with a random duration and random settings.

    The target is random too, unless `choice` specifies it.
    """
    fault = by_name(choice.kind)
    targets = [target for target in fault.targets if tells_leader or target not in NEED_LEADER]
    target = choice.target or rng.choice(targets)
    asked_for = choice.target in LEAVE_NO_MAJORITY
    return PlannedFault(
        at_us=at_us,
        duration_us=rng.integer(*(fault.duration_range_us or pace.on_us)),
        kind=choice.kind,
        target=target,
        settings=fault.draw(rng),
        over_budget=fault.over_budget or asked_for,
    )


def spare_faults(choices: Sequence[Choice], seed: int, tells_leader: bool) -> list[PlannedFault]:
    """Plan one fault of each requested kind, for use after the plan if no fault of that kind has taken effect.

    Unless a target was requested, it hits the leader, which is the busiest node, or the clients of every node.
    That includes faults that split the cluster, because the link between two followers may carry nothing.
    """
    spares = []
    for number, choice in enumerate(choices):
        kind = by_name(choice.kind)
        leader = Target.LEADER if tells_leader and {Target.LEADER, Target.HALF} & set(kind.targets) else None
        target = choice.target or (Target.ALL if kind.needs == "clients" else leader)
        fault = plan_one(Choice(choice.kind, target), 0, STEADY, Rng(seed).child(f"spare/{number}"), tells_leader)
        spares.append(fault.broadened())
    return spares


PLANNED_KEYS = tuple(key.name for key in fields(PlannedFault))  # The first four are required.


def _read(number: int, raw: Mapping[str, Any]) -> PlannedFault:
    where = f"fault {number} of the plan"
    for key in raw:
        if key not in PLANNED_KEYS:
            raise ValueError(f"{where}: {unknown_name_message('key', key, PLANNED_KEYS)}")
    missing = [key for key in PLANNED_KEYS[:4] if key not in raw]
    if missing:
        raise ValueError(f"{where} needs {', '.join(missing)}: {dict(raw)!r}")
    try:
        target = _target(raw["target"])
        for key in ("at_us", "duration_us", "overlap_us"):
            if key in raw and (type(raw[key]) is not int or raw[key] < 0):
                raise ValueError(f"{key} must be a whole number of microseconds, not {raw[key]!r}")
        if not isinstance(raw.get("settings", {}), Mapping):
            raise ValueError(f"settings must be a table, not {raw['settings']!r}")
        for key in ("over_budget", "ordered", "required", "assumes_survival", "requires_snapshot", "ending"):
            if not isinstance(raw.get(key, False), bool):
                raise ValueError(f"{key} must be true or false, not {raw[key]!r}")
        for key in ("episode", "flood"):
            if type(raw.get(key, 0)) is not int:
                raise ValueError(f"{key} must be a whole number, not {raw[key]!r}")
        for key in ("episode_name", "purpose"):
            if not isinstance(raw.get(key, ""), str):
                raise ValueError(f"{key} must be text, not {raw[key]!r}")
        if (load := raw.get("load", Load.ANY)) not in list(Load):
            raise ValueError(f"load must be one of {', '.join(Load)}, not {load!r}")
        triggers = {key: _trigger(key, raw[key]) for key in ("when", "until") if key in raw}
        if target is Target.TRIGGER and "when" not in triggers:
            raise ValueError("a fault with the target `trigger` requires the key `when`")
        parsed = {"target": target, "settings": dict(raw.get("settings", {})), "load": Load(load)}
        own_episode = {"ordered": True, "episode": number} if raw["kind"] == Rounds.name else {}
        planned = PlannedFault(**{**own_episode, **raw, **triggers, **parsed})
        planned.build()
    except ValueError as error:
        raise ValueError(f"{where}: {error}") from error
    return planned


def _trigger(key: str, written: object) -> Trigger:
    try:
        trigger = Trigger.from_data(written)
    except ValueError as error:
        raise ValueError(f"{key}: {error}") from error
    if key == "until" and (trigger.syscall or trigger.to_data().keys() & {"within_us", "otherwise"}):
        raise ValueError(
            "until: the keys `syscall`, `within_us` and `otherwise` apply only to `when`; remove them from `until`"
        )
    if key == "until" and trigger.site:
        raise ValueError("until: the key `site` applies only to `when`")
    return trigger


def _target(written: object) -> Target | Role | tuple[int, ...]:
    if isinstance(written, list | tuple) and written and all(type(node) is int for node in written):
        return tuple(dict.fromkeys(written))
    return parse_target(written, more=", or a list of nodes")
