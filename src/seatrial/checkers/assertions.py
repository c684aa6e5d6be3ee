"""Checks the assertions that a system's own code made through an Antithesis SDK.

Invariant: an assertion that was only declared never counts as having held.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, Final

from seatrial.checkers.base import Anomaly, Evidence, Validity, Verdict
from seatrial.history import Assertion
from seatrial.inputs.fault_names import fault_name

NAME: Final = "assertions"
NAMED_MAX: Final = 5  # The number of assertions that a remark names. The verdict's statistics have all of them.


class Assertions:
    """The checker of the assertions in a system's code."""

    name = NAME

    def check(self, evidence: Evidence) -> Verdict:
        faults: defaultdict[int | None, set[str]] = defaultdict(set)
        for event in (event for event in evidence.faults if event.type == "inject"):
            for node in (*event.targets, None):
                faults[node].add(event.fault)
        return verdict_of(evidence.assertions, faults)


def verdict_of(assertions: Sequence[Assertion], faults: Mapping[int | None, Collection[str]]) -> Verdict:
    """Judge assertions. `faults` has the kinds of fault that targeted each node, and under None those of all nodes."""
    failures = [one for one in assertions if one.outcome == "failed"]
    failed: dict[str, Assertion] = {}
    for one in failures:
        if not _is_excused(one, faults.get(one.node, ())):
            failed.setdefault(one.name, one)
    excused = {one.name for one in failures} - failed.keys()
    held = {one.name for one in assertions if one.outcome == "held"} - failed.keys() - excused
    missed = {one.name for one in assertions if one.outcome == "not-reached"} - held - failed.keys() - excused
    unreadable = [one.name for one in assertions if one.outcome == "unreadable"]
    remarks = [f"assertion output is unreadable, so a failure may be missing: {unreadable[0]}"] if unreadable else []
    names = {"held": held, "failed": failed, "excused": excused, "not_reached": missed}
    stats = {key: sorted(found) for key, found in names.items()}
    return Verdict(
        checker=NAME,
        validity=Validity.INVALID if failed else Validity.UNKNOWN if unreadable else Validity.VALID,
        anomalies=tuple(map(_anomaly, failed.values())),
        reason="; ".join([*remarks, f"assertions: {describe(stats)}"]),
        stats=stats,
        not_checked="" if held or unreadable else f"assertions: {describe(stats)}",
    )


def describe(statistics: Mapping[str, Sequence[str]]) -> str:
    """Count the assertions that held, and name the first few of the others."""
    parts = [f"{len(statistics['held'])} held"]
    for key in ("failed", "excused", "not_reached"):
        names = statistics[key]
        shown = [repr(name) for name in names[:NAMED_MAX]] + (["..."] if len(names) > NAMED_MAX else [])
        parts += [f"{len(names)} {key.replace('_', ' ')} ({', '.join(shown)})"] if names else []
    return ", ".join(parts)


def merged(statistics: Iterable[Mapping[str, Any]]) -> dict[str, list[str]] | None:
    """Merge the statistics of several runs, or return None if there are none.

    An assertion is not reached only if no run reached it.
    """
    names: defaultdict[str, set[str]] = defaultdict(set)
    for one in statistics:
        for key in ("held", "failed", "excused", "not_reached"):
            names[key].update(one[key])
    if not names:
        return None
    names["not_reached"] -= names["held"] | names["failed"] | names["excused"]
    names["held"] -= names["failed"] | names["excused"]
    return {key: sorted(found) for key, found in names.items()}


def _is_excused(assertion: Assertion, faults: Collection[str]) -> bool:
    kinds = assertion.excused_under
    return kinds is not None and (not kinds or not set(map(fault_name, kinds)).isdisjoint(map(fault_name, faults)))


def _anomaly(assertion: Assertion) -> Anomaly:
    who = assertion.source if assertion.node is None else f"node {assertion.node}"
    verb = "reached" if assertion.kind == "Unreachable" else "failed"
    where = f" at {assertion.location}" if assertion.location else ""
    details = f", with {assertion.details}" if assertion.details else ""
    return Anomaly(
        name="assertion-failed",
        message=f"{who} {verb} the {assertion.kind} assertion {assertion.name!r}{where}{details[:300]}",
        node=assertion.node,
        detail={
            "assertion": assertion.name,
            "error": assertion.name,
            "location": assertion.location,
            "details": assertion.details,
        },
    )
