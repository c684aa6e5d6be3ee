"""Decides which anomalies a history file still proves although its end is missing.

Invariant: the verdict is never VALID, and an anomaly counts only if the missing records cannot explain it.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from typing import Final

from seatrial.checkers.base import Anomaly, Checker, Validity, Verdict
from seatrial.checkers.custom import is_users
from seatrial.checkers.durability import LOST_WRITE, Durability, is_marked_final, reads_and_writes
from seatrial.checkers.eventual import EventualCounter, SetFull
from seatrial.checkers.formats.loader import StoredHistory
from seatrial.checkers.queues import Queue
from seatrial.checkers.txn import levels
from seatrial.checkers.txn.checker import Transactional
from seatrial.checkers.txn.ops import READ, identity
from seatrial.history import History, OpType

# The anomalies that take the last reads for the final state.
_OF_FINAL_STATE: Final = frozenset({LOST_WRITE, "lost-delete", "diverged"})
# The anomalies that no further operation can explain, even an earlier one, if each value is written only once.
_SELF_CONTAINED: Final = frozenset({
    *("stale-read", "lost-update", "lost", "incompatible-reads", "duplicated", "duplicate", "inconsistent-offsets"),
    *("monotonic-reads", "monotonic-writes", "read-your-writes", "writes-follow-reads", "diverged", "unavailable"),
    *("wrong-total", "negative-balance", "nil-balance", "long-fork", "causal-reverse", "missing-predecessor"),
})  # fmt: skip


def of_intact_part(verdict: Verdict, stored: StoredHistory, checker: Checker) -> Verdict:
    """Return the verdict on a history that is cut off, given the checker's verdict on its intact part."""
    found = verdict.anomalies if verdict.validity is Validity.INVALID else ()
    proven = tuple(one for one in found if not _needs_end(one, stored, checker) and _stands(one, stored, checker))
    # The levels that hold and fail, and the counts, may all depend on the missing records.
    stats = {"anomalies": dict(Counter(one.name for one in proven))}
    if proven:
        return replace(verdict, anomalies=proven, stats=stats)
    outcome = "the missing records may explain what looks wrong before that" if found else "what follows is unchecked"
    reason = f"the history is cut off ({stored.cut_off}), and {outcome}; check a complete copy"
    return replace(verdict, validity=Validity.UNKNOWN, anomalies=(), stats=stats, reason=reason, not_checked="")


def _needs_end(anomaly: Anomaly, stored: StoredHistory, checker: Checker) -> bool:
    """Return whether later operations could remove the anomaly. A user's checker may expect the final reads."""
    if is_users(checker) or isinstance(checker, Durability) or (isinstance(checker, Queue) and anomaly.name == "lost"):
        return True
    is_loss = isinstance(checker, SetFull) and anomaly.name == "lost"
    if not (is_loss or isinstance(checker, EventualCounter) or anomaly.name in _OF_FINAL_STATE):
        return False
    cited = (stored.history[index] for index in anomaly.ops)
    return not any(is_marked_final(op, None) or op.f in ("final-read", "final-scan") for op in cited)


def _stands(anomaly: Anomaly, stored: StoredHistory, checker: Checker) -> bool:
    """Return whether the anomaly remains if the missing operations overlap or precede it."""
    if max(anomaly.ops, default=0) < stored.complete_events:
        return True
    if isinstance(checker, Transactional):
        return anomaly.name != "phantom"
    if anomaly.name == "nonlinearizable":
        return anomaly.detail.get("kind") in _SELF_CONTAINED and _has_unique_values(stored.history)
    return anomaly.name in _SELF_CONTAINED or anomaly.name in levels.ANOMALIES.keys() - {"phantom"}


def _has_unique_values(history: History) -> bool:
    """Return whether no register is deleted or gets a value twice. Otherwise a missing write may restore any value."""
    steps = (step for op in history if op.type is OpType.INVOKE for step in reads_and_writes(op, None))
    writes = Counter((identity(step[1]), identity(step[-1])) for step in steps if step[0] != READ)
    return all(count == 1 and value != identity(None) for (_, value), count in writes.items())
