"""Examines the records of one run of a search: the faults before each problem, and what the run reached."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

import msgspec

from seatrial.checkers.base import Evidence
from seatrial.checkers.operations import COMPARED_OBJECTS
from seatrial.checkers.problems import Doubt, DoubtKind, Harm, Problem
from seatrial.engine.coverage import Coverage
from seatrial.harness.cluster.logs import LINE_MAX, message_of
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.output.log_lines import (
    LoggedError,
    LogLine,
    first_of_each_template,
    logged_errors,
    read_logs,
    template_of,
)
from seatrial.harness.output.report.summary import RunSummary, Story
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.search.findings.effects import fatal_kinds, has_deposed_leader, majority_stops
from seatrial.harness.search.findings.item_evidence import ItemEvidence, Needs
from seatrial.harness.search.findings.stalls import STALLS, Stall, stall_between
from seatrial.harness.trial.judge.conditions import NODES_TOOK_PART
from seatrial.harness.trial.judge.departures import ENGINE
from seatrial.harness.trial.judge.timeline import Timeline
from seatrial.harness.trial.settings.model import Trial
from seatrial.history import FaultEvent, StatusSample

NEW_LINES_MAX: Final = 200  # of one failure
_NUMBER: Final = re.compile(r"\d+")


class Failure(msgspec.Struct, frozen=True, kw_only=True):
    """One problem of a run, with the faults that preceded it.

    Attributes:
        events: The injections of the episodes up to the one that showed it, by episode.
        lines: The kinds of log line that first appeared in the last of those episodes, or later, by their templates.
        explanation: What the run's verdict says about the affected operations, or "".
        majority_stops: The kinds of fault that have stopped most of the nodes at once.
        fatal_kinds: The kinds of fault, such as a disk error, that have ended a process abruptly in its run.
        stall: What the nodes did while no write succeeded, if its problem is of that kind and the statuses tell.
    """

    problem: Problem
    events: Sequence[Sequence[FaultEvent]] = ()
    lines: Mapping[str, LogLine] = {}
    explanation: str = ""
    story: Story | None = None
    has_deposed_leader: bool = False
    majority_stops: tuple[str, ...] = ()
    fatal_kinds: tuple[str, ...] = ()
    stall: Stall | None = None

    @property
    def faults(self) -> list[FaultEvent]:
        """The injections, without those of the storms themselves, which have no targets."""
        return [event for events in self.events for event in events if event.targets]

    @property
    def kinds(self) -> tuple[str, ...]:
        return tuple(sorted({event.fault for event in self.faults}))


class Examination(msgspec.Struct, frozen=True, kw_only=True):
    """The facts about one run that a search needs beside its result.

    Attributes:
        failures: One for each problem that the system does not document.
        unproven_outages: Those that did not get the full wait. They are no failures.
        events: Those of its faults, if it has failures.
        routine: The templates of the log lines that it had before any failure.
        exceptions: The programming errors that nodes have caught and logged. They do not affect the verdict.
        item: The evidence for its item of the checklist, if it has one.
        files: Those on which it has depended, if that evidence is complete and they are all known.
    """

    failures: list[Failure] = []
    unproven_outages: list[Failure] = []
    events: list[FaultEvent] = []
    episodes: int = 0
    situations: list[str] = []
    coverage: Coverage = msgspec.field(default_factory=Coverage)
    routine: list[str] = []
    exceptions: list[LoggedError] = []
    item: ItemEvidence | None = None
    files: list[str] = []


def is_worth_keeping(examination: Examination) -> bool:
    """Return whether the logs of a passed run show an error, or may explain why an item lacks evidence."""
    lacks_evidence = examination.item is not None and examination.item.needs is Needs.UNMET
    return lacks_evidence or bool(examination.exceptions)


def examine(run: RunDirectory, summary: RunSummary) -> Examination:
    """Read the records of a finished run."""
    if not summary.was_checked:
        return Examination()
    trial = Trial.load(run.trial)
    plan = FaultPlan.from_data(trial.plan)
    events = run.load_faults()
    logs = read_logs(run)
    first_lines = first_of_each_template(logs)
    problems = counted_problems(trial, summary)
    failures = [_with_context(failure_of(problem, plan, events), first_lines, summary) for problem in problems]
    unproven = [failure_of(problem, plan, events) for problem in summary.unproven_outages]
    statuses = run.load_statuses() if (failures or unproven) and trial.nodes > 1 else []

    def with_observations(failure: Failure) -> Failure:
        return _with_stall(with_effects(failure, trial.nodes, events, statuses), run, statuses)

    is_inconclusive = len(problems) < len(summary.problems) or bool(doubts_of(summary) and not problems)
    coverage = Coverage.of_run(run.root)
    return Examination(
        failures=[*map(with_observations, failures)],
        unproven_outages=[*map(with_observations, unproven)],
        events=events if failures else [],
        episodes=_count_started_episodes(plan, events),
        situations=sorted({*fault_situations(events), *(f"log {template}" for template in first_lines)}),
        coverage=coverage,
        routine=[] if is_inconclusive else _routine_templates(first_lines, failures),
        exceptions=_caught_errors(logs, summary.problems),
    )


def counted_problems(trial: Trial, summary: RunSummary) -> list[Problem]:
    """Return the problems of a run that a search takes for failures."""
    unproven = summary.unproven_outages
    problems = [problem for problem in summary.problems if not problem.documented and problem not in unproven]
    return [problem for problem in problems if problem.signature.harm is Harm.CRASH or not trial.is_hasty]


def doubts_of(summary: RunSummary) -> list[Doubt]:
    """Return why a run is not a pass, except for what a search counts over all its runs: faults, objects and nodes."""
    doubts = [doubt for doubt in summary.doubts if doubt.kind is not DoubtKind.FAULT_WITHOUT_EFFECT]
    doubts = [doubt for doubt in doubts if doubt.subject not in (COMPARED_OBJECTS, NODES_TOOK_PART)]
    # A call that the engine has refused matters only if something else went wrong.
    return [] if all(doubt.identity == (DoubtKind.UNDECIDED, ENGINE) for doubt in doubts) else doubts


def _routine_templates(first_lines: Mapping[str, LogLine], failures: Sequence[Failure]) -> list[str]:
    """Return the templates of a run's log lines, apart from those that first appeared with one of its failures."""
    suspected = {template for failure in failures for template in failure.lines}
    return [template for template in first_lines if template not in suspected]


