"""Computes the lanes of the timeline: each node's role over time, and the active faults.

Invariant: a role is drawn only where a sample supports it. A lane is empty where samples are missing, and is marked
where the node did not respond.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass

from seatrial.fault_traits import Trait
from seatrial.harness.output.report.loading import FaultSpan, RunRecords
from seatrial.history import ENCLOSING, FaultEvent, Json, ProbePause, StatusSample

GROUPS_MAX = 8
STANDSTILLS_MAX = 50
POLL_NS_MAX = 500_000_000
NAME_CHARACTERS_MAX = 32
DOWN = "down"
TOOK_EFFECT = "took effect"
_OUTCOMES = {True: TOOK_EFFECT, False: "had no effect", None: "unknown"}
SAMPLE_GAP_NS_MAX = 3_000_000_000  # a status is recorded when it changes and at least every 2 s
_TICK_STEPS_NS = tuple(step * 10**power for power in range(6, 13) for step in (1, 2, 5))
FAMILY = {
    "partition": "network", "isolate": "network", "cut": "network", "oneway": "network", "one-way": "network",
    "latency": "network", "bandwidth": "network", "timeout": "network", "reset": "network", "flapping": "network",
    "bridge": "network", "majorities": "network", "packet": "network", "reorder": "network",
    "kill": "process", "terminate": "process", "restart": "process", "pause": "pause",
}  # fmt: skip
_FAMILY_OF_TRAIT = {Trait.STOPS_PROCESS: "process", Trait.FREEZES_PROCESS: "pause", Trait.CUTS_LINKS: "network"}


@dataclass(slots=True)
class Segment:
    """An interval in which a node had one role in one group."""

    begin_ns: int
    end_ns: int
    role: str
    term: int | None


@dataclass(frozen=True, slots=True)
class Lane:
    """One node's roles in one Raft group, and the times at which its term increased."""

    group: str
    segments: tuple[Segment, ...]
    terms: tuple[tuple[int, int], ...]  # (time_ns, term)


class FaultRow:
    """A fault as the page shows it. One that was never healed lasts until `end_ns`, the end of the run."""

    def __init__(self, span: FaultSpan, end_ns: int) -> None:
        began, ended = span.began, span.healed or span.began
        self.id = began.id
        self.kind = began.fault
        self.family = _family(began)
        self.description = began.description.removeprefix(f"{began.fault} ")
        if began.fault in ENCLOSING:
            self.description = "the group of the faults that follow"
        self.text = began.description
        self.targets = began.targets
        self.healed = span.healed is not None
        self.skipped = began.type == "skip"
        self.begin_ns = min(began.onset_ns, end_ns)
        self.end_ns = min(ended.time_ns, end_ns) if self.healed or self.skipped else end_ns
        self.outcome = "skipped" if self.skipped else _OUTCOMES[ended.bit if self.healed else None]
        self.reason = ended.reason or began.reason or ""
        self.evidence = tuple((name, _plain(value)) for name, value in (ended.evidence or began.evidence or {}).items())

    @property
    def acts(self) -> bool:
        """Whether this row is an injected fault, and not a skipped one or a storm, which only groups other faults."""
        return not self.skipped and self.kind not in ENCLOSING


@dataclass(frozen=True, slots=True)
class OwnPause:
    """An interval in which Seatrial, and neither a fault nor the system, kept nodes or clients from working."""

    begin_ns: int
    end_ns: int
    nodes: tuple[int, ...]
    label: str
    text: str


def own_pauses(records: RunRecords) -> list[OwnPause]:
    """Return the pauses of the probes, and the longest intervals in which the harness was stalled."""
    pauses = []
    for one in records.pauses:
        who = f"node {one.nodes[0]}" if len(one.nodes) == 1 else "all nodes"
        text = f"Seatrial paused {who} {one.purpose}. This is not a fault."
        pauses.append(
            OwnPause(one.time_ns, _seen_again_ns(one, records.statuses), one.nodes, f"Seatrial paused {who}", text)
        )
    for still in sorted(records.standstills, key=lambda still: still.time_ns - still.end_ns)[:STANDSTILLS_MAX]:
        cause = f"blocked by {still.place}" if still.place else "suspended or starved of CPU"
        text = f"Seatrial was {cause}, so it sent no requests and read no statuses."
        pauses.append(OwnPause(still.time_ns, still.end_ns, (), "Seatrial was stalled", text))
    return sorted((one for one in pauses if one.begin_ns < records.end_ns), key=lambda one: one.begin_ns)


def _seen_again_ns(pause: ProbePause, statuses: Sequence[StatusSample]) -> int:
    """Return when the paused nodes had all answered the next poll. Until then, their lanes show no response."""
    next_samples: dict[int, StatusSample] = {}
    for sample in statuses:
        if pause.end_ns <= sample.time_ns <= pause.end_ns + POLL_NS_MAX and sample.node in pause.nodes:
            next_samples.setdefault(sample.node, sample)
    return max((one.time_ns for one in next_samples.values() if one.role is not None), default=pause.end_ns)


