"""Partition logs judged while a run goes on: what is kept is what is open, and the latest events.

Rule: a violation stays one whatever came before and comes later.  One that shows only beside operations of long ago is
left to the verdict of the whole run.
"""

from __future__ import annotations

from typing import Final

from seatrial.checkers.base import Evidence, Validity
from seatrial.checkers.partition_log import PartitionLog
from seatrial.history import History, Op

KEPT: Final = 4_000
_OF_DELETIONS: Final = ("delete-records", "log-start")  # they excuse what is missing, however long ago they were


class RecentLogs:
    """All partitions of a history that grows."""

    def __init__(self, checker: PartitionLog, kept: int = KEPT) -> None:
        self._checker = checker
        self._kept = kept
        self._older: list[Op] = []  # what is still needed of the events before the latest
        self._latest: list[Op] = []
        self._begin = 0  # from this index on no event is missing

    def __len__(self) -> int:
        """How many events are kept."""
        return len(self._older) + len(self._latest)

    def add(self, op: Op) -> None:
        """Take in the next event."""
        self._latest.append(op)

    def violation(self) -> str:
        """The first among what is kept; empty where there is none."""
        verdict = self._checker.check(Evidence(history=History.paired([*self._older, *self._latest], None)))
        for anomaly in verdict.anomalies if verdict.validity is Validity.INVALID else ():
            # The append of a "phantom" may be forgotten, and so may the read of an append that began earlier.
            if not self._begin or (anomaly.name != "phantom" and min(anomaly.ops) >= self._begin):
                return anomaly.message
        if len(self._latest) > self._kept:
            older = History.paired([*self._older, *self._latest[: -self._kept]], None)
            under_way = {invoked.index for invoked, completed in older.pairs() if completed is None}
            self._older = [op for op in older if op.index in under_way or op.f in _OF_DELETIONS]
            self._latest = self._latest[-self._kept :]
            self._begin = self._latest[0].index
        return ""
