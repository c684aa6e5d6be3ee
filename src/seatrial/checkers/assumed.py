"""Runs a checker under its assumptions.

The checkers of a history state none, because each runs only if a workload or the user names it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace
from typing import Final, Protocol, runtime_checkable

from seatrial.assumptions import Check
from seatrial.checkers.base import Checker, Evidence, Validity, Verdict, run_checkers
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


def check_if_assumed(checker: Checker, evidence: Evidence) -> tuple[Verdict, list[Omission]]:
    """Run a checker, except for its checks whose assumption does not hold. Return those as omissions."""
    checks = checker.checks(evidence) if isinstance(checker, ClusterChecker) else ()
    skipped = [(check, objection) for check in checks if (objection := check.objection())]
    omissions = [Omission(NOT_TESTED + why, OmissionKind.ASSUMPTION, check.summary) for check, why in skipped]
    for check, objection in skipped:
        if not check.anomalies:
            return Verdict.skipped(checker.name, objection), omissions
    (verdict,) = run_checkers([checker], evidence)
    for check, objection in skipped:
        verdict = _without(verdict, check.anomalies, NOT_TESTED + objection)
    return verdict, omissions


def _without(verdict: Verdict, names: Collection[str], why: str) -> Verdict:
    """Return the verdict with a note in place of the anomalies that have these names."""
    excused = [anomaly for anomaly in verdict.anomalies if anomaly.name in names]
    if not excused:
        return verdict
    kept = tuple(anomaly for anomaly in verdict.anomalies if anomaly.name not in names)
    counts = {name: count for name, count in verdict.stats.get("anomalies", {}).items() if name not in names}
    notes = [*verdict.stats.get("notes", ()), f"{excused[0].message}; {why}"]
    validity = verdict.validity if kept else Validity.UNKNOWN if verdict.reason else Validity.VALID
    stats = {**verdict.stats, "anomalies": counts, "notes": notes}
    return replace(verdict, validity=validity, anomalies=kept, stats=stats)
