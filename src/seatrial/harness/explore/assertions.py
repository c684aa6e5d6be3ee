"""Adds the assertions in a system's own code to the outcomes of experiments."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from seatrial.checkers.assertions import verdict_of
from seatrial.checkers.base import Validity, Verdict
from seatrial.harness.explore.records import CUT, FLIP, Injection, Outcome, Symptom
from seatrial.harness.local.cluster import ProcessCluster

# The kinds of fault by which a driver excuses an assertion under each mode. All other modes are power failures.
KINDS: Final = {
    "kill": ("kill",),
    "ENOSPC": ("disk-full",),
    "EMFILE": ("open-files",),
    "EIO": ("disk-error",),
    "short": ("disk-error", "disk-full"),
    "EIO+power": ("disk-error", "power-failure"),
    FLIP: ("bit-flip",),
    CUT: ("truncate",),
}


def take_verdict(cluster: ProcessCluster, trail: Sequence[Injection] = ()) -> Verdict | None:
    """Judge and discard the assertions since the last call. Return None if there are none. The nodes must be down."""
    assertions = cluster.assertions()
    while cluster.assertion_files:
        cluster.assertion_files.pop().unlink(missing_ok=True)
    kinds = {kind for fault in trail for kind in KINDS.get(fault.mode, ("power-failure",))}
    return verdict_of(assertions, dict.fromkeys(cluster.nodes, kinds)) if assertions else None


def with_assertions(outcome: Outcome, verdict: Verdict | None) -> Outcome:
    """Return the outcome with a symptom for the failed assertions, or with an error if they have no state to show."""
    if verdict is None:
        return outcome
    outcome = replace(outcome, assertions=verdict.stats)
    if verdict.validity is Validity.INVALID and outcome.state is not None:
        messages = tuple(anomaly.message for anomaly in verdict.anomalies)
        facts = frozenset[tuple[object, ...]](("assertion", name) for name in verdict.stats["failed"])
        return replace(outcome, symptoms=[*outcome.symptoms, Symptom(verdict.anomalies[0].name, messages, facts)])
    return outcome if verdict.validity is Validity.VALID else replace(outcome, error=outcome.error or verdict.reason)
