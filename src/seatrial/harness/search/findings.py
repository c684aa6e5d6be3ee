"""Examines the records of one run of a search: the faults before each problem, and what the run reached."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final

import msgspec

from seatrial.checkers.access import access_of
from seatrial.checkers.problems import DoubtKind, Problem
from seatrial.harness.cluster.logs import LINE_MAX, message_of
from seatrial.harness.environments.exact.coverage import Coverage
from seatrial.harness.faults.episodes import Episode
from seatrial.harness.faults.plan import FaultPlan, PlannedFault
from seatrial.harness.faults.targets import Target
from seatrial.harness.output.record_file import FileHistory, RecordFile
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.search.log_lines import (
    LoggedError,
    LogLine,
    first_of_each_template,
    logged_errors,
    read_logs,
    template_of,
)
from seatrial.harness.trial.settings.model import Trial
from seatrial.history import FaultEvent, History, Op, OpType

NEW_LINES_MAX: Final = 200  # of one failure
RANDOM_TARGETS: Final = (Target.ONE, Target.MINORITY, Target.HALF, Target.MAJORITY, Target.TRIGGER)


class Failure(msgspec.Struct, frozen=True, kw_only=True):
    """One problem of a run, with the faults that preceded it.

    Attributes:
        rounds: The rounds up to the one that showed it, with the nodes and sites that the run chose.
        events: The injections of those rounds' faults, by round.
        lines: The kinds of log line that first appeared in the last of those rounds, or later, by their templates.
        explanation: What the run's verdict says about the affected operations, or "".
    """

    problem: Problem
    rounds: Sequence[Episode] = ()
    events: Sequence[Sequence[FaultEvent]] = ()
    lines: Mapping[str, LogLine] = {}
    explanation: str = ""

    @property
    def faults(self) -> list[FaultEvent]:
        """The injections, without those of the storms themselves, which have no targets."""
        return [event for events in self.events for event in events if event.targets]

    @property
    def kinds(self) -> tuple[str, ...]:
        return tuple(sorted({event.fault for event in self.faults}))


class Visit(msgspec.Struct, frozen=True):
    """The blocks of code, kinds of log line and call sites that a run first reached in one round.

    `round` is None for the time before the first fault, and for a round that must not be repeated.
    """

    round: Episode | None
    reached: list[str]


class Examination(msgspec.Struct, frozen=True, kw_only=True):
    """The facts about one run that a search needs beside its result.

    Attributes:
        failures: One for each problem that the system does not document.
        events: Those of its faults, if it has failures.
        has_written: Whether any write was acknowledged.
        routine: The templates of the log lines that it had before any failure.
        exceptions: The programming errors that nodes have caught and logged. They do not affect the verdict.
    """

    failures: list[Failure] = []
    events: list[FaultEvent] = []
    has_written: bool = True
    rounds: int = 0
    situations: list[str] = []
    coverage: Coverage = msgspec.field(default_factory=Coverage)
    visits: list[Visit] = []
    routine: list[str] = []
    exceptions: list[LoggedError] = []


def is_worth_keeping(examination: Examination) -> bool:
    return bool(examination.exceptions)


def examine(run: RunDirectory, summary: RunSummary) -> Examination:
    """Read the records of a finished run."""
    if not summary.was_checked:
        return Examination()
    plan = FaultPlan.from_data(Trial.load(run.trial).plan)
    events = run.load_faults()
    logs = read_logs(run)
    first_lines = first_of_each_template(logs)
    problems = [problem for problem in summary.problems if not problem.documented]
    failures = [_with_context(failure_of(problem, plan, events), first_lines, summary) for problem in problems]
    is_inconclusive = len(problems) < len(summary.problems) or bool(doubt_of(summary) and not problems)
    coverage = Coverage.of_run(run.root)
    by_round = _injections_by_round(plan, events)
    passed_rounds = _count_passed_rounds(len(by_round), failures, is_inconclusive=is_inconclusive)
    return Examination(
        failures=failures,
        events=events if failures else [],
        has_written=_has_written(FileHistory(RecordFile(run.history, Op))),
        rounds=_count_started_rounds(plan, events),
        situations=sorted({*fault_situations(events), *(f"log {template}" for template in first_lines)}),
        coverage=coverage,
        visits=_visits(plan, by_round, passed_rounds, _first_times(events, first_lines, coverage)),
        routine=[] if is_inconclusive else _routine_templates(first_lines, failures),
        exceptions=_caught_errors(logs, summary.problems),
    )


def doubt_of(summary: RunSummary) -> str:
    """Return why a run is not a pass, apart from faults without an effect. A search counts those over all its runs."""
    return "; ".join(doubt.text for doubt in summary.doubts if doubt.kind is not DoubtKind.FAULT_WITHOUT_EFFECT)


def _routine_templates(first_lines: Mapping[str, LogLine], failures: Sequence[Failure]) -> list[str]:
    """Return the templates of a run's log lines, apart from those that first appeared with one of its failures."""
    suspected = {template for failure in failures for template in failure.lines}
    return [template for template in first_lines if template not in suspected]


def _count_started_rounds(plan: FaultPlan, events: Sequence[FaultEvent]) -> int:
    """Count the rounds of which at least one fault was injected."""
    injected = {event.id for event in events if event.type == "inject"}
    started = {fault.episode for number, fault in enumerate(plan.faults) if number in injected}
    return len(started)


