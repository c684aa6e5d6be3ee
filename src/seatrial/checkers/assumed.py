"""Runs a checker under its assumptions.

The checkers of a history state none, because each runs only if a workload or the user names it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace
from typing import Final, NamedTuple, Protocol, runtime_checkable

from seatrial.assumptions import Check
from seatrial.checkers.base import Anomaly, Checker, Evidence, Validity, Verdict, run_checkers
from seatrial.checkers.counts import Count
from seatrial.checkers.problems import Omission, OmissionKind
from seatrial.history import History

NOT_TESTED: Final = "not tested: "


@runtime_checkable
class ClusterChecker(Checker, Protocol):
    """A checker that the judge may run although nobody named it."""

    def checks(self, evidence: Evidence) -> Sequence[Check]:
        """Return the checks that it would make on this evidence."""


@runtime_checkable
class Accounting(Protocol):
    """A checker that says how much it established, and what it left out."""

    def account(self, evidence: Evidence, verdict: Verdict) -> Iterable[Count | Omission]:
        """Return the counts and omissions that go with its verdict on this evidence."""


def account_of(checker: Checker, evidence: Evidence, verdict: Verdict) -> list[Count | Omission]:
    """Return a checker's account. One that has crashed or checked nothing has established nothing."""
    if verdict.crashed or not (isinstance(checker, ClusterChecker) and isinstance(checker, Accounting)):
        return []
    entries = checker.account(evidence, verdict)
    return [entry for entry in entries if isinstance(entry, Omission) or not verdict.not_checked]


def require_assumption(checker: Checker) -> None:
    """Raise TypeError if a checker of the cluster states no assumption."""
    if not isinstance(checker, ClusterChecker) or not checker.checks(Evidence(history=History())):
        raise TypeError(f"the checker {checker.name} must return its checks and their assumptions from `checks`")


class Checked(NamedTuple):
    """A checker's verdict, and the checks that it did not make."""

    verdict: Verdict
    omissions: Sequence[Omission] = ()


def check_if_assumed(checker: Checker, evidence: Evidence) -> Checked:
    """Run a checker, except for its checks whose assumption does not hold."""
    checks = checker.checks(evidence) if isinstance(checker, ClusterChecker) else ()
    obstacles = [(check, check.obstacle()) for check in checks]
    omissions = [Omission(NOT_TESTED + why, OmissionKind.ASSUMPTION, check.summary) for check, why in obstacles if why]
    for check, obstacle in obstacles:
        if obstacle and not check.anomalies:
            return Checked(Verdict.skipped(checker.name, obstacle), omissions)
    (verdict,) = run_checkers([checker], evidence)
    for check, obstacle in obstacles:
        found = [anomaly for anomaly in verdict.anomalies if _reports(check, anomaly)]
        if not found:
            continue
        if obstacle:
            verdict = _with_note(_without(verdict, found), f"{found[0].message}; {NOT_TESTED}{obstacle}")
        else:
            advised = (_advised(one, check) if _reports(check, one) else one for one in verdict.anomalies)
            verdict = replace(verdict, anomalies=tuple(advised))
    return Checked(verdict, omissions)


def with_advice(message: str, check: Check) -> str:
    """Return a finding's message with the key that disables its check."""
    return f"{message} (if this is intended, {check.switch})" if check.switch else message


def _advised(anomaly: Anomaly, check: Check) -> Anomaly:
    return replace(anomaly, message=with_advice(anomaly.message, check))


def _reports(check: Check, anomaly: Anomaly) -> bool:
    return not check.anomalies or anomaly.name in check.anomalies


def _without(verdict: Verdict, anomalies: Collection[Anomaly]) -> Verdict:
    names = {anomaly.name for anomaly in anomalies}
    kept = tuple(anomaly for anomaly in verdict.anomalies if anomaly.name not in names)
    counts = {name: count for name, count in verdict.stats.get("anomalies", {}).items() if name not in names}
    validity = verdict.validity if kept else Validity.UNKNOWN if verdict.reason else Validity.VALID
    return replace(verdict, validity=validity, anomalies=kept, stats={**verdict.stats, "anomalies": counts})


def _with_note(verdict: Verdict, note: str) -> Verdict:
    return replace(verdict, stats={**verdict.stats, "notes": [*verdict.stats.get("notes", ()), note]})