def _family(fault: FaultEvent) -> str:
    """Return the class that determines a fault's colour."""
    by_trait = (family for trait, family in _FAMILY_OF_TRAIT.items() if trait in (fault.traits or ()))
    first_word = fault.fault.split("-")[0]  # The fault's name decides if none of its traits does.
    return next(by_trait, FAMILY.get(first_word, "other"))


def group_names(statuses: Sequence[StatusSample]) -> tuple[str, ...]:
    """Return every group that some node reported: metadata and kv first, then the others in natural order."""
    found = {sample.group for sample in statuses if sample.role is not None}
    first = {"metadata": 0, "kv": 1}
    return tuple(sorted(found, key=lambda g: (first.get(g, 2), [_natural(part) for part in re.split(r"(\d+)", g)])))


def _natural(part: str) -> tuple[int, int, str]:
    return (0, int(part), "") if part.isdigit() else (1, 0, part)


def short_name(name: str) -> str:
    """Shorten a name to fit a lane. Both ends are kept, because topic names often differ only there."""
    if len(name) <= NAME_CHARACTERS_MAX:
        return name
    behind = NAME_CHARACTERS_MAX // 2
    return f"{name[: NAME_CHARACTERS_MAX - behind - 1]}…{name[-behind:]}"


def node_lanes(statuses: Sequence[StatusSample], nodes: Sequence[int], end_ns: int) -> dict[int, list[Lane]]:
    """Return each node's lanes for the first GROUPS_MAX groups."""
    groups = group_names(statuses)[:GROUPS_MAX]
    samples: dict[tuple[int, str], list[StatusSample]] = {(n, g): [] for n in nodes for g in groups}
    for sample in statuses:
        # An unresponsive node is down in every group.
        for group in groups if sample.role is None else (sample.group,):
            if (sample.node, group) in samples:
                samples[sample.node, group].append(sample)
    return {node: [_lane(group, samples[node, group], end_ns) for group in groups] for node in nodes}


def _lane(group: str, samples: Sequence[StatusSample], end_ns: int) -> Lane:
    segments: list[Segment] = []
    terms: list[tuple[int, int]] = []
    highest = 0
    for place, sample in enumerate(samples):
        following = samples[place + 1].time_ns if place + 1 < len(samples) else end_ns
        until = min(following, sample.time_ns + SAMPLE_GAP_NS_MAX, end_ns)
        role = sample.role or DOWN
        last = segments[-1] if segments else None
        if last is not None and last.role == role and last.end_ns == sample.time_ns and last.term == sample.term:
            last.end_ns = until
        else:
            segments.append(Segment(sample.time_ns, until, role, sample.term))
        if sample.term is not None and sample.term > highest:
            terms.append((sample.time_ns, sample.term))
            highest = sample.term
    return Lane(group, tuple(segments), tuple(terms))


def has_terms(statuses: Sequence[StatusSample]) -> bool:
    """Return whether the system reports election terms. Leader changes cannot be counted without them."""
    return any(sample.term is not None for sample in statuses)


def leader_changes(statuses: Sequence[StatusSample]) -> int:
    """Count how often a group was seen with a leader of a higher term than before."""
    seen: dict[str, int] = {}
    changes = 0
    for sample in statuses:
        if sample.role == "leader" and sample.term is not None and sample.term > seen.get(sample.group, 0):
            changes += sample.group in seen
            seen[sample.group] = sample.term
    return changes


def levels(faults: Sequence[FaultRow]) -> list[list[FaultRow]]:
    """Arrange the faults in as few rows as possible without overlaps."""
    rows: list[list[FaultRow]] = []
    for fault in sorted(faults, key=lambda f: f.begin_ns):
        free = next((row for row in rows if row[-1].end_ns <= fault.begin_ns), None)
        if free is None:
            rows.append([fault])
        else:
            free.append(fault)
    return rows


def axis_ticks(end_ns: int) -> list[int]:
    """Return about eight round times starting at 0, in nanoseconds."""
    step = next((s for s in _TICK_STEPS_NS if end_ns / s <= 9), end_ns)
    return list(range(0, end_ns + 1, step))


def _plain(value: Json) -> str:
    if isinstance(value, bool) or value is None:
        return {True: "yes", False: "no", None: "none"}[value]
    if isinstance(value, int):
        return f"{value:,}" if abs(value) >= 100_000 else str(value)
    if isinstance(value, dict):
        return ", ".join(f"{name} {_plain(item)}" for name, item in value.items())
    if isinstance(value, list | tuple):
        return ", ".join(_plain(item) for item in value)
    return str(value)
