"""The rules that each kind of fault must have taken effect, and that each part of a plan must have an outcome."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

import msgspec

from seatrial.assumptions import how_to_set
from seatrial.checkers.access import access_of
from seatrial.checkers.base import Evidence
from seatrial.checkers.problems import Omission, OmissionKind
from seatrial.fault_traits import HALTING, Trait
from seatrial.harness.cluster.cues import CueKind
from seatrial.harness.cluster.survival import NOT_TESTED
from seatrial.harness.faults.machine import DiskFull, PowerFailure
from seatrial.harness.faults.messages import describe_unmatched_types
from seatrial.harness.faults.plan import FaultPlan, Load
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.storm import RuleOutcome, Step, Storm
from seatrial.history import FaultEvent, OpType
from seatrial.text.plain_words import fault_label

PARTS_NAMED_MAX: Final = 3
NEED_WRITES: Final = (DiskFull.name, PowerFailure.name)
USE_DATA_DIRECTORY: Final = (
    "make the nodes store their data in {data_dir}, or, if they keep it only in memory, omit that fault and "
    + how_to_set("survives_on_all_nodes", "[]")
)


@dataclass(frozen=True, slots=True, kw_only=True)
class PlanPart:
    """A planned fault, or a reaction or a step of a planned storm.

    Attributes:
        fault: The id of the fault or the storm.
        rule: For a reaction or a step, its index in `Storm.rules`.
        is_idle_by_design: Whether it hits a recovery, which gives the node its work while the clients rest.
    """

    name: str
    kind: str
    fault: int
    rule: int | None = None
    is_step: bool = False
    is_generated: bool = False
    is_idle_by_design: bool = False


def parts_of(plan: FaultPlan) -> list[PlanPart]:
    """Return the parts that a run must account for. A generated storm's reactions are only chances of a fault."""
    parts = []
    for number, planned in enumerate(plan.faults):
        fault = planned.build()
        whole = PlanPart(
            name=f"the {fault_label(fault.name)} at {planned.at_us / 1e6:g} s",
            kind=fault.name,
            fault=number,
            is_generated=bool(planned.purpose),
            is_idle_by_design=planned.load is Load.RELAPSE,
        )
        parts.append(whole)
        if isinstance(fault, Storm):
            parts += [part for part in _parts_of_storm(fault, whole) if part.is_step or not part.is_generated]
    return parts


def _parts_of_storm(storm: Storm, whole: PlanPart) -> Iterator[PlanPart]:
    for index, rule in enumerate(storm.rules):
        is_step = isinstance(rule, Step)
        label = f"step {index - len(storm.reactions) + 1}" if is_step else f"reaction {index + 1}"
        kind = by_name(rule.kind).name
        yield replace(whole, name=f"{label} ({kind}) of {whole.name}", kind=kind, rule=index, is_step=is_step)


def unmet_parts(parts: Sequence[PlanPart], evidence: Evidence) -> Iterator[str]:
    """Yield a sentence for each way in which a run fell so far short of its plan that it is not a pass."""
    faults = evidence.faults
    too_early = _crashes_before_any_write(evidence) if parts else []
    injected_kinds = {event.fault for event in faults if event.type == "inject"}
    sentences = []
    for part, outcome in _not_injected(parts, faults):
        if outcome is None:
            sentences.append(f"{part.name} has no outcome in faults.jsonl")
        elif part.is_step and not outcome.reason:
            sentences.append(f"{part.name} was not reached: move it earlier, or lengthen them and the trial")
        elif part.is_step and part.kind not in injected_kinds:
            sentences.append(f"{part.name} was not injected: {outcome.reason}")
        elif part.kind in too_early and part.rule is None:
            sentences.append(
                f"{part.name} was not injected ({outcome.reason}), and no other {part.kind} followed a write"
            )
    yield from _abridged(sentences)


def omissions_of_plan(parts: Sequence[PlanPart], evidence: Evidence) -> Iterator[Omission]:
    """Yield the parts of a plan that were not injected or had no effect, and the crashes that preceded all writes."""
    missed = [
        f"{part.name} ({outcome.reason or 'it was never due'})"
        for part, outcome in _not_injected(parts, evidence.faults)
        if outcome is not None
    ]
    if missed:
        yield Omission(f"not injected: {', '.join(_abridged(missed))}", OmissionKind.FAULT, "plan")
    if all(part.is_generated for part in parts):
        return
    if ineffective := list(_without_effect(evidence.faults)):
        yield Omission(f"not tested: {'; '.join(_abridged(ineffective))}", OmissionKind.FAULT, "effects")
    for kind in _crashes_before_any_write(evidence):
        text = f"not tested: whether data survives {kind}, which came before the first acknowledged write"
        yield Omission(f"{text} (plan it later)", OmissionKind.FAULT, f"{kind} with data")


