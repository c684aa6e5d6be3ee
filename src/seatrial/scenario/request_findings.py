"""The faults with which one request is explored, and the verdict on their results.

Invariant: only `results` decides INVALID. VALID requires that every experiment hit its commit.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from seatrial.checkers.base import Anomaly, Validity, Verdict
from seatrial.harness.proxy import database_session as toxics
from seatrial.history import FaultEvent, Json
from seatrial.inputs.suggestions import unknown_name_message
from seatrial.inputs.wording import plural
from seatrial.scenario.application_conditions import quoted, unless_untested
from seatrial.scenario.request_feed import Sent
from seatrial.scenario.request_results import Outcome
from seatrial.scenario.request_verdict import fate_of, judge_requests, with_untested, wrong_requests

UNTIL_REMOVED: Final = {"delay": 600_000}


@dataclass(frozen=True, slots=True)
class Way:
    """A way in which a commit fails. In `description`, {} stands for the commit."""

    name: str
    description: str
    toxic: str
    attributes: Mapping[str, int] = field(default_factory=dict)
    kills: bool = False


WAYS: Final = (
    Way("drop-response", "the response to {} was lost", toxics.DROP_RESPONSE),
    Way("drop-request", "{} did not reach the database", toxics.DROP_REQUEST),
    Way("delay-request", "{} committed after its connection broke", toxics.DELAY_REQUEST, UNTIL_REMOVED),
    Way("request-error", "{} failed with a conflict", toxics.REQUEST_ERROR, {"error": toxics.CONFLICT}),
    Way("kill-before", "the application was killed before {} committed", toxics.DROP_REQUEST, UNTIL_REMOVED, True),
    Way("kill-after", "the application was killed after {} committed", toxics.DROP_RESPONSE, UNTIL_REMOVED, True),
)
FIXES: Final = {
    "duplicated": "Store the request's key under a unique constraint, in the same transaction as its effect.",
    "lost": "Acknowledge a request, or mark a job or key as done, only in or after the transaction with its effect.",
    "rejected-but-applied": "Respond with a 5xx status unless it is certain that nothing was committed.",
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
class Experiment:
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
        unreadable: The number of connections that the proxy could not read.
    """

    commits: list[Commit] = field(default_factory=list)
    experiments: dict[int, Experiment] = field(default_factory=dict)
    left_work: list[Experiment] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    notes: dict[str, str] = field(default_factory=dict)
    untested: dict[str, str] = field(default_factory=dict)
    works_in_background: bool = False
    unreadable: int = 0


def judge_exploration(
    log: ExplorationLog, sent: Mapping[int, Sent], outcome: Outcome, faults: Sequence[FaultEvent]
) -> Verdict:
    """Return the verdict. A missing effect is lost only if no background job can still produce it."""
    judged = judge_requests(sent, outcome.effects, faults, exactly_once=True, pending=outcome.pending)
    wrong = wrong_requests(sent, outcome.effects, exactly_once=True)
    problems = [*log.problems]
    may_be_pending = log.works_in_background if outcome.pending is None else bool(outcome.pending)
    if wrong["lost"] and may_be_pending:
        missing = next(_findings({"lost": wrong["lost"]}, sent, outcome.effects, log.experiments)).detail
        advice = "" if outcome.pending else ": give `pending`, to tell a lost job from one that is retried later"
        problems.append(f"{missing['cause']}, {missing['symptom']} yet{advice}")
        wrong["lost"] = []
    if judged.validity is Validity.UNKNOWN:
        problems.append(judged.reason)
    if log.unreadable:
        problems.append(f"{plural(log.unreadable, 'connection')} could not be read: disable TLS")
    if not log.experiments:
        problems.append("no fault hit a commit")
    anomalies = tuple(_findings(wrong, sent, outcome.effects, log.experiments))
    unfinished = [f"`pending` rose after {experiment}" for experiment in log.left_work if outcome.pending]
    experiments = len({(one.commit, one.way.name) for one in log.experiments.values()})
    stats: dict[str, Json] = {
        **judged.stats,
        "lost": len(wrong["lost"]),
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


def _findings(
    wrong: Mapping[str, Sequence[int]],
    sent: Mapping[int, Sent],
    effects: Mapping[str, int],
    experiments: Mapping[int, Experiment],
) -> Iterator[Anomaly]:
    """Yield one anomaly for each commit and kind of damage. `experiments` has the fault that each request met."""
    for name, numbers in wrong.items():
        by_commit: dict[Commit | None, list[int]] = {}
        for number in numbers:
            commit = experiments[number].commit if number in experiments else None
            by_commit.setdefault(commit, []).append(number)
        for commit, group in by_commit.items():
            first = group[0]
            cause = f"after {experiments[first]}" if commit else "without a fault of its own"
            symptom = f"request {first} {fate_of(name, sent[first], effects.get(str(first), 0))}"
            is_in_redis = commit is not None and not commit.is_sql
            fix = FIX_IN_REDIS if is_in_redis and name == "duplicated" else FIXES[name]
            ways = [experiments[number].way.name for number in group if commit]
            detail: dict[str, Json] = {
                "request": first,
                "transaction": commit.transaction if commit else None,
                "faults": [*dict.fromkeys(ways)],
                "cause": cause,
                "symptom": symptom,
                "fix": fix,
            }
            yield Anomaly(name=name, message=f"{cause}, {symptom}. {fix}", time_ns=sent[first].end_ns, detail=detail)
