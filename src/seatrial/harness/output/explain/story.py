"""Tells how each problem of a run came about: the faults and elections before it, and the node that went wrong.

Invariant: each step states one record of the run, at that record's time. No step is later than the problem.
"""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import groupby, takewhile
from typing import Final, NamedTuple

from msgspec import structs

from seatrial.checkers.access import DECLARED_CHANGE, DECLARED_READ, is_particular
from seatrial.checkers.answers.drawn import describe
from seatrial.checkers.answers.log import PREFIX
from seatrial.checkers.base import Anomaly, Evidence, Verdict
from seatrial.checkers.problems import NO_RECOVERY, Problem
from seatrial.fault_traits import Trait
from seatrial.harness.faults.rounds import played_in
from seatrial.harness.output.explain.affected import Affected, Fate, affected_groups, cited_operations
from seatrial.harness.output.explain.complaint import LoggedErrors, harmed_nodes
from seatrial.harness.output.explain.divergence import REPLICA_DIVERGENCE, divergence_of
from seatrial.harness.output.explain.elections import Election, Elections
from seatrial.harness.output.explain.hangs import first_hung_request
from seatrial.harness.output.explain.round_story import told_rounds
from seatrial.harness.output.explain.stalled_nodes import stalled_nodes
from seatrial.harness.output.explain.timing import FaultSpan, spans_of
from seatrial.harness.output.log_lines import LogLine
from seatrial.harness.output.report.summary import Step, Story
from seatrial.history import History, Op, OpType, StatusSample
from seatrial.text.wording import node_names

FAULTS_MAX: Final = 12
CHANGES_MAX: Final = 16
OUTCOMES: Final = {OpType.OK: "", OpType.FAIL: ", rejected", OpType.INFO: ", with an unknown outcome"}
STATUSES_MAX: Final = 8
VALUE_CHARACTERS: Final = 24
BEFORE_STATUS_NS: Final = 1_000_000_000  # A status shows an event at most this late.
INTERRUPTED_NS: Final = 10_000_000_000  # A client gives up on an interrupted request within this time.
# The operation at which a node went wrong, by preference.
FATES: Final = (Fate.LOST, Fate.DIVERGED, Fate.STALE, Fate.DUPLICATED)


class Onset(NamedTuple):
    """The node that went wrong, a time shortly before it did, and the operations or steps that show it."""

    node: int | None = None
    time_ns: int | None = None
    operations: Sequence[tuple[Fate | None, Affected]] = ()
    wrong: Affected | None = None
    steps: Sequence[Step] = ()


def stories_of(
    problems: Sequence[Problem],
    verdicts: Sequence[Verdict],
    evidence: Evidence,
    logged: Iterable[Election] = (),
    read_logs: Callable[[], Sequence[LogLine]] = tuple,
) -> list[Story]:
    """Return a story for each problem. `logged` holds the elections that the nodes' logs show."""
    if not problems:
        return []
    elections = Elections(evidence, logged)
    spans = [span for span in spans_of(evidence.faults) if span.injected.targets]  # A storm itself has no targets.
    errors = LoggedErrors(read_logs(), evidence)
    stories = []
    for problem in problems:
        story = _story_of(problem, problems, verdicts, evidence, spans, elections)
        complaint = errors.complaint_of(harmed_nodes(problem, verdicts, evidence), story.seen_ns)
        nodes = stalled_nodes(problem, evidence, spans, errors)
        stories.append(structs.replace(story, complaint=complaint, stalled_nodes=nodes))
    return stories


def _story_of(
    problem: Problem,
    problems: Sequence[Problem],
    verdicts: Sequence[Verdict],
    evidence: Evidence,
    spans: Sequence[FaultSpan],
    elections: Elections,
) -> Story:
    onset = _onset_of(problem, verdicts, evidence, spans)
    responses_ns = [operation.response.time_ns for _, operation in onset.operations]
    end_ns = max([_seen_ns(problem), *responses_ns])
    earlier = [span for span in spans if span.begin_ns <= end_ns]
    focus_ns = evidence.duration_ns if onset.time_ns is None else onset.time_ns
    told = sorted(earlier, key=lambda span: abs(span.begin_ns - focus_ns))[:FAULTS_MAX]
    told += [span for span in earlier if span.injected.has(Trait.CHANGES_MEMBERS) and span not in told]  # They last.
    names_members = any(span.injected.has(Trait.CHANGES_MEMBERS) for span in earlier)
    elected = elections.until(end_ns)
    truncations = [step for step in _truncations(evidence.statuses) if step.time_ns <= end_ns]
    is_eventful = bool(told) or any(one.time_ns > BEFORE_STATUS_NS for one in elected) or len(elected) > 1
    # The other fields and objects of the declared reads are findings of their own, and no steps towards this one.
    others = [other for other in problems if other is not problem and not (problem.keys and other.keys)]
    steps = [
        *(_step_of_fault(span, end_ns, evidence, names_members=names_members) for span in told),
        *(_nearest_changes(elected, truncations, focus_ns) if is_eventful else ()),
        *onset.steps,
        *(_step_of_operation(fate, operation) for fate, operation in onset.operations),
        *_changes_of_object(problem, evidence.history, end_ns),
        *(_step_of_problem(other) for other in others if _seen_ns(other) < end_ns),
    ]
    return Story(
        signature=problem.signature,
        node=onset.node,
        onset_ns=onset.time_ns,
        op=onset.wrong.request.index if onset.wrong else None,
        harm_ns=onset.wrong.response.time_ns if onset.wrong else problem.time_ns,
        steps=tuple(sorted(steps, key=lambda step: step.time_ns)),
        omitted_faults=len(earlier) - len(told),
        rounds=_rounds_of(evidence, spans, end_ns),
        seen_ns=None if end_ns == math.inf else int(end_ns),
    )


