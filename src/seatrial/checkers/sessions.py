"""Checks session guarantees, which hold for one client even if reads may be stale (Terry et al., PDIS 1994).

The values of each key must have one order in which no client goes back. A client never reads a value older than one
that it has read (monotonic reads) or written (read your writes), and its writes follow those values (monotonic writes,
writes follow reads). Real time does not order the writes of different clients. A compare-and-set is a read followed by
a write, and one that found a mismatch read some other value than it expected.

The values written to a key must be unique. Otherwise the verdict is UNKNOWN.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from seatrial.checkers.base import Anomaly, Evidence, Verdict
from seatrial.checkers.findings import Findings, located
from seatrial.checkers.interleaving import Step, conflict, session_order, unobserved_swaps, unwritten
from seatrial.checkers.linear.columns import CAS, FAIL, INITIAL, MISMATCH, OK, READ, WRITE, Columns, Row, columns_by_key
from seatrial.checkers.linear.describe import show
from seatrial.checkers.txn.search import SearchTooLong
from seatrial.checkers.txn.topological import Arc, TopologicalOrder
from seatrial.history import History, Json

SEARCH_LIMIT: Final = "the search for an order of the operations reached its limit; use fewer clients or operations"
_SHOWN_MAX: Final = 12  # the operations that an anomaly of the search refers to


@dataclass(frozen=True, slots=True)
class Sessions:
    """A checker of the four session guarantees, per key. `initial` is each key's value before its first write."""

    initial: Json = None
    name = "sessions"

    def check(self, evidence: Evidence) -> Verdict:
        undecided: dict[str | None, str] = {}
        by_key = columns_by_key(evidence.history, initial=self.initial, malformed=undecided)
        found = Findings(self.name, listed_max=10)
        stats: dict[str, Json] = {"keys": len(by_key), "reads": 0}
        for key, columns in by_key.items():
            steps = steps_of([columns], evidence.history)
            written = [INITIAL, *(step.row.new for step in steps if step.row.kind in (WRITE, CAS))]
            if len({*written}) < len(written):
                undecided.setdefault(key, f"a value was written twice to key {key!r}, so its reads cannot be ordered")
            if key in undecided:
                continue
            stats["reads"] += sum(step.row.kind != WRITE and step.row.status == OK for step in steps)
            try:
                found.extend(_violations(columns, steps, evidence.history))
            except SearchTooLong:
                undecided[key] = SEARCH_LIMIT
        found.undecided += [*undecided.values()][:1]
        stats["anomalies"] = found.counts.total()
        return found.verdict(stats, doubt="" if stats["reads"] else "nothing to check: no read succeeded")


def steps_of(registers: Sequence[Columns], history: History) -> list[Step]:
    """Return the operations that may have taken effect, in the order of invocation."""
    rows = [(number, row) for number, columns in enumerate(registers) for row in columns.rows()]
    rows.sort(key=lambda pair: pair[1].start)
    return [Step(history[row.start].client, number, row) for number, row in rows if row.status != FAIL]


def unordered(steps: Sequence[Step], registers: Sequence[Columns], history: History) -> Anomaly:
    """Describe the steps that no interleaving explains."""
    mismatches = [step for step in steps if step.row.kind == MISMATCH]
    session, register, row = (mismatches or steps)[-1]
    columns = registers[register]
    nearest = sorted(steps, key=lambda step: abs(step.row.start - row.start))[:_SHOWN_MAX]
    ops = [index for step in nearest for index in (step.row.start, step.row.end)]
    if not mismatches:
        message = "no order of these operations keeps each client's order and explains their results"
        return located(history, "impossible-order", message, *ops, key=columns.key)
    message = (
        f"a compare-and-set of client {session} reported that the value{_of_key(columns)} was not "
        f"{show(columns.values[row.old])}, which no order that keeps each client's order explains"
    )
    return located(history, "wrong-mismatch", message, *ops, key=columns.key, node=history[row.end].node)


def _violations(columns: Columns, steps: Sequence[Step], history: History) -> list[Anomaly]:
    doubtful = unobserved_swaps(steps)
    certain = [step for step in steps if step.row.kind != MISMATCH and step not in doubtful]
    found = [_unexpected(columns, history, step) for step in unwritten(certain)]
    found += (_regression(columns, history, cycle) for cycle in _cycles(certain, len(columns.values)))
    if found or MISMATCH not in columns.kind:
        return found
    members = conflict(steps, is_cas_atomic=False)
    return [unordered(members, [columns], history)] if members else []


def _left(row: Row) -> int:
    """Return the ID of the value that a client knows after an operation."""
    return row.old if row.kind == READ else row.new


def _cycles(steps: Sequence[Step], values: int) -> Iterator[list[Arc]]:
    """Yield the cycles in the order in which clients saw the values. An arc's label is the two rows that show it.

    The first arc of a cycle is the one that closed it. The arcs of writes are added first, so that a read is blamed.
    """
    arcs: dict[int, list[Arc]] = defaultdict(list)
    arcs[WRITE] += [(row.old, row.new, (row, row)) for _, _, row in steps if row.kind == CAS]
    for first, second in session_order(steps):
        before, row = steps[first].row, steps[second].row
        if row.kind == WRITE:
            arcs[WRITE].append((_left(before), row.new, (before, row)))
        elif row.old != _left(before):
            arcs[READ].append((_left(before), row.old, (before, row)))
    order = TopologicalOrder(range(values), ())
    for arc in (*arcs[WRITE], *arcs[READ]):
        if cycle := [arc] if arc[1] == INITIAL else order.add(arc):
            yield [arc, *(other for other in cycle if other is not arc)]


def _of_key(columns: Columns) -> str:
    return "" if columns.key is None else f" of key {columns.key}"


def _unexpected(columns: Columns, history: History, step: Step) -> Anomaly:
    value = show(columns.values[step.row.old])
    message = f"client {step.session} saw the value {value}{_of_key(columns)}, which no write had put there"
    return located(history, "unexpected", message, step.row.start, step.row.end, key=columns.key)


def _regression(columns: Columns, history: History, cycle: Sequence[Arc]) -> Anomaly:
    newer, older, (before, row) = cycle[0]
    node = history[row.end].node if row.status == OK else None
    is_own = before.kind != READ and before is not row
    message = f"client {history[row.start].client} {'wrote' if is_own else 'read'} {show(columns.values[newer])}, and "
    if row.kind == WRITE or before is row:
        name = "monotonic-writes" if is_own else "writes-follow-reads"
        message += f"then wrote the value {show(columns.values[older])}{_of_key(columns)}, which had been seen earlier"
    else:
        name = "read-your-writes" if is_own else "monotonic-reads"
        source = "" if node is None else f" from node {node}"
        message += f"its later read{_of_key(columns)}{source} returned the older {show(columns.values[older])}"
    rows = [one for _, _, both in cycle[:_SHOWN_MAX] for one in both]
    ops = [index for one in rows for index in (one.start, one.end)]
    return located(history, name, message, *ops, key=columns.key, node=node)
