"""Examines one run of a search: its failures, its reason for UNKNOWN, and the situations that it reached."""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from enum import StrEnum
from typing import Any, Final

import msgspec

from seatrial.checkers.access import access_of
from seatrial.checkers.base import Evidence
from seatrial.harness.cluster.logs import LINE_MAX, complaint_in, message_of
from seatrial.harness.environments.exact.coverage import Coverage
from seatrial.harness.faults.episodes import Episode
from seatrial.harness.faults.plan import FaultPlan, PlannedFault
from seatrial.harness.faults.targets import Target
from seatrial.harness.output.record_file import FileHistory, RecordFile
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.search.log_lines import (
    LogLine,
    first_of_each_template,
    programming_errors,
    read_logs,
    template_of,
)
from seatrial.harness.search.rounds import is_upgrade
from seatrial.harness.trial.judge.earned import NO_RECOVERY, harness_kept_up, reasons_apart_from_faults
from seatrial.harness.trial.judge.run_record import Observations
from seatrial.harness.trial.judge.verdict import DOCUMENTED_FAILED
from seatrial.harness.trial.settings.model import Trial
from seatrial.history import FaultEvent, History, Op, OpType, Standstill, load_records

DIVERGENCE: Final = "replica-divergence"
WRONG_RESPONSE: Final = "nonlinearizable"
THREAD_DIED: Final = "thread-died"
NEW_LINES_MAX: Final = 200  # of one failure
RANDOM_TARGETS: Final = (Target.ONE, Target.MINORITY, Target.HALF, Target.MAJORITY, Target.TRIGGER)


class Harm(StrEnum):
    """The effect of a failure on users. The worst is listed first."""

    DATA = "wrong data"
    CRASH = "crash"
    OUTAGE = "outage"


HARMS: Final = {
    "process-crashed": Harm.CRASH,
    THREAD_DIED: Harm.CRASH,
    NO_RECOVERY: Harm.OUTAGE,
    "replica-stuck": Harm.OUTAGE,
    "replica-behind": Harm.OUTAGE,
    "unavailable": Harm.OUTAGE,
}


class Symptom(msgspec.Struct, frozen=True):
    """One kind of anomaly in a run.

    Attributes:
        key: Its name, and the template of the error line of a crash.
        time_ns: The time at which the anomaly was seen, if it has one.
        written_ns: The time at which the write that it misses was acknowledged.
        documented: The statement of the system's manual that permits it, or "".
    """

    key: str
    name: str
    message: str
    time_ns: int | None = None
    written_ns: int | None = None
    documented: str = ""

    @property
    def harm(self) -> Harm:
        return HARMS.get(self.name, Harm.DATA)

    @property
    def error(self) -> str:
        """The template of the error line that identifies it, or ""."""
        return self.key.removeprefix(self.name).strip()


class Failure(msgspec.Struct, frozen=True, kw_only=True):
    """The symptoms of one run that probably have one cause. The first is the closest to it.

    Attributes:
        rounds: The rounds up to the one that showed it, with the nodes and sites that the run chose.
        events: The injections of those rounds' faults, by round.
        lines: The kinds of log line that first appeared in the last of those rounds, or later, by their templates.
        explanation: What the run's verdict says about the affected operations, or "".
    """

    symptoms: Sequence[Symptom]
    rounds: Sequence[Episode] = ()
    events: Sequence[Sequence[FaultEvent]] = ()
    lines: Mapping[str, LogLine] = {}
    explanation: str = ""

    @property
    def symptom(self) -> Symptom:
        return self.symptoms[0]


class Visit(msgspec.Struct, frozen=True):
    """The blocks of code, kinds of log line and call sites that a run first reached in one round.

    `round` is None for the time before the first fault, and for a round that must not be repeated.
    """

    round: Episode | None
    reached: list[str]


class Examination(msgspec.Struct, frozen=True, kw_only=True):
    """The results of one run that a search uses.

    Attributes:
        documented: The statements of the system's manual that permit its other anomalies.
        doubt: Its reason for UNKNOWN, or "".
        refuses_writes: Whether the load had no write acknowledged, at all or in the end.
        routine: The templates of the log lines that it had before any failure.
        exceptions: The programming errors that nodes have caught and logged. They do not affect the verdict.
    """

    failures: list[Failure] = []
    documented: list[str] = []
    doubt: str = ""
    refuses_writes: bool = False
    rounds: int = 0
    situations: list[str] = []
    coverage: Coverage = msgspec.field(default_factory=Coverage)
    visits: list[Visit] = []
    routine: list[str] = []
    exceptions: list[Symptom] = []


def is_worth_keeping(examination: Examination) -> bool:
    return bool(examination.exceptions or examination.failures)


