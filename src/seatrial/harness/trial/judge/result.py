"""The result of a run. Everything that a command reports about the run is a function of it."""

from __future__ import annotations

import signal
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from numbers import Integral
from typing import Any, Final

from msgspec import convert, structs

from seatrial.checkers.access import access_of
from seatrial.checkers.answers.sequences import FailedObject
from seatrial.checkers.base import Anomaly, Evidence, Validity, Verdict, merge
from seatrial.checkers.counts import Count
from seatrial.checkers.problems import (
    FAILED_KEYS,
    FAILED_OBJECTS,
    RETURNED_LATER,
    Doubt,
    DoubtKind,
    Omission,
    Problem,
    Signature,
)
from seatrial.harness.cluster.errors import NodeExited
from seatrial.harness.cluster.fatal_errors import LoggedError, root_cause_in
from seatrial.harness.cluster.stack_traces import CrashSite
from seatrial.harness.cluster.traces.trace import error_of_signature
from seatrial.history import History, Json, Op, OpType
from seatrial.text.terminal import without_colors

# A process that dies of one of these has printed no message about it.
SILENT_SIGNALS: Final = (signal.SIGSEGV, signal.SIGBUS, signal.SIGILL, signal.SIGFPE, signal.SIGTRAP)
THREADS: Final = "waiting_threads"  # the key of an anomaly's details that gives `Problem.threads`


@dataclass(frozen=True, slots=True)
class Result:
    """The verdict of each check of a run, and what they mean.

    Attributes:
        problems: The anomalies of the INVALID verdicts, by signature.
        doubts: The reasons why the run is not a pass, even if it has no problem.
        not_tested: The things that it was not able or not allowed to test.
        warnings: Observations that fail nothing.
        established: How much its checks established.
    """

    verdicts: Sequence[Verdict]
    problems: dict[Signature, Problem] = field(default_factory=dict)
    doubts: Sequence[Doubt] = ()
    not_tested: Sequence[Omission] = ()
    warnings: Sequence[Problem] = ()
    established: Sequence[Count] = ()

    @classmethod
    def of(cls, verdicts: Sequence[Verdict], history: History) -> Result:
        """Return the result that consists of these verdicts alone."""
        problems = {signature: _problem_of_all(some, history) for signature, some in _occurrences(verdicts).items()}
        undecided = [verdict for verdict in verdicts if verdict.validity is Validity.UNKNOWN]
        doubts = [Doubt(DoubtKind.UNDECIDED, verdict.reason, str(verdict.checker)) for verdict in undecided]
        if merge(verdicts) is Validity.UNKNOWN and not doubts:
            doubts = [Doubt(DoubtKind.UNDECIDED, "no checker examined anything")]
        return cls(verdicts, problems, doubts)

    @property
    def validity(self) -> Validity:
        return merge(self.verdicts)

    def with_documented(self, statement_for: Callable[[Anomaly], str], evidence: Evidence) -> Result:
        """Mark the problems of which the system's manual permits every occurrence.

        A problem with any other occurrence is represented by the first such one.
        """
        occurrences = _occurrences(self.verdicts)
        problems = {}
        for signature, problem in self.problems.items():
            anomalies = occurrences.get(signature) or [_anomaly_of(problem)]
            statements = [statement_for(anomaly) for anomaly in anomalies]
            if all(statements):
                problem = structs.replace(problem, documented=statements[0])
            elif any(statements):
                unexcused = [one for one, statement in zip(anomalies, statements, strict=True) if not statement]
                problem = _problem_of_all(unexcused, evidence.history)
            problems[signature] = problem
        return replace(self, problems=problems)


def defects_of(verdicts: Iterable[Verdict]) -> Iterator[Anomaly]:
    """Yield the anomalies of the failed checks, except those that a checker has marked as following from another."""
    for verdict in verdicts:
        if verdict.validity is Validity.INVALID:
            yield from [one for one in verdict.anomalies if "caused_by" not in _detail_of(one)] or verdict.anomalies


def _occurrences(verdicts: Iterable[Verdict]) -> dict[Signature, list[Anomaly]]:
    occurrences: dict[Signature, list[Anomaly]] = {}
    for anomaly in defects_of(verdicts):
        occurrences.setdefault(signature_of(anomaly), []).append(anomaly)
    return occurrences


