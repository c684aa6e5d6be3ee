"""A collector of anomalies that counts all of them and lists the first few of each name."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Final

from seatrial.checkers.base import Anomaly, Validity, Verdict
from seatrial.history import Json, Op

LISTED_MAX: Final = 5


class Findings:
    """The anomalies of one checker, and the reasons why it cannot decide."""

    def __init__(self, checker: str) -> None:
        self.undecided: list[str] = []
        self._checker = checker
        self._counts: Counter[str] = Counter()
        self._listed: list[Anomaly] = []

    def add(self, name: str, message: str, *ops: Op) -> None:
        """Record an anomaly, with the events that show it."""
        self._counts[name] += 1
        if self._counts[name] <= LISTED_MAX:
            indexes, last = tuple(sorted({op.index for op in ops})), max(ops, key=lambda op: op.index)
            self._listed.append(Anomaly(name=name, message=message, ops=indexes, key=last.key, time_ns=last.time_ns))

    def verdict(self, stats: Mapping[str, Json]) -> Verdict:
        return Verdict(
            checker=self._checker,
            validity=Validity.INVALID if self._listed else Validity.UNKNOWN if self.undecided else Validity.VALID,
            anomalies=tuple(self._listed),
            reason="; ".join(self.undecided[:3]),
            stats={**stats, "anomalies": dict(self._counts)},
        )