def examine(run: RunDirectory, verdict: Mapping[str, Any]) -> Examination:
    """Read a finished run, and return its failures, its doubts and the situations that it reached."""
    if "checkers" not in verdict:  # The run ended before it could be checked.
        return Examination(doubt=verdict["reason"])
    trial = Trial.load(run.trial)
    plan = FaultPlan.from_data(trial.plan)
    events = run.load_faults()
    history = FileHistory(RecordFile(run.history, Op))
    logs = read_logs(run)
    first_lines = first_of_each_template(logs)

    anomalies = symptoms_of(verdict, history)
    documented = sorted({symptom.documented for symptom in anomalies if symptom.documented})
    outage = [] if anomalies else _outage(run, history)  # Together with an anomaly, an outage is only a consequence.
    exceptions = _exceptions(logs)
    bugs = _symptoms_of_bugs(trial, anomalies, outage, exceptions)
    failures = [_with_context(failure, first_lines, verdict) for failure in failures_of(bugs, plan, events)]
    doubt = _doubt(verdict) if verdict["validity"] == "UNKNOWN" and not failures else ""
    is_inconclusive = bool(doubt or documented)

    coverage = Coverage.of_run(run.root)
    by_round = _injections_by_round(plan, events)
    passed_rounds = _count_passed_rounds(len(by_round), failures, is_inconclusive=is_inconclusive)
    return Examination(
        failures=failures,
        documented=documented,
        doubt=doubt,
        refuses_writes=bool(outage) or not _has_written(history),
        rounds=_count_started_rounds(plan, events),
        situations=sorted({*fault_situations(events), *(f"log {template}" for template in first_lines)}),
        coverage=coverage,
        visits=_visits(plan, by_round, passed_rounds, _first_times(events, first_lines, coverage)),
        routine=[] if is_inconclusive else _routine_templates(first_lines, failures),
        exceptions=[symptom for symptom in exceptions if symptom.name != THREAD_DIED],
    )


def _symptoms_of_bugs(
    trial: Trial, anomalies: Sequence[Symptom], outage: Sequence[Symptom], exceptions: Sequence[Symptom]
) -> list[Symptom]:
    """Return the symptoms that count as failures. Those that the system's manual documents are omitted."""
    symptoms = list(anomalies)
    if trial.value_size is None:  # With large values, an outage may only show that the system limits their size.
        symptoms += outage
    symptoms += [symptom for symptom in exceptions if symptom.name == THREAD_DIED]
    return [symptom for symptom in symptoms if not symptom.documented]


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


def symptoms_of(verdict: Mapping[str, Any], history: History | None = None) -> list[Symptom]:
    """Return the first anomaly of each kind. Crashes are of one kind if their last error lines are alike."""
    quoted = [one for one in verdict.get("documented", ()) if not one["statement"].startswith(DOCUMENTED_FAILED)]
    statements = {name: one["statement"] for one in quoted for name in one["anomalies"]}
    failed = [checker for checker in verdict.get("checkers", ()) if checker["validity"] == "INVALID"]
    symptoms: dict[str, Symptom] = {}
    for checker in failed:
        for anomaly in checker["anomalies"] or [{"name": checker["checker"], "message": checker["reason"]}]:
            symptom = _symptom(anomaly, statements.get(anomaly["name"], ""), history)
            symptoms.setdefault(symptom.key, symptom)
    if "lost-write" in symptoms and not symptoms["lost-write"].documented:
        symptoms.pop(WRONG_RESPONSE, None)  # Every lost write causes it.
    return list(symptoms.values())


def _symptom(anomaly: Mapping[str, Any], statement: str, history: History | None) -> Symptom:
    detail = anomaly.get("detail", {})
    complaint = complaint_in(detail.get("log_tail", ""))
    cited = [history[index] for index in anomaly.get("ops", ()) if history and 0 <= index < len(history)]
    written_ns = [op.time_ns for op in cited if op.type is OpType.OK and access_of(op) == "write"]
    return Symptom(
        key=f"{anomaly['name']} {template_of(complaint)}".strip(),
        name=anomaly["name"],
        message=anomaly["message"] + ("" if complaint in anomaly["message"] else f": {complaint}"),
        time_ns=anomaly.get("time_ns"),
        written_ns=detail.get("first_ns", max(written_ns, default=None)),
        documented=statement,
    )


def _has_written(history: History) -> bool:
    return any(op.type is OpType.OK and access_of(op) == "write" for op in history)


def _outage(run: RunDirectory, history: History) -> list[Symptom]:
    """Return a symptom if the healed cluster never served again, while the harness itself was running."""
    observed = Observations.load(run)
    if observed is None or observed.claims is None or not observed.claims.outage:
        return []
    standstills = load_records(run.standstills, Standstill) if run.standstills.exists() else []
    evidence = Evidence(history=history, standstills=standstills, duration_ns=observed.faults_ns)
    # `harness_kept_up` yields a complaint if the harness stalled. That, or a host problem, may explain the outage.
    if observed.host_warning or any(harness_kept_up(observed.claims, evidence)):
        return []
    return [Symptom(NO_RECOVERY, NO_RECOVERY, observed.claims.outage)]


def logged_exceptions(run: RunDirectory) -> list[Symptom]:
    """Return the first line of each kind that reports a programming error."""
    return _exceptions(read_logs(run))


