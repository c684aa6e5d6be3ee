"""The checker of registers and key-value stores: is there one order of all operations that explains every answer?

Each key is decided alone (linearizability is local: Herlihy and Wing, TOPLAS 12(3), 1990).  Keys whose written values
are all different take the near-linear zone check, others the windowed search, in rounds: no key is searched for long
before each was searched a little.

Rule: VALID and INVALID are exact; what time or memory did not suffice for is UNKNOWN, and hides no other key's
violation.  INVALID carries, per key, the least set of operations that is impossible by itself, proved by the search.
A compare-and-set that was refused for any reason but "mismatch" counts as never having happened.
"""

from __future__ import annotations

import time
import traceback
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from seatrial.checkers.base import Anomaly, Evidence, Validity, Verdict
from seatrial.checkers.budget import OutOfBudget
from seatrial.checkers.linear.columns import (
    INITIAL,
    MISMATCH,
    NEVER,
    OK,
    REGISTER_OPERATIONS,
    Columns,
    columns_by_key,
)
from seatrial.checkers.linear.describe import describe, shown_records, tell
from seatrial.checkers.linear.minimize import Core, evidence_rows, minimise
from seatrial.checkers.linear.refute import decide
from seatrial.checkers.linear.schedule import Limits
from seatrial.checkers.linear.unique_values import ReusedValue, Violation, check_unique
from seatrial.checkers.linear.weakening import ANY_STATE, cut_left, refuted, relevant
from seatrial.history import History, Json

_EXPLAINED_KEYS_MAX: Final = 10
_NUMPY_FROM: Final = 4_000  # operations on one key from which the arrays repay their making
_PROOF_SECONDS: Final = 10.0  # to minimise one key's violation, on top of the limit for deciding
CONFIGURATION_BYTES: Final = 300  # that a search remembers, about
_ROUNDS: Final = (30_000, 1_000_000)  # configurations for each key, before one gets all that the limit allows


@dataclass(frozen=True, slots=True)
class Finding:
    """One key's decision.  `linearizable` None: gave up, for `reason`."""

    linearizable: bool | None
    core: Core | None = None
    violation: Violation | None = None
    reason: str = ""
    method: str = "zones"


_LATE: Final = Finding(None, reason="out of time before this key's turn", method="none")


