"""Runs a checker under its assumptions and the system's edition.

The checkers of a history state none, because each runs only if a workload or the user names it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace
from typing import Final, NamedTuple, Protocol, runtime_checkable

from seatrial.assumptions import ADD_EDITION, Check, Edition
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


@runtime_checkable
class Warns(Protocol):
    """A checker with observations that fail no run under this system's edition."""

    def warnings(self, evidence: Evidence) -> Iterable[Anomaly]:
        """Return those observations, each with its advice."""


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
    """A checker's verdict, the checks that it did not make, and the anomalies that only a later edition rejects."""

    verdict: Verdict
    omissions: Sequence[Omission] = ()
    warnings: Sequence[Anomaly] = ()


def check_if_assumed(checker: Checker, evidence: Evidence, edition: Edition, *, is_editable: bool = True) -> Checked:
    """Run a checker, except for its checks whose assumption does not hold. Those of later editions only warn.

    Unless the system's description `is_editable` by the user, the messages name none of its keys.
    """
    checks = checker.checks(evidence) if isinstance(checker, ClusterChecker) else ()
    if not is_editable:
        checks = [replace(check, assumes=replace(check.assumes, advice="")) for check in checks]
    objections = [(check, check.objection()) for check in checks]
    omissions = [Omission(NOT_TESTED + why, OmissionKind.ASSUMPTION, check.summary) for check, why in objections if why]
    for check, objection in objections:
        if objection and not check.anomalies:
            return Checked(Verdict.skipped(checker.name, objection), omissions)
    (verdict,) = run_checkers([checker], evidence)
    warnings = list(checker.warnings(evidence)) if isinstance(checker, Warns) and not verdict.crashed else []
    for check, objection in objections:
        found = [anomaly for anomaly in verdict.anomalies if _reports(check, anomaly)]
        if not found:
            continue
        if objection:
            verdict = _with_note(_without(verdict, found), f"{found[0].message}; {NOT_TESTED}{objection}")
        elif not check.applies_in(edition):
            verdict = _without(verdict, found)
            warnings += [_advised(anomaly, check, edition) for anomaly in found]
        elif is_editable:
            advised = (_advised(one, check, edition) if _reports(check, one) else one for one in verdict.anomalies)
            verdict = replace(verdict, anomalies=tuple(advised))
    return Checked(verdict, omissions, warnings)


def with_advice(message: str, check: Check, edition: Edition, *, is_editable: bool = True) -> str:
    """Return a finding's message with the key that disables its check, or a warning's with the line that enables it."""
    if not check.applies_in(edition):
        return f"{message}; to fail on this, {ADD_EDITION}"
    return f"{message} (if this is intended, {check.switch})" if check.switch and is_editable else message


def _advised(anomaly: Anomaly, check: Check, edition: Edition) -> Anomaly:
    return replace(anomaly, message=with_advice(anomaly.message, check, edition))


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
