"""Checks session guarantees, which hold for one client even if reads may be stale (Terry et al., PDIS 1994).

Monotonic reads: a client never reads a value older than one it has read before. Read your writes: a client never reads
a value older than its own acknowledged write. A value is older than another if its write completed before the other's
began, or if a compare-and-set replaced it with the other.

The values written to a key must be unique. Otherwise the verdict is UNKNOWN.
"""

from __future__ import annotations

from collections.abc import Iterator

from seatrial.checkers.base import Anomaly, Evidence, Verdict
from seatrial.checkers.findings import Findings
from seatrial.checkers.linear.columns import CAS, FAIL, INITIAL, OK, READ, Columns, Row, columns_by_key
from seatrial.checkers.linear.describe import show
from seatrial.history import History


class Sessions:
    """A checker of monotonic reads and read-your-writes, per client and key."""

    name = "sessions"

    def check(self, evidence: Evidence) -> Verdict:
        undecided: dict[str | None, str] = {}
        by_key = columns_by_key(evidence.history, malformed=undecided)
        found, reads = Findings(self.name, listed_max=10), 0
        for key, columns in by_key.items():
            if key in undecided:
                continue
            writers = _writers(columns)
            if writers is None:
                undecided[key] = f"a value was written twice to key {key!r}, so its reads cannot be ordered"
                continue
            reads += columns.kind.count(READ)
            found.extend(_regressions(columns, writers, evidence.history))
        found.undecided += [*undecided.values()][:1]
        stats = {"keys": len(by_key), "reads": reads, "anomalies": found.counts.total()}
        return found.verdict(stats, doubt="" if reads else "nothing to check: no read succeeded")


def _writers(columns: Columns) -> dict[int, Row] | None:
    """Return the write of each value, or None if a value was written twice."""
    writers: dict[int, Row] = {}
    for row in columns.rows():
        if row.new >= 0 and row.status != FAIL:
            if row.new in writers or row.new == INITIAL:
                return None
            writers[row.new] = row
    return writers


def _older(value: int, than: int, writers: dict[int, Row]) -> bool:
    """Return whether the value with the ID `value` is definitely older than the value with the ID `than`.

    `writers` maps each value ID to the operation that wrote it.
    """
    newer = writers.get(than)
    if newer is None or value == than:
        return False
    if value == INITIAL or (newer.kind == CAS and newer.old == value):
        return True
    older = writers.get(value)
    return older is not None and older.end < newer.start


def _regressions(columns: Columns, writers: dict[int, Row], history: History) -> Iterator[Anomaly]:
    seen: dict[int, Row] = {}  # per client: the last operation that established a value
    for row in sorted((row for row in columns.rows() if row.status == OK), key=lambda row: row.end):
        client = history[row.start].client
        before = seen.get(client)
        if row.kind == READ and before is not None and before.end < row.start:
            known = before.old if before.kind == READ else before.new
            if _older(row.old, known, writers):
                yield _anomaly(columns, history, before, row)
                continue
        if row.kind == READ or row.new >= 0:
            seen[client] = row


def _anomaly(columns: Columns, history: History, before: Row, row: Row) -> Anomaly:
    client, node = history[row.start].client, history[row.end].node
    own = before.kind != READ
    known = show(columns.values[before.new if own else before.old])
    by = "" if node is None else f" from node {node}"
    where = "" if columns.key is None else f" of key {columns.key}"
    return Anomaly(
        name="read-your-writes" if own else "monotonic-reads",
        message=f"client {client} {'wrote' if own else 'read'} {known}, and its later read{where}{by} returned the "
        f"older {show(columns.values[row.old])}",
        ops=(before.start, before.end, row.start, row.end),
        key=columns.key,
        node=node,
        time_ns=history[row.end].time_ns,
    )