def _problem_of_all(anomalies: Sequence[Anomaly], history: History) -> Problem:
    """Describe the first of some anomalies with one signature, and add the failed objects of all.

    A stale read is preferred, because no loss explains it.
    """
    example = next((one for one in anomalies if RETURNED_LATER in _detail_of(one)), anomalies[0])
    has_lost: dict[str, bool] = {}
    objects: dict[str, FailedObject] = {}
    for detail in map(_detail_of, anomalies):
        has_lost |= detail.get(FAILED_KEYS, {})
        objects |= {one.key: one for one in convert(detail.get(FAILED_OBJECTS, ()), list[FailedObject])}
    return structs.replace(
        problem_of(example, history),
        keys=tuple(has_lost),
        lost_keys=tuple(filter(has_lost.get, has_lost)),
        objects=tuple(sorted(objects.values(), key=lambda one: len(one.sequence.changes))),
    )


def signature_of(anomaly: Anomaly) -> Signature:
    """Return an anomaly's signature. A checker identifies a bug further by the details `error` and `place`."""
    detail = _detail_of(anomaly)
    return Signature(str(anomaly.name), str(detail.get("error", "")), str(detail.get("place", "")))


def cited_ops(anomaly: Anomaly, history: History) -> list[Op]:
    """Return the events that an anomaly cites. A user's checker may have put values of any type there."""
    indexes: Sequence[Any] = anomaly.ops if isinstance(anomaly.ops, list | tuple) else ()
    numbers = [int(index) for index in indexes if isinstance(index, Integral)]
    return [history[number] for number in numbers if 0 <= number < len(history)]


def problem_of(anomaly: Anomaly, history: History) -> Problem:
    """Describe an anomaly, in whose fields a user's checker may have put values of any type."""
    detail = _detail_of(anomaly)
    cited = cited_ops(anomaly, history)
    writes_ns = [op.time_ns for op in cited if op.type is OpType.OK and access_of(op) == "write"]
    return Problem(
        signature=signature_of(anomaly),
        message=str(anomaly.message),
        location=str(detail.get("location", "")),
        node=_integer(anomaly.node),
        time_ns=_integer(anomaly.time_ns),
        written_ns=_integer(detail.get("first_ns", max(writes_ns, default=None))),
        threads=tuple(map(str, detail.get(THREADS, ()))),
        is_stale_read=RETURNED_LATER in detail,
    )


def verdicts_of_problems(checker: str, problems: Iterable[Problem]) -> list[Verdict]:
    """Return one INVALID verdict with these problems as its anomalies, or no verdict if there are none."""
    anomalies = tuple(map(_anomaly_of, problems))
    return [Verdict(checker=checker, validity=Validity.INVALID, anomalies=anomalies)] if anomalies else []


def _anomaly_of(problem: Problem) -> Anomaly:
    signature = problem.signature
    detail = {"error": signature.error, "place": signature.place, "location": problem.location}
    return Anomaly(
        name=signature.anomaly,
        message=problem.message,
        node=problem.node,
        time_ns=problem.time_ns,
        detail={key: value for key, value in (*detail.items(), (THREADS, problem.threads)) if value},
    )


def identity_of_crash(crash: NodeExited, site: CrashSite | None = None) -> dict[str, Json]:
    """Return the details that give a crash its signature: its error and, if that is known, the place of its cause."""
    if -crash.exit_status in SILENT_SIGNALS:
        root = LoggedError(signal.Signals(-crash.exit_status).name)
    else:
        root = root_cause_in(without_colors(crash.log_tail))
    frame = root.frame if site is None else root.frame or site.root_frame or site.frame
    identity: dict[str, Json] = {"error": error_of_signature(root.message, frame, root.wrapper)}
    return identity | {"place": frame.place, "location": frame.location} if frame else identity


def _detail_of(anomaly: Anomaly) -> Mapping[str, Json]:
    return anomaly.detail if isinstance(anomaly.detail, Mapping) else {}


def _integer(value: object) -> int | None:
    return int(value) if isinstance(value, int | float) else None