def _rounds_of(evidence: Evidence, spans: Sequence[FaultSpan], end_ns: float) -> tuple[str, ...]:
    """Return a line for each round until a time and for their ending, or none if there were other faults."""
    others = [span for span in spans if span.begin_ns <= end_ns and span.injected.round is None]
    if others and not others[0].injected.is_ending:
        return ()
    healed_ns = max((span.end_ns for span in spans), default=math.inf)
    ending = [_step_of_fault(span, end_ns, evidence, names_members=False).text for span in others]
    return told_rounds(played_in(evidence.faults), end_ns, healed_ns, ending)


def _nearest_changes(elections: Sequence[Election], truncations: Sequence[Step], focus_ns: int) -> list[Step]:
    """Return the elections just before and after a time, and as many of the other changes near it as fit."""
    steps = [one.as_step() for one in elections]
    earlier = sum(step.time_ns <= focus_ns for step in steps)
    adjacent = steps[max(0, earlier - 1) : earlier + 1]
    ranked = sorted([*steps, *truncations], key=lambda step: (step not in adjacent, abs(step.time_ns - focus_ns)))
    return ranked[:STATUSES_MAX]


def _changes_of_object(problem: Problem, history: History, end_ns: float) -> list[Step]:
    """Return the last changes that were sent to the object of a problem. Equal neighbors share a step."""
    if not problem.keys:
        return []
    changes = []
    for response, request in history.answered():
        if request is None or request.key != PREFIX + problem.keys[0] or request.time_ns > end_ns:
            continue
        if request.f.startswith(DECLARED_CHANGE):
            text = f"{request.f.removeprefix(DECLARED_CHANGE)}({describe(request.value)}){OUTCOMES[response.type]}"
            changes.append(Step(time_ns=request.time_ns, text=text))
    steps = []
    for text, (first, *others) in groupby(changes, key=lambda step: step.text):
        steps.append(Step(time_ns=first.time_ns, text=f"{text}, {1 + len(others)} times") if others else first)
    return steps[-CHANGES_MAX:]


def _seen_ns(problem: Problem) -> float:
    """Return the time of the observation. That of a loss is the end of the run, whose final reads show it."""
    return math.inf if problem.seen_ns is None else problem.seen_ns


def _onset_of(problem: Problem, verdicts: Sequence[Verdict], evidence: Evidence, spans: Sequence[FaultSpan]) -> Onset:
    if problem.signature.anomaly == NO_RECOVERY:
        request = first_hung_request(evidence.history, evidence.faults)
        return Onset(problem.node, request.time_ns if request else None)
    for verdict in verdicts:
        for anomaly in verdict.anomalies:
            if (str(anomaly.name), str(anomaly.message)) == (problem.signature.anomaly, problem.message):
                in_history = _onset_in_history(anomaly, verdict, evidence)
                return in_history or _onset_on_node(problem, anomaly, evidence, spans)
    return Onset(problem.node, problem.time_ns)


def _onset_in_history(anomaly: Anomaly, verdict: Verdict, evidence: Evidence) -> Onset | None:
    """Return the start of the operation that went wrong, or else of the last one that the anomaly cites."""
    alone = Verdict(checker=verdict.checker, validity=verdict.validity, anomalies=(anomaly,))
    groups = affected_groups(alone, evidence.history)
    firsts = {group.symptom: group.operations[0] for group in groups if group.operations}
    if wrong := next((firsts[fate] for fate in FATES if fate in firsts), None):
        return Onset(wrong.node, wrong.request.time_ns, [*firsts.items()], wrong)
    cited = sorted(cited_operations([anomaly], evidence.history).values(), key=lambda one: one.response.index)
    if not cited:
        return None
    wrong = next((one for one in cited if one.response.time_ns == anomaly.time_ns), cited[-1])
    return Onset(wrong.node, wrong.request.time_ns, [(None, wrong)], wrong)


