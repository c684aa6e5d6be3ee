"""Collects the anomalies of a checker: it counts all of them, lists the first few and gives the verdict."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from seatrial.checkers.base import Anomaly, Validity, Verdict
from seatrial.history import History, Json, Op, OpType

LISTED_MAX: Final = 5
NEVER: Final = 1 << 60  # the end of an operation that may still take effect


class Findings:
    """The anomalies of one checker, and the reasons why it cannot decide.

    At most `listed_max` anomalies are listed for each name or, with `by_key`, for each name and key.
    """

    def __init__(
        self, checker: str, anomalies: Iterable[Anomaly] = (), *, listed_max: int = LISTED_MAX, by_key: bool = False
    ) -> None:
        self.undecided: list[str] = []
        self.counts: Counter[str] = Counter()
        self._checker, self._listed_max, self._by_key = checker, listed_max, by_key
        self._listed: list[Anomaly] = []
        self._seen: Counter[tuple[str, str | None]] = Counter()
        self.extend(anomalies)

    def extend(self, anomalies: Iterable[Anomaly]) -> None:
        self._listed += (one for one in anomalies if self._count(one.name, one.key))

    def add(self, name: str, message: str, *ops: Op) -> None:
        """Record an anomaly, with the events that show it."""
        last = max(ops, key=lambda op: op.index)
        if self._count(name, last.key):
            indexes = tuple(sorted({op.index for op in ops}))
            self._listed.append(Anomaly(name=name, message=message, ops=indexes, key=last.key, time_ns=last.time_ns))

    def _count(self, name: str, key: str | None) -> bool:
        """Count an anomaly, and return whether it is listed."""
        group = name, key if self._by_key else None
        self.counts[name] += 1
        self._seen[group] += 1
        return self._seen[group] <= self._listed_max

    def verdict(self, stats: Mapping[str, Json], *, doubt: str = "") -> Verdict:
        """Return the verdict. `doubt` is a reason for UNKNOWN that is given only if there is nothing else to report."""
        reason = "; ".join(self.undecided[:3]) or ("" if self._listed else doubt)
        return Verdict(
            checker=self._checker,
            validity=Validity.INVALID if self._listed else Validity.UNKNOWN if reason else Validity.VALID,
            anomalies=tuple(self._listed),
            reason=reason,
            stats={**stats, "anomalies": stats.get("anomalies", dict(self.counts))},
        )


def located(history: History, name: str, message: str, *ops: int, key: str | None, node: int | None = None) -> Anomaly:
    """Return an anomaly at the time of the last event in `ops`. Numbers that stand for no event are ignored."""
    shown = tuple(sorted({op for op in ops if 0 <= op < NEVER}))
    return Anomaly(name=name, message=message, ops=shown, key=key, node=node, time_ns=history[shown[-1]].time_ns)


def successes(history: History, *names: str) -> Iterator[tuple[Op, Op]]:
    """Yield (invocation, completion) for each successful operation that has one of these names."""
    ok = OpType.OK
    return ((begun, ended) for begun, ended in history.pairs() if begun.f in names and ended and ended.type is ok)
