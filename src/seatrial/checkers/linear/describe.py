"""Explains a linearizability violation from its core, the minimal set of operations that cannot be linearized.

Invariant: the explanation claims only what the core and the history show. If no known pattern fits, it lists the
operations.
"""

from __future__ import annotations

from collections import Counter
from typing import Final

from seatrial.checkers.linear.columns import CAS, FAIL, INITIAL, MISMATCH, OK, READ, WRITE, Columns, Row
from seatrial.checkers.linear.minimize import Core
from seatrial.checkers.linear.weakening import ANY_STATE
from seatrial.checkers.notation import whole
from seatrial.history import History, Json

_LISTED_MAX: Final = 8


def describe(core: Core, columns: Columns, history: History) -> list[dict[str, Json]]:
    """Return the operations that prove a violation, as JSON objects for a report, in invocation order.

    An object's `certain` field is false if the proof does not rely on the operation having taken effect.
    """
    described: list[dict[str, Json]] = []
    originals = {row.start: row for row in columns.rows()}
    for row in core.rows:
        # Weakening never moves a start, so it identifies the original row. The end may have been made uncertain.
        original = originals[row.start]
        invoked = history[row.start]
        completed = history[original.end] if original.status == OK else None
        described.append(
            {
                "op": row.start,
                "completion": None if completed is None else completed.index,
                "client": invoked.client,
                "node": invoked.node if completed is None or completed.node is None else completed.node,
                "f": invoked.f,
                "value": completed.value if completed is not None and row.kind == READ else invoked.value,
                "certain": row.status == OK,
                "start_ns": invoked.time_ns,
                "end_ns": None if completed is None else completed.time_ns,
            }
        )
    return described


def show(value: Json) -> str:
    """Format a value for a message."""
    return "no value" if value is None else whole(value)