@dataclass(frozen=True, slots=True, kw_only=True)
class Linearizability:
    """Linearizability of every key of a register, compare-and-set register or key-value store.

    `initial` is the value that every key has before its first write, or a mapping from key to it.
    `seconds_max` and `configurations_max` (of CONFIGURATION_BYTES each) bound all keys together, and each key.
    """

    operations: frozenset[str] = REGISTER_OPERATIONS
    initial: Json = None
    seconds_max: float = 60.0
    configurations_max: int = 2_000_000
    numpy_from: int | None = _NUMPY_FROM  # None: never
    clock: Callable[[], float] = time.monotonic

    @property
    def name(self) -> str:
        return "linearizability"

    def within(self, seconds: float | None, memory_bytes: int | None) -> Linearizability:
        """The same with limits of the caller's own; None keeps that limit as it is."""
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
            return verdict(
                validity=Validity.UNKNOWN,
                reason=f"the history has {sorted(unexpected)}, which this model lacks: use cas-register or kv",
            )
        malformed: dict[str | None, str] = {}
        by_key = columns_by_key(evidence.history, initial=self.initial, operations=self.operations, malformed=malformed)
        if not malformed and not any(len(columns) for columns in by_key.values()):
            return verdict(
                validity=Validity.UNKNOWN,
                reason=f"nothing to check: the history has none of {sorted(self.operations)} with an answer",
            )
        judged = _Judged(self, evidence.history, by_key)
        judged.findings.update((key, Finding(None, reason=reason, method="none")) for key, reason in malformed.items())
        judged.judge({key: columns for key, columns in by_key.items() if key not in malformed})
        bad = [key for key, finding in judged.findings.items() if finding.linearizable is False]
        undecided = {key: finding for key, finding in judged.findings.items() if finding.linearizable is None}
        verdict = partial(verdict, examined=sum(map(len, by_key.values())))
        stats: dict[str, Json] = {
            "keys": len(by_key),
            "operations": sum(map(len, by_key.values())),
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

    def decide(self, columns: Columns, deadline: float) -> Finding:
        """One key's verdict, with its core where it is False; `deadline` is on `clock`."""
        finding = self.by_zones(columns) or self.searched(columns, self.limits(deadline))
        return finding if finding.linearizable is not False else self.proved(columns, finding)

    def by_zones(self, columns: Columns) -> Finding | None:
        """What the zones say; None where only the search can decide."""
        try:
            violation = self._violation(columns)
        except ReusedValue:
            return None
        if violation is not None:
            return Finding(False, violation=violation)
        return None if MISMATCH in columns.kind else Finding(True)

    def _violation(self, columns: Columns) -> Violation | None:
        large = self.numpy_from is not None and len(columns) >= self.numpy_from
        if large and _surely_linearizable(columns):
            return None
        columns.put_in_order()
        return check_unique(columns)

    def limits(self, deadline: float) -> Limits:
        return Limits(configurations=self.configurations_max, deadline=deadline, clock=self.clock)

    def searched(self, columns: Columns, limits: Limits) -> Finding:
        """What the search says; a False comes with a core that is not minimal yet."""
        decision = decide(columns.rows(), INITIAL, limits)
        core = Core(decision.core, decision.core_initial) if decision.linearizable is False else None
        return Finding(decision.linearizable, core=core, reason=decision.reason, method="search")

    def proved(self, columns: Columns, finding: Finding) -> Finding:
        """A violation with the fewest operations that show it.  Raises AssertionError where zones and search differ."""
        limits = self.limits(self.clock() + _PROOF_SECONDS)
        if finding.violation is not None:
            return replace(finding, core=self._core(columns, finding.violation, limits))
        assert finding.core is not None
        # Without time to minimise, what the decision rests on is the proof.
        return replace(finding, core=minimise(finding.core.rows, finding.core.initial, limits) or finding.core)

    def _core(self, columns: Columns, violation: Violation, limits: Limits) -> Core:
        """The operations that the zones point at, proved impossible by the search and made fewer."""
        rows = relevant(columns.rows())
        shown = evidence_rows(rows, violation.starts, violation.ends)
        first = min((row.start for row in shown if row.status == OK), default=0)
        # Long chains of compare-and-sets before the violation only cost time where it shows without them.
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
    """What is known of each key so far: it stands whenever time or memory runs out."""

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
        """Decide what takes no search; returns the other keys."""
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
        """Search each key with this many configurations at most; returns those that are still undecided."""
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
        """What is undecided stays so, for this reason and not for that of an earlier round."""
        for key in keys:
            found = self.findings.get(key, Finding(None, method="none"))
            if found.linearizable is None and (found.method == "search" or not found.reason):
                self.findings[key] = replace(found, reason=reason)

    def _found(self, key: str | None, finding: Finding) -> None:
        self.findings[key] = finding
        if finding.linearizable is False and len(self.anomalies) < _EXPLAINED_KEYS_MAX:
            self.anomalies[key] = _unexplained(self.by_key[key], finding)

    def _guarded(self, columns: Columns, decide: Callable[[Columns], Finding | None]) -> Finding | None:
        """A crash on one key leaves that key undecided, and no other."""
        try:
            return decide(columns)
        except Exception:
            return Finding(None, reason=f"the checker itself failed:\n{traceback.format_exc()}", method="none")

    def _explain(self, key: str | None) -> None:
        columns = self.by_key[key]
        proved = self._guarded(columns, partial(self.checker.proved, finding=self.findings[key]))
        assert proved is not None
        if proved.linearizable is None:
            self.findings[key] = proved
            del self.anomalies[key]
        else:
            self.anomalies[key] = _anomaly(columns, proved, self.history)


def _surely_linearizable(columns: Columns) -> bool:
    """Whether NumPy is there and says so: importing it costs more than most histories do, so only large ones ask."""
    try:
        from seatrial.checkers.linear.unique_values_numpy import is_linearizable
    except ImportError:
        return False
    return is_linearizable(columns)


def _unexplained(columns: Columns, finding: Finding) -> Anomaly:
    """What can be said at once: for when there is no time to say it well."""
    shown: set[int] = set()
    if finding.violation is not None:
        shown = {time for time in (*finding.violation.starts, *finding.violation.ends) if 0 <= time < NEVER}
    elif finding.core is not None:
        shown = set(shown_records(finding.core))
    return Anomaly(
        name="nonlinearizable",
        message="no order of all operations explains every answer; no time was left to single out those that show it",
        ops=tuple(sorted(shown)),
        key=columns.key,
    )


def _anomaly(columns: Columns, finding: Finding, history: History) -> Anomaly:
    assert finding.core is not None, "a key that is not linearizable has its core"
    account = tell(finding.core, columns, history)
    accused = history[account.accused.end]
    return Anomaly(
        name="nonlinearizable",
        message=account.sentence,
        ops=shown_records(finding.core),
        key=columns.key,
        node=history[account.accused.start].node if accused.node is None else accused.node,
        time_ns=accused.time_ns,
        detail={
            "kind": account.kind,
            "from": "any state" if finding.core.initial == ANY_STATE else "the initial value",
            "core": describe(finding.core, columns, history),
        },
    )


def _undecided(undecided: Mapping[str | None, Finding]) -> str:
    key, finding = next(iter(undecided.items()))
    if finding.method == "none" and not finding.reason.startswith("out of"):
        return finding.reason if len(undecided) == 1 else f"{finding.reason} ({len(undecided)} keys undecided)"
    return (
        f"{len(undecided)} keys undecided; the first, {key!r}: {finding.reason}. "
        "Raise the limits, or let the workload write every value only once."
    )