def _without_effect(faults: Sequence[FaultEvent]) -> Iterator[str]:
    """Describe each fault, or type in a filter, that had no effect. `missing_effect` reports a kind that had none."""
    effective_kinds = {event.fault for event in faults if event.bit}
    heals = {event.id: event for event in faults if event.type == "heal" and event.fault in effective_kinds}
    for injection in (event for event in faults if event.type == "inject" and event.id in heals):
        heal = heals[injection.id]
        if heal.bit is False:
            note = (heal.evidence or {}).get("note")
            why = f" ({note})" if note else ""
            yield f"'{heal.description}' at {injection.time_ns / 1e9:.1f} s, which had no observable effect{why}"
        elif unmatched := describe_unmatched_types(heal):
            yield unmatched


def _not_injected(
    parts: Sequence[PlanPart], faults: Sequence[FaultEvent]
) -> Iterator[tuple[PlanPart, RuleOutcome | None]]:
    """Yield each part that was not injected, with its outcome if the record has one."""
    last_events = {event.id: event for event in faults}
    for part in parts:
        event = last_events.get(part.fault)
        if event is None or event.type == "skip":
            if part.rule is None:  # A storm that never began stands for its rules.
                yield part, None if event is None else RuleOutcome(injected=0, reason=event.reason or "")
        elif part.rule is not None:
            outcome = _outcome_of_rule(event, part.rule)
            if outcome is None or not outcome.injected:
                yield part, outcome


def _outcome_of_rule(storm: FaultEvent, index: int) -> RuleOutcome | None:
    rules = storm.rules or []
    return msgspec.convert(rules[index], RuleOutcome) if index < len(rules) else None


def _abridged(texts: Sequence[str]) -> list[str]:
    others = len(texts) - PARTS_NAMED_MAX
    return [*texts[:PARTS_NAMED_MAX], f"and {others} more"] if others > 0 else list(texts)


def _crashes_before_any_write(evidence: Evidence) -> list[str]:
    """Return the kinds of fault that stop a process, and were last injected before a write was acknowledged."""
    crashes = (event for event in evidence.faults if event.type == "inject" and event.has(Trait.STOPS_PROCESS))
    last_ns = {event.fault: event.time_ns for event in crashes}
    for op in evidence.history if last_ns else ():
        if op.type is OpType.OK and access_of(op) != "read":
            return [kind for kind, time_ns in last_ns.items() if time_ns < op.time_ns]
    return []


def cues_in(faults: Sequence[FaultEvent]) -> Iterator[str]:
    """Yield the kind of each event of the cluster that started a fault. Outside a storm, that is "trigger"."""
    for event in faults:
        if event.type != "inject":
            continue
        if event.struck:
            cue = event.struck["step"]["on"]
            if cue not in (CueKind.CLOCK, CueKind.START):
                yield cue
        elif "trigger" in (event.evidence or {}):
            yield "trigger"


def missing_effect(
    kind: str,
    faults: Sequence[FaultEvent],
    *,
    if_absent: str = "",
    if_ineffective: str = "",
    counts_active_outages: bool = False,
) -> str:
    """Return why the events do not show that a fault of this kind took effect, or "" if they do.

    Args:
        if_absent: The end of the sentence "no KIND was injected".
        if_ineffective: The advice for a fault that had no effect, if its evidence has no note.
        counts_active_outages: Whether a fault that halts a process counts before it is healed.
    """
    events = [event for event in faults if event.fault == kind]
    injected = {event.id for event in events if event.type == "inject"}
    if not injected:
        return f"no {kind} was injected{if_absent}"
    heals = [event for event in events if event.type == "heal" and event.id in injected]
    if any(heal.bit for heal in heals):
        return ""
    if counts_active_outages and len(heals) < len(injected):
        if _halts_at_once(events[0]):
            return ""
        return f"{kind} is still active, so its effect is unknown; heal it before the check"
    notes = ((event.evidence or {}).get("note") for event in events)
    explanation = next(filter(None, notes), if_ineffective)
    if kind in NEED_WRITES and heals and all("unused" in (heal.evidence or {}) for heal in heals):
        explanation += f"; {USE_DATA_DIRECTORY}"
    return f"no {kind} had an observable effect" + (f": {explanation}" if explanation else "")


def objection_to(event: FaultEvent) -> str:
    """Return the event's note on a failure that was not tested, or "" if it has none.

    The harness avoids a failure that the system is not known to survive, such as the loss of a majority. The note names
    that failure and gives the reason.
    """
    return str((event.evidence or {}).get(NOT_TESTED, ""))


def _halts_at_once(event: FaultEvent) -> bool:
    """Return whether the fault stops or freezes a process without waiting for load, so it takes effect at once."""
    halts = any(map(event.has, HALTING))
    return halts and event.has(Trait.WORKS_WHEN_IDLE)