def _count_passed_rounds(rounds: int, failures: Sequence[Failure], *, is_inconclusive: bool) -> int:
    """Count the rounds before the first failure. In an inconclusive run without one, all but the last have passed."""
    if failures:
        rounds_including_failed_one = min(len(failure.rounds) for failure in failures)
        return rounds_including_failed_one - 1
    return rounds - 1 if is_inconclusive else rounds


def _has_written(history: History) -> bool:
    return any(op.type is OpType.OK and access_of(op) == "write" for op in history)


def _caught_errors(logs: Sequence[LogLine], problems: Sequence[Problem]) -> list[LoggedError]:
    """Return the first of each kind of logged programming error, apart from those that ended a thread or a process."""
    errors: dict[str, LoggedError] = {}
    for error in logged_errors(logs):
        if not any(error.text in problem.message for problem in problems):
            errors.setdefault(template_of(error.text), error)
    return list(errors.values())


def failure_of(problem: Problem, plan: FaultPlan, events: Sequence[FaultEvent]) -> Failure:
    """Return a problem with the rounds up to the one that showed it."""
    time_ns = problem.time_ns
    if problem.written_ns is not None:  # The next fault has probably lost the write, long before the final reads.
        time_ns = min((event.time_ns for event in events if event.time_ns >= problem.written_ns), default=None)
    by_round = _injections_by_round(plan, events, problem.time_ns)
    injections = [of_round for of_round in by_round if time_ns is None or of_round[0].time_ns <= time_ns]
    return Failure(problem=problem, rounds=[_round_of(of_round, plan) for of_round in injections], events=injections)


def _injections_by_round(
    plan: FaultPlan, events: Sequence[FaultEvent], storms_until_ns: int | None = None
) -> list[list[FaultEvent]]:
    """Group the injected faults by their rounds. A storm's faults after `storms_until_ns` are omitted."""
    rounds: dict[int | None, list[FaultEvent]] = {}
    episode = None
    for event in (event for event in events if event.type == "inject"):
        is_planned = event.id < len(plan.faults)  # A planned fault's id is its index. Other faults get higher ids.
        if is_planned:  # Any other fault, such as one of a storm, joins the round of the latest planned fault.
            episode = plan.faults[event.id].episode
        if is_planned or storms_until_ns is None or event.time_ns <= storms_until_ns:
            rounds.setdefault(episode, []).append(event)
    return list(rounds.values())


def _first_times(events: Sequence[FaultEvent], lines: Mapping[str, LogLine], coverage: Coverage) -> dict[str, int]:
    """Return the time at which each held site, kind of log line and block of code was first reached."""
    times = {}
    for event in reversed(events):  # The earliest event of each site is written last.
        if event.held_site:
            times[f"site {event.held_site}"] = event.time_ns
    for template, line in lines.items():
        times[f"log {template}"] = line.time_ns
    for block, time_ns in coverage.first_visits().items():
        times[f"{block.program} {block.offset}"] = time_ns
    return times


def _visits(
    plan: FaultPlan, by_round: Sequence[Sequence[FaultEvent]], passed_rounds: int, first_times_ns: Mapping[str, int]
) -> list[Visit]:
    """Assign each call site, kind of log line and block of code to the round in which the run first reached it.

    The result has one `Visit` for the time before the first fault, and then one for each round.
    """
    visits = [Visit(round=None, reached=[])]
    for number, injections in enumerate(by_round):
        episode = _round_of(injections, plan)
        may_be_repeated = number < passed_rounds and not episode.is_upgrade
        visits.append(Visit(round=episode if may_be_repeated else None, reached=[]))
    starts_ns = [injections[0].time_ns for injections in by_round]
    for name, time_ns in first_times_ns.items():
        rounds_started = bisect_right(starts_ns, time_ns)
        visits[rounds_started].reached.append(name)
    return visits


def _round_of(injections: Sequence[FaultEvent], plan: FaultPlan) -> Episode:
    return Episode.of([_pinned(plan.faults[event.id], event) for event in injections if event.id < len(plan.faults)])


def _pinned(fault: PlannedFault, event: FaultEvent) -> PlannedFault:
    """Return the fault with the targets and the site that chance chose in this run, so that a repetition hits them."""
    if fault.target in RANDOM_TARGETS and event.targets:
        fault = replace(fault, target=event.targets)
    if fault.when is not None and event.held_site:
        fault = replace(fault, when=msgspec.structs.replace(fault.when, site=event.held_site))
    return fault


def _with_context(failure: Failure, lines: Mapping[str, LogLine], summary: RunSummary) -> Failure:
    """Add the kinds of log line that first appeared in the failure's last round, and the verdict's explanation."""
    last_round = failure.events[-1] if failure.events else []
    began_ns = last_round[0].time_ns if last_round else 0
    new_templates = [template for template, line in lines.items() if line.time_ns >= began_ns]
    return msgspec.structs.replace(
        failure,
        lines={template: _with_short_text(lines[template]) for template in new_templates[:NEW_LINES_MAX]},
        explanation=_explanation_of(failure, summary),
    )


def _with_short_text(line: LogLine) -> LogLine:
    """Reduce a log line's text to the beginning of its message."""
    return msgspec.structs.replace(line, text=message_of(line.text)[:LINE_MAX])


def _explanation_of(failure: Failure, summary: RunSummary) -> str:
    """Return the run's first explanation of the failure's anomaly, or ""."""
    anomaly = failure.problem.signature.anomaly
    return next((one.sentence for one in summary.explanations if one.anomaly == anomaly), "")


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
