"""The linearizability checker for registers and key-value stores.

Each key is checked independently, because linearizability is local (Herlihy and Wing, TOPLAS 12(3), 1990). Keys with
unique written values use the near-linear zone check (`unique_values`). Other keys use the windowed search in rounds, so
that every key gets a short search before any gets a long one. A compare-and-set that failed for any reason other than
"mismatch" counts as not having happened.

Invariant: VALID and INVALID are exact. A key that exceeds the time or memory limit is UNKNOWN and does not hide another
key's violation. INVALID includes, per key, a minimal set of operations that the search proved impossible.
"""

from __future__ import annotations

import time
import traceback
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from seatrial.checkers.base import Anomaly, Evidence, Validity, Verdict
from seatrial.checkers.budget import OutOfBudget, can_use_numpy
from seatrial.checkers.linear.columns import (
    INITIAL,
    MISMATCH,
    NEVER,
    OK,
    REGISTER_OPERATIONS,
    Columns,
    columns_by_key,
)
from seatrial.checkers.linear.describe import Teller, describe, shown_records
from seatrial.checkers.linear.minimize import Core, evidence_rows, minimise
from seatrial.checkers.linear.refute import decide
from seatrial.checkers.linear.schedule import Limits
from seatrial.checkers.linear.unique_values import ReusedValue, Violation, check_unique
from seatrial.checkers.linear.weakening import ANY_STATE, cut_left, refuted, relevant
from seatrial.checkers.problems import RETURNED_LATER
from seatrial.history import History, Json
from seatrial.text.wording import plural

_EXPLAINED_KEYS_MAX: Final = 10
_NUMPY_FROM: Final = 4_000  # NumPy is used for a key with at least this many operations.
_PROOF_SECONDS: Final = 10.0  # for minimizing one key's violation, in addition to the time limit
CONFIGURATION_BYTES: Final = 300  # approximate memory per stored configuration
_ROUNDS: Final = (30_000, 1_000_000)  # configuration limits per key in the rounds before the full limit


@dataclass(frozen=True, slots=True)
class Finding:
    """The result for one key. If `linearizable` is None, the check gave up for `reason`."""

    linearizable: bool | None
    core: Core | None = None
    violation: Violation | None = None
    reason: str = ""
    method: str = "zones"
    crashed: bool = False


_LATE: Final = Finding(None, reason="out of time before this key was checked", method="none")


