"""The faults with which one request is explored, and the verdict on their results.

Invariant: only `results` and `check` decide INVALID. VALID requires that every experiment hit its commit.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, Literal

from seatrial.applications.conditions import quoted, unless_untested
from seatrial.applications.requests.feed import Sent
from seatrial.applications.requests.results import Effects, ObservedEffects
from seatrial.applications.requests.verdict import (
    NEVER_COMPLETES,
    fate_of,
    judge_requests,
    with_untested,
    wrong_requests,
)
from seatrial.checkers.base import Anomaly, Validity, Verdict
from seatrial.harness.proxy import database_session as toxics
from seatrial.history import FaultEvent, Json, OpType
from seatrial.inputs.suggestions import unknown_name_message
from seatrial.text.wording import plural

UNTIL_REMOVED: Final = {"delay": 600_000}


@dataclass(frozen=True, slots=True)
class Way:
    """A way in which a commit fails. In `description`, {} stands for the commit."""

    name: str
    description: str
    toxic: str
    attributes: Mapping[str, int] = field(default_factory=dict)
    kills: bool = False

    @property
    def prevents_commit(self) -> bool:
        return self.toxic in (toxics.DROP_REQUEST, toxics.REQUEST_ERROR)


WAYS: Final = (
    Way("drop-response", "the response to {} was lost", toxics.DROP_RESPONSE),
    Way("drop-request", "{} did not reach the database", toxics.DROP_REQUEST),
    Way("delay-request", "{} committed after its connection broke", toxics.DELAY_REQUEST, UNTIL_REMOVED),
    Way("request-error", "{} failed with a conflict", toxics.REQUEST_ERROR, {"error": toxics.CONFLICT}),
    Way("kill-before", "the application was killed before {} committed", toxics.DROP_REQUEST, UNTIL_REMOVED, True),
    Way("kill-after", "the application was killed after {} committed", toxics.DROP_RESPONSE, UNTIL_REMOVED, True),
)
STRAY: Final = "stray-effect"
BROKEN_INVARIANT: Final = "check-failed"
ATTEMPTS: Final = 3  # of an experiment whose effects are not clearly its own
FIXES: Final = {
    "duplicated": "Store the request's key under a unique constraint, in the same transaction as its effect.",
    "lost": "Acknowledge a request, or mark a job or key as done, only in or after the transaction with its effect.",
    "rejected-but-applied": "Respond with a 5xx status unless it is certain that nothing was committed.",
    NEVER_COMPLETES: "Commit the request's writes together, or let a repeat finish them. "
    "If a lock on the request's key expires later, allow more time to settle.",
    STRAY: "Commit the request's writes together, or remove the earlier ones when a later one fails.",
    BROKEN_INVARIANT: "Commit the writes that the invariant relates together, and only once for each request.",
}
FIX_OUTSIDE: Final = (
    "A rollback does not undo this effect. Send the request's key with it, so that its receiver can drop a repeat."
)
FIXES_IF_OUTSIDE: Final = {
    "duplicated": "If the effect is a call to another service, also send the key with it.",
    "lost": "If the effect is a call to another service, commit a job for it, and retry the job until it succeeds.",
}
FIX_IN_REDIS: Final = "Check and store the request's key in the same script as its effect."


def ways_named(names: Sequence[str]) -> list[Way]:
    """Return the ways with these names, or all. `kill` stands for both kills. Raises ValueError."""
    known = [*(way.name for way in WAYS), "kill", "all"]
    for name in names:
        if name not in known:
            raise ValueError(unknown_name_message("fault of a request", name, known))
    if not names or "all" in names:
        return [*WAYS]
    return [way for way in WAYS if way.name in names or (way.kills and "kill" in names)]


@dataclass(frozen=True, slots=True)
class Commit:
    """One commit of a request.

    Attributes:
        earlier: How often the request has already committed a transaction of this name.
        is_regular: Whether every request has it.
    """

    transaction: str
    earlier: int = 0
    is_regular: bool = True
    is_sql: bool = True

    def __str__(self) -> str:
        return quoted(self.transaction) + (f" (number {self.earlier + 1})" if self.earlier else "")


@dataclass(frozen=True, slots=True)
class RequestExperiment:
    commit: Commit
    way: Way

    def __str__(self) -> str:
        return self.way.description.format(self.commit)


@dataclass(slots=True, kw_only=True)
class ExplorationLog:
    """The observations of an exploration, apart from the requests and their effects.

    Attributes:
        experiments: The fault that each request met, by its number.
        left_work: The experiments after which more work was pending than before.
        problems: The reasons why the exploration is incomplete.
        notes: For each difference from a request without faults, a sentence about its first occurrence.
        untested: The things that were left out on purpose, each with the reason.
        works_in_background: Whether a request was seen to be acknowledged before all of its commits.
        late_commits: The transactions that were seen to commit after the response.
        unreadable: The number of connections that the proxy could not read.
        strays: The effects without a request that appeared after the first fault. Each has the request during which it
            appeared, or None.
        violation: The complaint of `check` at the end.
        violated_since: The request after which `check` never passed again.
    """

    commits: list[Commit] = field(default_factory=list)
    experiments: dict[int, RequestExperiment] = field(default_factory=dict)
    left_work: list[RequestExperiment] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    notes: dict[str, str] = field(default_factory=dict)
    untested: dict[str, str] = field(default_factory=dict)
    works_in_background: bool = False
    late_commits: list[str] = field(default_factory=list)
    unreadable: int = 0
    strays: list[tuple[str, int | None]] = field(default_factory=list)
    violation: str = ""
    violated_since: int | None = None


@dataclass(frozen=True, slots=True)
class Explored:
    """Everything on which the verdict of an exploration depends, apart from the faults' records."""

    log: ExplorationLog
    sent: Mapping[int, Sent]
    outcome: ObservedEffects
    format: Literal[1] = 1

    def __post_init__(self) -> None:
        if not self.sent or not self.log.experiments.keys() <= self.sent.keys():
            raise ValueError("the record of an exploration lacks some of its requests")