def _exceptions(logs: Sequence[LogLine]) -> list[Symptom]:
    """Return one symptom for each kind of programming error in the logs, such as an uncaught exception."""
    symptoms: dict[str, Symptom] = {}
    for error in programming_errors(logs):
        symptom = Symptom(template_of(error.text), error.name, f"{error.text} ({error.line.place})")
        if error.is_uncaught:
            message = f"a thread of node {error.line.node} died of {symptom.message}"
            symptom = Symptom(f"{THREAD_DIED} {symptom.key}", THREAD_DIED, message, error.line.time_ns)
        symptoms.setdefault(symptom.key, symptom)
    return list(symptoms.values())


def failures_of(symptoms: Sequence[Symptom], plan: FaultPlan, events: Sequence[FaultEvent]) -> list[Failure]:
    """Group a run's symptoms into failures, one for each round of faults that showed any."""
    crashes = [symptom for symptom in symptoms if symptom.harm is Harm.CRASH]
    crashes.sort(key=lambda crash: crash.time_ns or math.inf)  # Those without a time come last.
    damage = [symptom for symptom in symptoms if symptom.harm is Harm.DATA]
    # A divergence comes first. It identifies the round best, because the replicas are compared after each round.
    damage.sort(key=lambda symptom: symptom.name == DIVERGENCE, reverse=True)
    outages = [symptom for symptom in symptoms if symptom.harm is Harm.OUTAGE]
    is_only_wrong_response = [symptom.name for symptom in damage] == [WRONG_RESPONSE]
    if outages and not crashes and is_only_wrong_response:
        # A wrong response cannot cause an outage, so these are separate failures even within one round.
        return [*failures_of(damage, plan, events), *failures_of(outages, plan, events)]
    return _one_failure_per_round(_group_by_likely_cause(crashes, damage, outages), plan, events)


def _one_failure_per_round(
    groups: Sequence[Sequence[Symptom]], plan: FaultPlan, events: Sequence[FaultEvent]
) -> list[Failure]:
    """Assign each group to the round that showed its first symptom, and merge each round's groups into a failure."""
    by_round: dict[int, Failure] = {}
    for group in groups:
        injections = _injections_until(plan, events, group[0])
        rounds_so_far = [_round_of(of_round, plan) for of_round in injections]
        round_number = len(rounds_so_far)
        earlier = by_round[round_number].symptoms if round_number in by_round else ()
        by_round[round_number] = Failure(symptoms=[*earlier, *group], rounds=rounds_so_far, events=injections)
    return list(by_round.values())


def _group_by_likely_cause(
    crashes: list[Symptom], damage: list[Symptom], outages: list[Symptom]
) -> list[list[Symptom]]:
    """Return a group for each crash, and one for all damage to data.

    The outages count as a consequence of the damage, or else of the last crash, and join that group.
    """
    groups = [[crash] for crash in crashes]
    if damage:
        groups.append(damage)
    if not groups:
        return [outages] if outages else []
    *earlier, last = groups
    return [*earlier, last + outages]


def _injections_until(plan: FaultPlan, events: Sequence[FaultEvent], symptom: Symptom) -> list[list[FaultEvent]]:
    """Return the injections of each round, up to the round that showed the symptom."""
    time_ns = symptom.time_ns
    if symptom.written_ns is not None:  # The next fault has probably lost the write, long before the final reads.
        time_ns = min((event.time_ns for event in events if event.time_ns >= symptom.written_ns), default=None)
    rounds = _injections_by_round(plan, events, symptom.time_ns)
    return [injections for injections in rounds if time_ns is None or injections[0].time_ns <= time_ns]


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
        may_be_repeated = number < passed_rounds and not is_upgrade(episode)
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


def _with_context(failure: Failure, lines: Mapping[str, LogLine], verdict: Mapping[str, Any]) -> Failure:
    """Add the kinds of log line that first appeared in the failure's last round, and the verdict's explanation."""
    last_round = failure.events[-1] if failure.events else []
    began_ns = last_round[0].time_ns if last_round else 0
    new_templates = [template for template, line in lines.items() if line.time_ns >= began_ns]
    return msgspec.structs.replace(
        failure,
        lines={template: _with_short_text(lines[template]) for template in new_templates[:NEW_LINES_MAX]},
        explanation=_explanation_of(failure, verdict),
    )


def _with_short_text(line: LogLine) -> LogLine:
    """Reduce a log line's text to the beginning of its message."""
    return msgspec.structs.replace(line, text=message_of(line.text)[:LINE_MAX])


def _explanation_of(failure: Failure, verdict: Mapping[str, Any]) -> str:
    """Return the verdict's first explanation of one of the failure's symptoms, or ""."""
    names = {symptom.name for symptom in failure.symptoms}
    for explanation in verdict.get("explanations", ()):
        if explanation["anomaly"] in names:
            return str(explanation["sentence"])
    return ""


def _doubt(verdict: Mapping[str, Any]) -> str:
    """Return why the run is UNKNOWN, apart from faults without an effect. A search counts those over all its runs."""
    if not any(checker["validity"] == "UNKNOWN" for checker in verdict["checkers"]):
        return "no checker examined anything"
    return "; ".join(reason for checker in verdict["checkers"] for reason in reasons_apart_from_faults(checker))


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