@dataclass(frozen=True, slots=True, kw_only=True)
class Linearizability:
    """A linearizability checker for every key of a register, compare-and-set register or key-value store.

    `initial` is the value of every key before its first write, or a mapping from key to that value. `seconds_max`
    limits all keys together. `configurations_max` limits each key, at CONFIGURATION_BYTES per configuration.
    """

    operations: frozenset[str] = REGISTER_OPERATIONS
    initial: Json = None
    seconds_max: float = 60.0
    configurations_max: int = 2_000_000
    numpy_from: int | None = _NUMPY_FROM  # None disables NumPy
    clock: Callable[[], float] = time.monotonic
    name = "linearizability"

    def within(self, seconds: float | None, memory_bytes: int | None) -> Linearizability:
        """Return a copy with these limits. None leaves a limit unchanged."""
        return replace(
            self,
            seconds_max=self.seconds_max if seconds is None else seconds,
            configurations_max=(
                self.configurations_max if memory_bytes is None else memory_bytes // CONFIGURATION_BYTES + 1
            ),
        )

    def check(self, evidence: Evidence) -> Verdict:
        verdict = partial(Verdict, checker=self.name)
        unexpected = {f for f, _ in evidence.history.first_of()} & (REGISTER_OPERATIONS - self.operations)
        if unexpected:
            reason = f"the history has {sorted(unexpected)}, which this model does not support: use cas-register or kv"
            return verdict(validity=Validity.UNKNOWN, reason=reason)
        malformed: dict[str | None, str] = {}
        by_key = columns_by_key(evidence.history, initial=self.initial, operations=self.operations, malformed=malformed)
        examined = sum(map(len, by_key.values()))
        if not malformed and not examined:
            names = ", ".join(sorted(self.operations))
            reason = f"nothing to check: no operation of this model ({names}) has a response"
            return verdict(validity=Validity.UNKNOWN, reason=reason)
        judged = _Judged(self, evidence.history, by_key)
        judged.findings.update((key, Finding(None, reason=why, method="malformed")) for key, why in malformed.items())
        judged.judge({key: columns for key, columns in by_key.items() if key not in malformed})
        bad = [key for key, finding in judged.findings.items() if finding.linearizable is False]
        undecided = {key: finding for key, finding in judged.findings.items() if finding.linearizable is None}
        crashed = any(finding.crashed for finding in undecided.values())
        verdict = partial(verdict, examined=examined, crashed=crashed)
        stats: dict[str, Json] = {
            "keys": len(by_key),
            "operations": examined,
            "keys_searched": sum(finding.method == "search" for finding in judged.findings.values()),
            "keys_invalid": len(bad),
            "keys_undecided": len(undecided),
        }
        reason = _undecided(undecided) if undecided else ""
        if bad:
            anomalies = tuple(judged.anomalies.values())
            stats["anomalies"] = {"nonlinearizable": len(bad)}
            return verdict(validity=Validity.INVALID, anomalies=anomalies, reason=reason, stats=stats)
        return verdict(validity=Validity.UNKNOWN if undecided else Validity.VALID, reason=reason, stats=stats)

    def by_zones(self, columns: Columns) -> Finding | None:
        """Run the fast check for registers with unique written values (see `unique_values`).

        Return None if that check cannot decide, so that a full search is needed.
        """
        try:
            if self.numpy_from is not None and len(columns) >= self.numpy_from and can_use_numpy():
                from seatrial.checkers.linear.unique_values_numpy import is_linearizable  # importing NumPy is slow

                if is_linearizable(columns):
                    return None if MISMATCH in columns.kind else Finding(True)
            columns.put_in_order()
            if violation := check_unique(columns):
                return Finding(False, violation=violation)
        except ReusedValue:
            return None
        return None if MISMATCH in columns.kind else Finding(True)

    def limits(self, deadline: float) -> Limits:
        return Limits(configurations=self.configurations_max, deadline=deadline, clock=self.clock)

    def searched(self, columns: Columns, limits: Limits) -> Finding:
        """Check one key by searching for a linearization.

        The result for a violation includes operations that prove it, but they are not yet reduced to a minimal set.
        """
        decision = decide(columns.rows(), INITIAL, limits)
        core = Core(decision.core, decision.core_initial) if decision.linearizable is False else None
        return Finding(decision.linearizable, core=core, reason=decision.reason, method="search")

    def proved(self, columns: Columns, finding: Finding) -> Finding:
        """Return the finding of a violation, with its proof reduced to a minimal set of operations.

        Raises AssertionError if the fast check reported the violation but the search finds a linearization.
        """
        limits = self.limits(self.clock() + _PROOF_SECONDS)
        if finding.violation is not None:
            return replace(finding, core=self._core(columns, finding.violation, limits))
        assert finding.core is not None
        # If minimizing runs out of time, the original core is the proof.
        return replace(finding, core=minimise(finding.core.rows, finding.core.initial, limits) or finding.core)

    def _core(self, columns: Columns, violation: Violation, limits: Limits) -> Core:
        """Confirm a violation that the fast check found, and return a minimal set of operations that proves it."""
        rows = relevant(columns.rows())
        shown = evidence_rows(rows, violation.starts, violation.ends)
        first = min((row.start for row in shown if row.status == OK), default=0)
        # Try without the operations before the violation, which may include long chains of compare-and-sets.
        recent = cut_left(shown, first)
        if refuted(recent, ANY_STATE, limits):
            core = minimise(recent, ANY_STATE, limits)
        else:
            core = minimise(shown, INITIAL, limits)
        if core is None:
            decision = decide(rows, INITIAL, limits)
            assert decision.linearizable is not True, f"zone check and search disagree on key {columns.key!r}"
            core = Core(decision.core or tuple(shown), decision.core_initial if decision.core else INITIAL)
        return core