def judge_exploration(explored: Explored, faults: Sequence[FaultEvent]) -> Verdict:
    """Return the verdict. An effect counts as missing only if no background job can still produce it."""
    log, outcome = explored.log, explored.outcome
    judged = judge_requests(explored.sent, _effects(explored), faults, exactly_once=True, pending=outcome.pending)
    findings = [*_wrong_requests(explored), *_strays(explored), *_violation(explored)]
    may_be_pending = log.works_in_background if outcome.pending is None else bool(outcome.pending)
    doubtful = [one for one in findings if may_be_pending and one.may_be_repaired]
    findings = [one for one in findings if one not in doubtful]
    problems = [*log.problems, *_describe_doubts(doubtful, explored)]
    if judged.validity is Validity.UNKNOWN:
        problems.append(judged.reason)
    if log.strays and not any(_strays(explored)):
        problems.append(
            f"`results` gained {log.strays[0][0][:80]!r}, which belongs to no request, and no fault reproduced that: "
            "if the application writes it by itself, leave it out of `results`"
        )
    if log.unreadable:
        problems.append(f"{plural(log.unreadable, 'connection')} could not be read: disable TLS")
    if not log.experiments:
        problems.append("no fault hit a commit")
    anomalies = tuple(_anomaly(one, explored) for one in findings)
    wrong: dict[str, list[int]] = {"lost": [], "duplicated": [], "rejected-but-applied": []}
    for one in findings:
        wrong[one.name] = sorted({*wrong.get(one.name, ()), *one.requests})
    unfinished = [f"`pending` rose after {experiment}" for experiment in log.left_work if outcome.pending]
    experiments = len({(one.commit, one.way.name) for one in log.experiments.values()})
    stats: dict[str, Json] = {
        **judged.stats,
        **{name: len(numbers) for name, numbers in wrong.items()},
        "requests": wrong,
        "anomalies": dict(Counter(anomaly.name for anomaly in anomalies)),
        "commits": [commit.transaction for commit in log.commits],
        "experiments": experiments,
        "notes": [*(problems if anomalies else ()), *unfinished, *log.notes.values()],
    }
    verdict = Verdict(
        checker=judged.checker,
        validity=Validity.INVALID if anomalies else Validity.VALID,
        anomalies=anomalies,
        reason=f"{plural(experiments, 'fault')} at {plural(len(log.commits), 'commit')} of the request",
        stats=stats,
    )
    return unless_untested(with_untested(verdict, log.untested), "; ".join(problems))


@dataclass(frozen=True, slots=True)
class _DamageAtCommit:
    """One kind of damage, and the requests that had it after a fault at the same commit."""

    name: str
    requests: Sequence[int]
    symptom: str
    fix: str

    @property
    def may_be_repaired(self) -> bool:
        """Whether a background job could still repair the damage. A surplus effect counts as permanent."""
        return self.name not in ("duplicated", "rejected-but-applied")


def _effects(explored: Explored) -> Mapping[str, int]:
    """Return the effects for the statistics: those in the first source, or else the acknowledgements."""
    if explored.outcome.sources:
        return explored.outcome.sources[0].counts
    return {str(number): 1 for number, sent in explored.sent.items() if sent.outcome is OpType.OK}


def _by_commit(numbers: Sequence[int], log: ExplorationLog) -> list[list[int]]:
    """Group requests by the commit at which their fault was injected. Those without a fault form one group."""
    groups: dict[Commit | None, list[int]] = {}
    for number in numbers:
        experiment = log.experiments.get(number)
        groups.setdefault(experiment.commit if experiment else None, []).append(number)
    return [*groups.values()]


