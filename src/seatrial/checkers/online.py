"""Online checking of a growing history. It keeps only the open operations and the most recent events.

Invariant: a reported violation holds regardless of earlier and later events. A violation that needs much older
operations is left to the check of the whole run.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Final

from seatrial.checkers.base import Anomaly, Checker, Evidence, Validity, run_checkers
from seatrial.checkers.kafka.compacted_log import CompactedLog
from seatrial.checkers.kafka.exactly_once import ExactlyOnce
from seatrial.checkers.kafka.group_offsets import GroupOffsets
from seatrial.checkers.kafka.log_sessions import LogSessions
from seatrial.checkers.kafka.partition_log import PartitionLog
from seatrial.checkers.linear.checker import Linearizability
from seatrial.checkers.linear.online import RecentRegisters
from seatrial.checkers.sets_counters import ADD, Adding, of_set
from seatrial.checkers.txn.checker import Transactional
from seatrial.checkers.watches import Watches
from seatrial.history import History, Op, OpType

KEPT: Final = 4_000  # The number of recent events to keep.
_ELEMENTS_AN_EVENT: Final = 25  # A long response counts as one event for each this many elements.
_ANSWERS_MIN: Final = 10  # at least this many responses are kept, however long they are


@dataclass(frozen=True, slots=True, kw_only=True)
class _Forgetting:
    """The rules by which an online check may drop old operations without causing false positives."""

    doubtful: Collection[str] = ()  # anomalies that a dropped operation may explain
    stays: Callable[[Op], bool] = lambda completion: False  # operations that must be kept


def recent_of(checker: Checker, kept: int = KEPT) -> Recent | RecentRegisters | None:
    """Return a version of the checker that runs on a growing history, or None if there is none.

    `kept` is the number of recent events to keep. There is no such version of a checker that may need the reads at the
    end of the run. That includes all user-defined checkers.
    """
    match checker:
        case Linearizability(initial=None):
            return RecentRegisters()
        case Linearizability():
            forgetting = _Forgetting(stays=lambda op: True)
        case PartitionLog():
            forgetting = _Forgetting(doubtful={"phantom"}, stays=lambda op: op.f in ("delete-records", "log-start"))
        case CompactedLog():
            forgetting = _Forgetting(doubtful={"phantom", "duplicate"}, stays=lambda op: op.type is OpType.INFO)
        case GroupOffsets():
            forgetting = _Forgetting(doubtful={"never-delivered"})
        case Transactional():
            forgetting = _Forgetting(doubtful={"phantom"})
        case Watches():
            forgetting = _Forgetting(doubtful={"invented-event"})
        case Adding() if checker.rule is of_set:
            forgetting = _Forgetting(doubtful={"unexpected"})
        case Adding():
            forgetting = _Forgetting(stays=lambda op: op.f == ADD)
        case ExactlyOnce() | LogSessions():
            forgetting = _Forgetting()
        case _:
            return None
    return Recent(checker, forgetting, kept)


class Recent:
    """A window of the most recent events, and the checker for them."""

    def __init__(self, checker: Checker, forgetting: _Forgetting, kept: int) -> None:
        self._checker = checker
        self._forgetting = forgetting
        self._kept = kept
        self._older: list[Op] = []  # older events that are still needed
        self._latest: list[Op] = []
        self._begin = 0  # no event is missing from this index on
        self._is_judged = True

    def __len__(self) -> int:
        """Return the number of events kept."""
        return len(self._older) + len(self._latest)

    def add(self, op: Op) -> None:
        """Add the next event."""
        self._latest.append(op)
        self._is_judged = False

    def violation(self) -> str:
        """Check the recent events, and return the message of the first violation or an empty string.

        The check is skipped if no event was added since the last call.
        """
        if self._is_judged:
            return ""
        self._is_judged = True
        history = History.paired([*self._older, *self._latest], None)
        (verdict,) = run_checkers([self._checker], Evidence(history=history))
        anomalies = verdict.anomalies if verdict.validity is Validity.INVALID else ()
        found = next((one.message for one in anomalies if self._stands(one, history)), "")
        self._forget()
        return found

    def _stands(self, anomaly: Anomaly, history: History) -> bool:
        """Return whether the anomaly is reliable although older operations were dropped from the history.

        It is unreliable if a dropped operation could explain it. For example, a dropped operation may have been
        concurrent with one that the anomaly involves.
        """
        if not self._begin:
            return True
        if anomaly.name in self._forgetting.doubtful:
            return False
        shown = set(anomaly.ops)
        return all((invoked or op).index >= self._begin for op, invoked in history.answered() if op.index in shown)

    def _forget(self) -> None:
        first, room = len(self._latest), self._kept
        while first and room > 0:
            first -= 1
            value = self._latest[first].value
            elements = len(value) if isinstance(value, list) else 0
            room -= 1 + min(elements // _ELEMENTS_AN_EVENT, self._kept // _ANSWERS_MIN)
        if not first:
            return
        older = History.paired([*self._older, *self._latest[:first]], None)
        needed = [(invoked, end) for invoked, end in older.pairs() if end is None or self._forgetting.stays(end)]
        self._older = sorted((op for pair in needed for op in pair if op is not None), key=lambda op: op.index)
        self._latest = self._latest[first:]
        self._begin = self._latest[0].index