@dataclass(slots=True)
class _Judged:
    """The results of a linearizability check so far, by key. They remain valid if time or memory runs out."""

    checker: Linearizability
    history: History
    by_key: Mapping[str | None, Columns]
    findings: dict[str | None, Finding] = field(default_factory=dict)
    anomalies: dict[str | None, Anomaly] = field(default_factory=dict)

    def judge(self, by_key: Mapping[str | None, Columns]) -> None:
        """Decide these keys as far as the limits allow, and explain the first violations."""
        reached = ""
        deadline = self.checker.clock() + self.checker.seconds_max
        try:
            waiting = self._by_zones(by_key, deadline)
            for key in tuple(self.anomalies):
                self._explain(key)
            for configurations in (*_ROUNDS, self.checker.configurations_max):
                waiting = self._search(waiting, min(configurations, self.checker.configurations_max), deadline)
        except OutOfBudget as limit:
            reached = str(limit)
        if reached:
            self._give_up(tuple(by_key), reached)

    def _by_zones(self, by_key: Mapping[str | None, Columns], deadline: float) -> list[str | None]:
        """Run the fast check for unique written values on each key, and return the keys that need a full search."""
        waiting: list[str | None] = []
        for key, columns in by_key.items():
            if self.checker.clock() > deadline:
                self.findings[key] = _LATE
            elif (finding := self._guarded(columns, self.checker.by_zones)) is None:
                waiting.append(key)
            else:
                self._found(key, finding)
        return waiting

    def _search(self, keys: Sequence[str | None], configurations: int, deadline: float) -> list[str | None]:
        """Run one round of the search, and return the keys to retry with a higher limit.

        `configurations` is the maximum number of search states per key.
        """
        undecided: list[str | None] = []
        for place, key in enumerate(keys):
            now = self.checker.clock()
            if now > deadline:
                self._give_up(keys[place:], "out of time")
                return []
            limits = self.checker.limits(now + (deadline - now) / (len(keys) - place))
            decide = partial(self.checker.searched, limits=replace(limits, configurations=configurations))
            finding = self._guarded(self.by_key[key], decide)
            assert finding is not None
            self._found(key, finding)
            if key in self.anomalies:
                self._explain(key)
            if finding.linearizable is None and configurations < self.checker.configurations_max:
                undecided.append(key)
        return undecided

    def _give_up(self, keys: Iterable[str | None], reason: str) -> None:
        """Record `reason` as the reason why these keys are undecided.

        It replaces the reason from an earlier round of the search. Keys that already have a result are unchanged.
        """
        for key in keys:
            found = self.findings.get(key, Finding(None, method="none"))
            if found.linearizable is None and (found.method == "search" or not found.reason):
                self.findings[key] = replace(found, reason=reason)

    def _found(self, key: str | None, finding: Finding) -> None:
        self.findings[key] = finding
        if finding.linearizable is False and len(self.anomalies) < _EXPLAINED_KEYS_MAX:
            self.anomalies[key] = _unexplained(self.by_key[key], finding)

    def _guarded(self, columns: Columns, decide: Callable[[Columns], Finding | None]) -> Finding | None:
        """Return `decide(columns)`, or an undecided result if it raises, so that other keys are still checked."""
        try:
            return decide(columns)
        except Exception:
            return Finding(
                None, reason=f"the checker itself failed:\n{traceback.format_exc()}", method="none", crashed=True
            )

    def _explain(self, key: str | None) -> None:
        columns = self.by_key[key]
        proved = self._guarded(columns, partial(self.checker.proved, finding=self.findings[key]))
        assert proved is not None
        if proved.linearizable is None:
            self.findings[key] = proved
            del self.anomalies[key]
        else:
            self.anomalies[key] = _anomaly(columns, proved, self.history)


def _unexplained(columns: Columns, finding: Finding) -> Anomaly:
    """Return an anomaly with a generic message, for use if time runs out before the violation is explained."""
    shown: set[int] = set()
    if finding.violation is not None:
        shown = {time for time in (*finding.violation.starts, *finding.violation.ends) if 0 <= time < NEVER}
    elif finding.core is not None:
        shown = set(shown_records(finding.core))
    return Anomaly(
        name="nonlinearizable",
        message="no order of the operations explains every response (the time limit did not allow a minimal example)",
        ops=tuple(sorted(shown)),
        key=columns.key,
    )


def _anomaly(columns: Columns, finding: Finding, history: History) -> Anomaly:
    assert finding.core is not None, "a key that is not linearizable must have a core"
    teller = Teller(finding.core, columns, history)
    kind, sentence = teller.account()
    later_read = teller.later_read() if kind == "stale-read" else None
    if later_read is not None:
        sentence += f"; {teller.describe_later_read(later_read)}"
    return Anomaly(
        name="nonlinearizable",
        message=sentence,
        ops=shown_records(finding.core),
        key=columns.key,
        node=teller.node(teller.accused),
        time_ns=history[teller.accused.end].time_ns,
        detail={
            "kind": kind,
            "from": "any state" if finding.core.initial == ANY_STATE else "the initial value",
            "core": describe(finding.core, columns, history),
            **({} if later_read is None else {RETURNED_LATER: later_read.start}),
        },
    )


def _undecided(undecided: Mapping[str | None, Finding]) -> str:
    key, finding = next(iter(undecided.items()))
    if finding.crashed or finding.method == "malformed":
        return finding.reason if len(undecided) == 1 else f"{finding.reason} ({len(undecided):,} keys are undecided)"
    return (
        f"{plural(len(undecided), 'key is', 'keys are')} undecided, starting with {key!r}: {finding.reason}. "
        "Raise the limits, or make the workload write each value only once."
    )