class Teller:
    """Explains a violation, given the minimal set of operations (`core`) that proves it."""

    def __init__(self, core: Core, columns: Columns, history: History) -> None:
        self.core, self.columns, self.history = core, columns, history
        self.certain = sorted((row for row in core.rows if row.status == OK), key=lambda row: row.end)
        self.accused = self.certain[-1]
        self.earlier = [row for row in self.certain[:-1] if row.end < self.accused.start]
        self.makers = [row for row in columns.rows() if row.new == self.accused.old and row.kind in (WRITE, CAS)]

    def account(self) -> tuple[str, str]:
        """Return the kind of the violation, and one sentence about the offending operation, `accused`."""
        observed = (self._never_written, self._two_swaps, self._overwritten, self._came_back, self._two_at_once)
        patterns = {READ: observed, CAS: observed, MISMATCH: (self._wrong_mismatch,)}.get(self.accused.kind, ())
        return next(filter(None, (pattern() for pattern in patterns)), None) or ("impossible-order", self._listing())

    def later_read(self) -> Row | None:
        """Return a later read that returned an acknowledged value which the offending read had missed."""
        accused = self.accused
        if accused.kind != READ:
            return None
        rows = self.columns.rows()
        writes = [row for row in rows if row.kind in (WRITE, CAS) and row.status != FAIL]
        times_written = Counter(write.new for write in writes)
        missed = {
            write.new
            for write in writes
            if write.end < accused.start and all(maker.end < write.start for maker in self.makers)
        }
        later_reads = (row for row in rows if row.kind == READ and row.start > accused.end)
        return next((read for read in later_reads if read.old in missed and times_written[read.old] == 1), None)

    def describe_later_read(self, read: Row) -> str:
        return f"a later read returned {self._value(read.old)}, so that value was not lost"

    def _value(self, identity: int) -> str:
        return show(self.columns.values[identity])

    def node(self, row: Row) -> int | None:
        node = self.history[row.end].node if row.status == OK else None
        return self.history[row.start].node if node is None else node

    def _subject(self, row: Row) -> str:
        """Describe the offending operation as the beginning of a sentence."""
        node, client = self.node(row), self.history[row.start].client
        where = f" on key {self.columns.key}" if self.columns.key is not None else ""
        who = f"client {client} received" if node is None else f"node {node} gave client {client}"
        if row.kind == READ:
            if node is None:
                return f"client {client}'s linearizable read{where} returned {self._value(row.old)}"
            return f"node {node} answered a linearizable read{where} with {self._value(row.old)}"
        if row.kind == CAS:
            return f"{who} success for a compare-and-set{where} from {self._value(row.old)} to {self._value(row.new)}"
        return f"{who} a mismatch for a compare-and-set{where} that expected {self._value(row.old)}"

    def _noun(self) -> str:
        return "read" if self.accused.kind == READ else "compare-and-set"

    def _never_written(self) -> tuple[str, str] | None:
        accused = self.accused
        if accused.old == INITIAL:
            return None
        deed = self._subject(accused)
        possible = [row for row in self.makers if row.status != FAIL]
        if not self.makers:
            return "phantom-value", f"{deed}, which no client tried to write"
        if not possible and all(row.start > accused.end for row in self.makers):
            return "phantom-value", f"{deed}, which no client had tried to write"
        if not possible:
            return "observed-failed-write", f"{deed}, although the only write of that value had definitely failed"
        if all(row.start > accused.end for row in possible):
            return "read-from-the-future", f"{deed}, which was written only after the {self._noun()} had ended"
        return None

    def _two_swaps(self) -> tuple[str, str] | None:
        accused = self.accused
        if accused.kind != CAS:
            return None
        for row in self.certain[:-1]:
            if row.kind == CAS and row.old == accused.old and len(self.makers) <= 1:
                return (
                    "lost-update",
                    f"{self._subject(accused)} although a compare-and-set from {self._value(row.old)} to "
                    f"{self._value(row.new)} succeeded too, and {self._value(row.old)} "
                    + ("was only the initial state" if row.old == INITIAL else "was written only once"),
                )
        return None

    def _overwritten(self) -> tuple[str, str] | None:
        """Explain the violation by a write that overwrote the value for good before the offending operation began."""
        makers = [row for row in self.core.rows if row.new == self.accused.old and row.kind in (WRITE, CAS)]
        for row in reversed(self.earlier):
            is_later = all(maker.status == OK and maker.end < row.start for maker in makers)
            has_replaced = row.kind == CAS and row.old == self.accused.old and len(self.makers) <= 1
            if row.kind in (WRITE, CAS) and row.new != self.accused.old and (is_later or has_replaced):
                return (
                    "stale-read",
                    f"{self._subject(self.accused)} although {self._value(row.new)} had been written and acknowledged "
                    f"before the {self._noun()} began",
                )
        return None

    def _came_back(self) -> tuple[str, str] | None:
        """Explain the violation as an old value that reappeared after a newer one had been read.

        This applies only if no second write could have restored the old value.
        """
        value = self.accused.old
        # If no write in the core produces the value, it was there at the start and cannot return once overwritten.
        makeable = any(row.new == value and row.kind in (WRITE, CAS) for row in self.core.rows)
        if makeable and len(self.makers) > 1:
            return None
        for row in reversed(self.earlier):
            if row.kind != READ or row.old == value:
                continue
            there_before = not makeable or any(
                value in (other.old, other.new) and other.end < row.start for other in self.certain
            )
            if there_before:
                other_node = self.node(row)
                by = "" if other_node is None else f" from node {other_node}"
                return (
                    "stale-read",
                    f"{self._subject(self.accused)} although an earlier read{by} had returned the newer value "
                    f"{self._value(row.old)} before the {self._noun()} began",
                )
        return None

    def _two_at_once(self) -> tuple[str, str] | None:
        """Explain the violation as two concurrent operations that saw different values with no write in between."""
        if len(self.certain) != 2 or self.earlier or self.core.initial != ANY_STATE:
            return None
        return (
            "stale-read",
            f"{self._subject(self.accused)} while {self._describe(self.certain[0])}, and no concurrent write "
            "explains both results",
        )

    def _wrong_mismatch(self) -> tuple[str, str] | None:
        value = self.accused.old
        if any(value in (row.old, row.new) for row in self.earlier) or value == INITIAL:
            return (
                "wrong-mismatch",
                f"{self._subject(self.accused)}, although the value was {self._value(value)} and no write could "
                "have changed it in between",
            )
        return None

    def _listing(self) -> str:
        listed = [self._describe(row) for row in self.certain[:_LISTED_MAX]]
        more = len(self.certain) - len(listed)
        where = "" if self.columns.key is None else f" on key {self.columns.key}"
        start = "from any starting value" if self.core.initial == ANY_STATE else "from the initial value"
        return (
            f"no order of these operations{where} respects real time and explains every response, {start}: "
            + "; ".join(listed)
            + (f"; and {more} more" if more else "")
        )

    def _describe(self, row: Row) -> str:
        node, client = self.node(row), self.history[row.start].client
        at = "" if node is None else f" at node {node}"
        if row.kind == READ:
            deed = f"read {self._value(row.old)}"
        elif row.kind == WRITE:
            deed = f"wrote {self._value(row.new)}"
        elif row.kind == CAS:
            deed = f"swapped {self._value(row.old)} for {self._value(row.new)}"
        else:
            deed = f"received a mismatch for {self._value(row.old)}"
        return f"client {client} {deed}{at}"


def shown_records(core: Core) -> tuple[int, ...]:
    """Return the history indexes of the events that show a violation.

    These are the invocations of all operations in `core`, and the completions of those that succeeded.
    """
    ends = (row.end for row in core.rows if row.status == OK)
    return tuple(sorted({*(row.start for row in core.rows), *ends}))