def _count_started_episodes(plan: FaultPlan, events: Sequence[FaultEvent]) -> int:
    """Count the episodes of which at least one fault was injected."""
    injected = {event.id for event in events if event.type == "inject"}
    started = {fault.episode for number, fault in enumerate(plan.faults) if number in injected}
    return len(started)


def _caught_errors(logs: Sequence[LogLine], problems: Sequence[Problem]) -> list[LoggedError]:
    """Return the first of each kind of logged programming error, apart from those that ended a thread or a process."""
    errors: dict[str, LoggedError] = {}
    for error in logged_errors(logs):
        if not any(_has_ended_in(error, problem) for problem in problems):
            errors.setdefault(template_of(error.text), error)
    return list(errors.values())


def _has_ended_in(error: LoggedError, problem: Problem) -> bool:
    """Return whether this is the problem's error. On another node, it may have other numbers."""
    return _NUMBER.sub("", error.text) in _NUMBER.sub("", problem.message)


def failure_of(problem: Problem, plan: FaultPlan, events: Sequence[FaultEvent]) -> Failure:
    """Return a problem with the episodes up to the one that showed it."""
    time_ns = problem.time_ns
    if problem.written_ns is not None:  # The next fault has probably lost the write, long before the final reads.
        time_ns = min((event.time_ns for event in events if event.time_ns >= problem.written_ns), default=None)
    by_episode = _injections_by_episode(plan, events, problem.seen_ns)
    injections = [of_episode for of_episode in by_episode if time_ns is None or of_episode[0].time_ns <= time_ns]
    return Failure(problem=problem, events=injections)


