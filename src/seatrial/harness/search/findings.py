"""Examines one run of a search: its symptoms, its reason for UNKNOWN, and the situations that it reached."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from typing import Any, Final

import msgspec

from seatrial.checkers.access import access_of
from seatrial.harness.cluster.logs import LINE_MAX, complaint_in, message_of
from seatrial.harness.faults.plan import FaultPlan, PlannedFault
from seatrial.harness.faults.shapes import STEP_WEIGHTS
from seatrial.harness.record_file import FileHistory, RecordFile
from seatrial.harness.rundir import RunDirectory
from seatrial.harness.search.rounds import TRIAL_SHARES
from seatrial.harness.trial.earned import reasons_apart_from_faults
from seatrial.harness.trial.model import Trial
from seatrial.harness.trial.verdict import DOCUMENTED_FAILED
from seatrial.history import FaultEvent, History, Op, OpType

PLAIN_FAULTS: Final = frozenset(fault.name for fault in STEP_WEIGHTS if fault not in TRIAL_SHARES)
LOG_LINES_MAX: Final = 50_000  # of one file
TEMPLATE_WORDS: Final = 10
# The exceptions of Java, Python and Go that no failure of the network or a disk should cause.
PROGRAMMING_ERROR: Final = re.compile(
    r"\b(?:(?:NullPointer|(?:Array|String)?IndexOutOfBounds|ConcurrentModification|ClassCast|NoSuchElement)Exception"
    r"|(?:Assertion|Attribute|Index|Key|Type|UnboundLocal)Error)\b(?=:|$)|\bruntime error(?=: )"
)
_WORD: Final = re.compile(r"\b[A-Za-z]{2,}\b")


class Symptom(msgspec.Struct, frozen=True):
    """One kind of anomaly in a run. Findings with the same `key` are grouped.

    Attributes:
        time_ns: The time at which the anomaly was seen, if it has one.
        written_ns: The time at which the write that it misses was acknowledged.
        documented: The statement of the system's manual that permits it, or "".
        after: The faults in the round that probably caused it, apart from the `PLAIN_FAULTS`.
        explanation: What the affected operations have in common, or "".
    """

    key: str
    name: str
    message: str
    time_ns: int | None = None
    written_ns: int | None = None
    documented: str = ""
    after: tuple[str, ...] = ()
    explanation: str = ""


class Examination(msgspec.Struct, frozen=True, kw_only=True):
    """The results of one run that a search uses. `doubt` is its reason for UNKNOWN, or "".

    `exceptions` are the programming errors that nodes have logged. They do not affect the verdict.
    """

    symptoms: list[Symptom] = []
    doubt: str = ""
    rounds: int = 0
    situations: list[str] = []
    exceptions: list[Symptom] = []


def has_exceptions(examination: Examination) -> bool:
    return bool(examination.exceptions)


def examine(run: RunDirectory, verdict: Mapping[str, Any]) -> Examination:
    if "checkers" not in verdict:
        return Examination(doubt=verdict["reason"])
    trial = Trial.load(run.trial)
    plan = FaultPlan.from_data(trial.plan)
    events = run.load_faults()
    history = FileHistory(RecordFile(run.history, Op))
    injected = {event.id for event in events if event.type == "inject"}
    return Examination(
        symptoms=[attributed(symptom, plan, events) for symptom in symptoms_of(verdict, history)],
        doubt=_doubt(verdict) if verdict["validity"] == "UNKNOWN" else "",
        rounds=len({fault.episode for number, fault in enumerate(plan.faults) if number in injected}),
        situations=sorted({*fault_situations(events), *_log_templates(run)}),
        exceptions=logged_exceptions(run),
    )


def symptoms_of(verdict: Mapping[str, Any], history: History | None = None) -> list[Symptom]:
    """Return the first anomaly of each kind. Crashes are of one kind if their last error lines are alike."""
    quoted = [one for one in verdict.get("documented", ()) if not one["statement"].startswith(DOCUMENTED_FAILED)]
    statements = {name: one["statement"] for one in quoted for name in one["anomalies"]}
    failed = [checker for checker in verdict.get("checkers", ()) if checker["validity"] == "INVALID"]
    sentences = {one["anomaly"]: one["sentence"] for one in reversed(verdict.get("explanations", ()))}
    symptoms: dict[str, Symptom] = {}
    for checker in failed:
        for anomaly in checker["anomalies"] or [{"name": checker["checker"], "message": checker["reason"]}]:
            symptom = _symptom(anomaly, statements.get(anomaly["name"], ""), history)
            symptom = msgspec.structs.replace(symptom, explanation=sentences.get(symptom.name, ""))
            symptoms.setdefault(symptom.key, symptom)
    if "lost-write" in symptoms and not symptoms["lost-write"].documented:
        symptoms.pop("nonlinearizable", None)  # Every lost write causes it.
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


def faults_until(plan: FaultPlan, events: Sequence[FaultEvent], symptom: Symptom) -> dict[int, PlannedFault]:
    """Return the injected faults of the rounds up to the one that showed the symptom, by their numbers."""
    time_ns = symptom.time_ns
    if symptom.written_ns is not None:  # The next fault has probably lost the write, long before the final reads.
        time_ns = min((event.time_ns for event in events if event.time_ns >= symptom.written_ns), default=None)
    began_ns = {event.id: event.time_ns for event in events if event.type == "inject"}
    injected = {number: fault for number, fault in enumerate(plan.faults) if number in began_ns}
    begun = {fault.episode for number, fault in injected.items() if time_ns is None or began_ns[number] <= time_ns}
    return {number: fault for number, fault in injected.items() if fault.episode in begun}


def attributed(symptom: Symptom, plan: FaultPlan, events: Sequence[FaultEvent]) -> Symptom:
    """Add the special faults of its round to a symptom, because different bugs cause the same anomaly."""
    if symptom.key != symptom.name:  # An error line identifies it.
        return symptom
    faults = list(faults_until(plan, events, symptom).values())
    kinds = {fault.kind for fault in faults if fault.episode == faults[-1].episode} - PLAIN_FAULTS
    # A power failure also stands in for a kill, so it says little beside another special fault.
    after = tuple(sorted(kinds - {"power-failure"} or kinds))
    return msgspec.structs.replace(symptom, key=" ".join([symptom.key, *after]), after=after)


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


def template_of(line: str) -> str:
    """Return the first words of a line that have no digit."""
    return " ".join(_WORD.findall(line[:400])[:TEMPLATE_WORDS])


def logged_exceptions(run: RunDirectory) -> list[Symptom]:
    """Return the first line of each kind that reports a programming error."""
    symptoms: dict[str, Symptom] = {}
    for place, line in _log_lines(run):
        if found := PROGRAMMING_ERROR.search(line):
            text = line[found.start() :].strip()[:LINE_MAX]
            key = template_of(text)
            symptoms.setdefault(key, Symptom(key, found[0], f"{text} ({place})"))
    return list(symptoms.values())


def _log_templates(run: RunDirectory) -> Iterator[str]:
    return (f"log {template_of(message_of(line))}" for _, line in _log_lines(run))


def _log_lines(run: RunDirectory) -> Iterator[tuple[str, str]]:
    """Yield the lines of the nodes' logs, each after its file and number."""
    for path in sorted(run.root.glob("nodes/*/std*.log")):
        name = path.relative_to(run.root)
        with path.open(errors="replace") as lines:
            for number, line in enumerate(islice(lines, LOG_LINES_MAX), start=1):
                yield f"{name}:{number}", line