def _wrong_requests(explored: Explored) -> Iterator[_DamageAtCommit]:
    """Yield a finding for each group of requests whose effects are wrong, such as lost or duplicated."""
    sources = explored.outcome.sources
    for position, source in enumerate(sources, 1):
        where = f"in results {position}, " if len(sources) > 1 else ""
        for name, numbers in wrong_requests(explored.sent, source.counts, exactly_once=True).items():
            for group in _by_commit(numbers, explored.log):
                example = group[0]
                fate = fate_of(name, explored.sent[example], source.counts.get(str(example), 0))
                fix = _fix(name, group, source, explored.log)
                yield _DamageAtCommit(name, group, f"{where}request {example} {fate}", fix)


def _fix(name: str, numbers: Sequence[int], source: Effects, log: ExplorationLog) -> str:
    """Return the advice for the anomaly `name` of these requests. It depends on where their effects are stored."""
    experiments = [log.experiments[number] for number in numbers if number in log.experiments]
    fix = FIXES[name]
    may_be_outside_database = not source.is_query  # A function, unlike a query, can report any kind of effect.
    if name == "duplicated" and experiments:
        # If a request's first commit was prevented, that attempt stored nothing. Its effect thus survived a rollback.
        first_commit_was_prevented = any(
            experiment.way.prevents_commit and experiment.commit in log.commits[:1] for experiment in experiments
        )
        if first_commit_was_prevented and may_be_outside_database:
            return FIX_OUTSIDE
        if not experiments[0].commit.is_sql:
            fix = FIX_IN_REDIS
    if may_be_outside_database and name in FIXES_IF_OUTSIDE:
        return f"{fix} {FIXES_IF_OUTSIDE[name]}"
    return fix


def _strays(explored: Explored) -> Iterator[_DamageAtCommit]:
    """Yield a finding for each commit whose failure reproducibly leaves an effect that belongs to no request.

    An experiment (one fault at one commit) is reproducible if at least ATTEMPTS of its requests left such an effect.
    """
    log = explored.log
    effect_by_request = {}
    for effect, number in log.strays:
        if number is not None and number in log.experiments:
            effect_by_request[number] = effect

    def is_reproducible(experiment: RequestExperiment) -> bool:
        requests_with_strays = [number for number in effect_by_request if log.experiments[number] == experiment]
        return len(requests_with_strays) >= ATTEMPTS

    reproduced = [number for number in effect_by_request if is_reproducible(log.experiments[number])]
    for requests in _by_commit(reproduced, log):
        example = requests[0]
        symptom = f"request {example} left the effect {effect_by_request[example][:80]!r}, which belongs to no request"
        yield _DamageAtCommit(STRAY, requests, symptom, FIXES[STRAY])


def _violation(explored: Explored) -> Iterator[_DamageAtCommit]:
    """Yield a finding if the user's `check` fails at the end of the exploration."""
    log = explored.log
    if log.violation:
        number = log.violated_since or max(explored.sent)
        symptom = f"`check` has failed since request {number}: {log.violation}"
        yield _DamageAtCommit(BROKEN_INVARIANT, [number], symptom, FIXES[BROKEN_INVARIANT])


def _cause(finding: _DamageAtCommit, log: ExplorationLog) -> str:
    """Return a phrase that names the fault of the finding's first request."""
    experiment = log.experiments.get(finding.requests[0])
    return f"after {experiment}" if experiment else "without a fault of its own"


def _describe_doubts(doubtful: Sequence[_DamageAtCommit], explored: Explored) -> list[str]:
    """Describe each finding that a background job may still repair. The last text may end with advice for all."""
    log = explored.log
    doubts = []
    for finding in doubtful:
        ending = " yet" if finding.name == "lost" else ""  # as in "... has no effect yet"
        doubts.append(f"{_cause(finding, log)}, {finding.symptom}{ending}")
    if doubts and explored.outcome.pending is None:  # The user gave no way to count the pending jobs.
        late = f" ({quoted(*log.late_commits)} commits after the response)" if log.late_commits else ""
        advice = f"give `pending`, to count the jobs that may still run{late}, or `--pending 0` if there are none"
        doubts[-1] += f": {advice}"
    return doubts


def _anomaly(finding: _DamageAtCommit, explored: Explored) -> Anomaly:
    """Convert a finding to an anomaly, with its first request as the example."""
    log = explored.log
    first = finding.requests[0]
    experiments = [log.experiments[number] for number in finding.requests if number in log.experiments]
    cause = _cause(finding, log)
    detail: dict[str, Json] = {
        "request": first,
        "transaction": experiments[0].commit.transaction if experiments else None,
        "faults": [*dict.fromkeys(experiment.way.name for experiment in experiments)],
        "cause": cause,
        "symptom": finding.symptom,
        "fix": finding.fix,
    }
    message = f"{cause}, {finding.symptom}. {finding.fix}"
    return Anomaly(name=finding.name, message=message, time_ns=explored.sent[first].end_ns, detail=detail)