def _injections_by_episode(
    plan: FaultPlan, events: Sequence[FaultEvent], storms_until_ns: int | None = None
) -> list[list[FaultEvent]]:
    """Group the injected faults by their episodes. A storm's faults after `storms_until_ns` are omitted."""
    episodes: dict[int | None, list[FaultEvent]] = {}
    episode = None
    for event in (event for event in events if event.type == "inject"):
        is_planned = event.id < len(plan.faults)  # A planned fault's id is its index. Other faults get higher ids.
        if is_planned:  # Any other fault, such as one of a storm, joins the episode of the latest planned fault.
            episode = plan.faults[event.id].episode
        if is_planned or storms_until_ns is None or event.time_ns <= storms_until_ns:
            episodes.setdefault(episode, []).append(event)
    return list(episodes.values())


def with_effects(
    failure: Failure, nodes: int, events: Sequence[FaultEvent], statuses: Sequence[StatusSample]
) -> Failure:
    """Add what the run's faults were seen to do."""
    return msgspec.structs.replace(
        failure,
        has_deposed_leader=has_deposed_leader(statuses),
        majority_stops=majority_stops(failure.faults, nodes),
        fatal_kinds=fatal_kinds(events),
    )


def _with_stall(failure: Failure, run: RunDirectory, statuses: Sequence[StatusSample]) -> Failure:
    """Add what the nodes did since the last acknowledged write. A problem without a time lasted until the end."""
    if failure.problem.signature.anomaly not in STALLS or not statuses:
        return failure
    end_ns = failure.problem.time_ns or statuses[-1].time_ns
    writes = Timeline(Evidence(history=run.load_history())).writes
    begin_ns = max((write.request.time_ns for write in writes if write.response.time_ns < end_ns), default=0)
    return msgspec.structs.replace(failure, stall=stall_between(begin_ns, end_ns, statuses))


def _with_context(failure: Failure, lines: Mapping[str, LogLine], summary: RunSummary) -> Failure:
    """Add the kinds of log line that first appeared in the failure's last episode, and the verdict's explanation."""
    last_episode = failure.events[-1] if failure.events else []
    began_ns = last_episode[0].time_ns if last_episode else 0
    new_templates = [template for template, line in lines.items() if line.time_ns >= began_ns]
    return msgspec.structs.replace(
        failure,
        lines={template: _with_short_text(lines[template]) for template in new_templates[:NEW_LINES_MAX]},
        explanation=_explanation_of(failure, summary),
        story=summary.story_of(failure.problem.signature),
    )


def _with_short_text(line: LogLine) -> LogLine:
    """Reduce a log line's text to the beginning of its message."""
    return msgspec.structs.replace(line, text=message_of(line.text)[:LINE_MAX])


def _explanation_of(failure: Failure, summary: RunSummary) -> str:
    """Return the run's first explanation of the failure's anomaly that names no fault beyond its story, or ""."""
    if failure.problem.objects:  # Their changes explain it better than whatever coincided with the reads.
        return ""
    signature = failure.problem.signature
    story = summary.story_of(signature)
    told = {step.fault for step in story.steps} if story else set()
    fitting = [one for one in summary.explanations if one.anomaly == signature.anomaly and told.issuperset(one.faults)]
    return fitting[0].sentence if fitting else ""


def fault_situations(events: Sequence[FaultEvent]) -> Iterator[str]:
    """Yield the site of each fault that took effect, and its kind together with the kinds that were already active."""
    effective = {event.id for event in events if event.bit}
    active: dict[int, str] = {}
    for event in events:
        if event.type != "inject" or event.id not in effective:
            active.pop(event.id, None)
            continue
        yield " ".join(["overlap", event.fault, *sorted(active.values())])
        if event.held_site:
            yield f"site {event.held_site}"
        active[event.id] = event.fault
