"""The checker interface: a checker takes the records of a run and returns a verdict with evidence.

Invariant: INVALID names the records that show the violation, and UNKNOWN gives a reason. A checker that crashes is
UNKNOWN. A checker that had nothing to examine is "not checked", which never counts as a pass.
"""

from __future__ import annotations

import math
import traceback
from bisect import bisect_left
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import IntEnum
from typing import Protocol

from seatrial.history import Assertion, FaultEvent, History, Json, Standstill, StatusSample, membership_at
from seatrial.membership import Membership


class Validity(IntEnum):
    """The outcome of a check, ordered from best to worst."""

    VALID = 0
    UNKNOWN = 1
    INVALID = 2


@dataclass(frozen=True, slots=True, kw_only=True)
class Anomaly:
    """One violation and the records that show it."""

    name: str  # "lost-write", "nonlinearizable", "two-leaders-in-one-term", ...
    message: str  # one sentence that a newcomer can understand
    ops: tuple[int, ...] = ()  # Op.index of the invocations or completions that show it
    key: str | None = None
    node: int | None = None
    time_ns: int | None = None
    detail: Mapping[str, Json] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class Verdict:
    """The result of one checker.

    A checker that had nothing to examine returns `Verdict.skipped(...)`, or a VALID verdict with `examined=0`. Such a
    verdict is displayed as "not checked". It does not fail a run in which another checker examined something.

    Attributes:
        reason: Why the verdict is UNKNOWN (required then), or a remark on any other verdict.
        stats: Figures for the report.
        examined: The number of operations that the checker examined, or None if it does not count them.
        ignored: The number of operations that the checker was given but did not examine.
        unknown_operations: The names (`Op.f`) of the ignored operations that the model does not know.
        not_checked: Why nothing was checked. It is empty if the check was made.
        crashed: Whether the checker raised an exception. The reason then contains the traceback.
    """

    checker: str
    validity: Validity
    anomalies: tuple[Anomaly, ...] = ()
    reason: str = ""
    stats: Mapping[str, Json] = field(default_factory=dict)
    examined: int | None = None
    ignored: int = 0
    unknown_operations: tuple[str, ...] = ()
    not_checked: str = ""
    crashed: bool = False

    def __post_init__(self) -> None:
        assert self.validity is not Validity.UNKNOWN or self.reason, "an UNKNOWN verdict requires a reason"
        assert self.validity is not Validity.INVALID or self.anomalies, "an INVALID verdict requires an anomaly"
        if self.validity is Validity.INVALID:  # a violation that was merged into a skipped verdict must stay visible
            object.__setattr__(self, "not_checked", "")
        elif self.validity is Validity.VALID and self.examined == 0 and not self.not_checked:
            object.__setattr__(self, "not_checked", "the history has no operation that this checker examines")

    @classmethod
    def skipped(
        cls, checker: str, reason: str, *, ignored: int = 0, unknown_operations: tuple[str, ...] = ()
    ) -> Verdict:
        """Return the verdict of a checker that had nothing to examine.

        Args:
            checker: The checker's name.
            reason: Why nothing was checked.
            ignored: The number of operations that were not examined.
            unknown_operations: The names of the operations that the model does not know.
        """
        assert reason, "a skipped check requires a reason"
        return cls(
            checker=checker,
            validity=Validity.VALID,
            examined=0,
            ignored=ignored,
            unknown_operations=unknown_operations,
            not_checked=reason,
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Evidence:
    """Everything a run recorded."""

    history: History
    faults: Sequence[FaultEvent] = ()
    statuses: Sequence[StatusSample] = ()
    nodes: tuple[int, ...] = ()
    duration_ns: int = 0  # length of the phase with faults, from time 0
    standstills: Sequence[Standstill] = ()  # in the order of time
    assertions: Sequence[Assertion] = ()  # those in the system's own code

    def members_at(self, time_ns: float) -> Membership:
        return membership_at(self.faults, time_ns, self.nodes)

    def without_former_members(self) -> Evidence:
        """Return the evidence without the nodes that were not known to be members at the end, and their statuses."""
        members = self.members_at(math.inf)
        former = {*members.removed, *members.undecided}
        if not former:
            return self
        statuses = [sample for sample in self.statuses if sample.node not in former]
        return replace(self, statuses=statuses, nodes=members.replicas)


def stalled_ns(evidence: Evidence, begin_ns: int, end_ns: int) -> int:
    """Return for how much of this interval the harness was stalled."""
    first = bisect_left(evidence.standstills, begin_ns, key=lambda still: still.end_ns)
    beyond = bisect_left(evidence.standstills, end_ns, key=lambda still: still.time_ns)
    return sum(min(still.end_ns, end_ns) - max(still.time_ns, begin_ns) for still in evidence.standstills[first:beyond])


class Checker(Protocol):
    """A check of one kind of guarantee."""

    @property
    def name(self) -> str: ...

    def check(self, evidence: Evidence) -> Verdict: ...


def run_checkers(checkers: Iterable[Checker], evidence: Evidence) -> tuple[Verdict, ...]:
    """Return every checker's verdict. A crash becomes UNKNOWN, with the traceback as its reason."""
    return tuple(_guarded(checker, evidence) for checker in checkers)


def _guarded(checker: Checker, evidence: Evidence) -> Verdict:
    try:
        return checker.check(evidence)
    except Exception:
        return Verdict(
            checker=checker.name,
            validity=Validity.UNKNOWN,
            crashed=True,
            reason=f"the checker itself failed:\n{traceback.format_exc()}",
        )


def merge(verdicts: Iterable[Verdict]) -> Validity:
    """Return the worst validity. The result is UNKNOWN if no checker checked anything."""
    counted = (v.validity for v in verdicts if v.validity is not Validity.VALID or not v.not_checked)
    return max(counted, default=Validity.UNKNOWN)