def _onset_on_node(problem: Problem, anomaly: Anomaly, evidence: Evidence, spans: Sequence[FaultSpan]) -> Onset:
    """Return the last time at which the node seemed right, or else the time of a later crash that it recovered from."""
    if problem.time_ns is None:
        return Onset(problem.node)
    nodes, since_ns = [problem.node], max(0, problem.time_ns - BEFORE_STATUS_NS)
    steps = []
    if anomaly.name == REPLICA_DIVERGENCE and (divergence := divergence_of(anomaly, evidence.statuses)):
        nodes, since_ns = list(divergence.nodes), divergence.agreed_ns
        difference = "alone differs from the others" if len(nodes) == 1 else "differ from each other"
        steps = [Step(time_ns=divergence.differed_ns, text=f"{node_names(divergence.nodes)} {difference}")]
    if problem.keys:  # Either of the two nodes whose answers differ may be the wrong one.
        nodes, since_ns = list(reversed(anomaly.detail["nodes"])), anomaly.detail.get("first_ns", 0)
    for span in reversed(spans):
        stopped = [node for node in nodes if node in span.injected.targets]
        if span.is_crash and stopped and since_ns <= span.end_ns <= problem.time_ns:
            return Onset(stopped[0], span.begin_ns, steps=steps)
    return Onset(problem.node if problem.node in nodes else nodes[0], since_ns, steps=steps)


def _step_of_fault(span: FaultSpan, end_ns: float, evidence: Evidence, *, names_members: bool) -> Step:
    event = span.injected
    text = event.description
    if span.healed is not None and span.end_ns <= end_ns and not event.has(Trait.CHANGES_MEMBERS):
        text += f", until {span.end_ns / 1e9:.3f} s"
    if event.held_call:
        text += f", while a thread of node {event.held_node} is held at {event.held_call}"
        if span.is_crash and (interrupted := _interrupted_operations(span, evidence.history)):
            text += f" during {' and '.join(interrupted)}"
    elif trigger := (event.evidence or {}).get("trigger"):
        text += f", after {trigger}"
    if event.is_ending:
        text = f"keep {node_names(event.targets)} away, and heal all other nodes: {text}"
    if names_members:
        text += f" ({evidence.members_at(event.time_ns).describe()})"
    return Step(time_ns=span.begin_ns, text=text, fault=event.id, end_ns=span.healed.time_ns if span.healed else None)


def _interrupted_operations(span: FaultSpan, history: History) -> list[str]:
    """Return the names of the particular operations that the held node had been sent, and did not acknowledge."""
    held_ns = (span.injected.evidence or {}).get("triggered_ns", span.begin_ns)
    first_events: dict[int, Op] = {}  # by client
    for op in takewhile(lambda op: op.time_ns < held_ns + INTERRUPTED_NS, history.since(held_ns)):
        first_events.setdefault(op.client, op)
    unanswered = [op for op in first_events.values() if op.type is OpType.INFO and op.node == span.injected.held_node]
    names = {op.f for op in unanswered if is_particular(op)}
    return sorted(name.removeprefix(DECLARED_CHANGE).removeprefix(DECLARED_READ) for name in names)


def _truncations(statuses: Iterable[StatusSample]) -> Iterator[Step]:
    """Yield each status in which a node's log is shorter than in its previous one."""
    lengths: dict[tuple[int, str], int] = {}
    for sample in statuses:
        if sample.last_index is None:
            continue
        before = lengths.get((sample.node, sample.group), 0)
        lengths[sample.node, sample.group] = sample.last_index
        if sample.last_index < before:
            text = f"node {sample.node} reports that its last index is {sample.last_index:,}, down from {before:,}"
            yield Step(time_ns=sample.time_ns, text=text)


def _step_of_operation(fate: Fate | None, operation: Affected) -> Step:
    request, response = operation.request, operation.response
    subject = "the cluster" if operation.node is None else f"node {operation.node}"
    verb = "acknowledges" if operation.is_acknowledged_write else "answers"
    action = f"{subject} {verb}" if response.type is OpType.OK else f"a client gets the outcome `{response.type}` for"
    value = json.dumps(response.value, default=repr)
    value = value if len(value) <= VALUE_CHARACTERS else f"{value[: VALUE_CHARACTERS - 1]}…"
    what = " ".join(filter(None, (request.f, request.key, value)))
    named = f"the {fate.value} " if fate else ""
    text = f"{action} {named}({what}), sent at {request.time_ns / 1e9:.3f} s"
    return Step(time_ns=response.time_ns, text=text, op=response.index, node=operation.node, label=fate and fate.value)


def _step_of_problem(problem: Problem) -> Step:
    return Step(time_ns=problem.time_ns or 0, text=f"{problem.signature.anomaly}: {problem.describe()}")
