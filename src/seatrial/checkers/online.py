"""A history judged while it grows: what is kept is what is open, and the latest events.

Rule: a violation stays one whatever came before and comes later.  One that shows only beside operations of long ago is
left to the verdict of the whole run.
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

KEPT: Final = 4_000  # events
_ELEMENTS_AN_EVENT: Final = 25  # a long answer counts as several events,
_ANSWERS_MIN: Final = 10  # but so many fit however long they are


@dataclass(frozen=True, slots=True, kw_only=True)
class _Forgetting:
    """What it does to a checker when older operations are left out."""

    doubtful: Collection[str] = ()  # anomalies that one of them may explain
    stays: Callable[[Op], bool] = lambda completion: False  # operations that it cannot do without


def recent_of(checker: Checker, kept: int = KEPT) -> Recent | RecentRegisters | None:
    """What stands in for a checker while a run goes on; None where it may count on the last reads, as users' own do."""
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
    """The latest events of a history, and the checker that judges them."""

    def __init__(self, checker: Checker, forgetting: _Forgetting, kept: int) -> None:
        self._checker = checker
        self._forgetting = forgetting
        self._kept = kept
        self._older: list[Op] = []  # what is still needed of the events before the latest
        self._latest: list[Op] = []
        self._begin = 0  # from this index on no event is missing
        self._is_judged = True

    def __len__(self) -> int:
        """How many events are kept."""
        return len(self._older) + len(self._latest)

    def add(self, op: Op) -> None:
        """Take in the next event."""
        self._latest.append(op)
        self._is_judged = False

    def violation(self) -> str:
        """The first among what is kept, where events have come since the last call; else empty."""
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
        """Whether nothing that is forgotten can explain it, as it may any operation that was under way beside it."""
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
