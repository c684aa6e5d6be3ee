"""Format the parts of a verdict as lines of plain text."""

from __future__ import annotations

from collections.abc import Mapping

from seatrial.checkers.txn import levels
from seatrial.history import Json


def anomaly_count(stats: Mapping[str, Json], listed: int) -> int:
    """Return the number of anomalies that a checker found, of which its verdict lists only the first few."""
    counts = stats.get("anomalies")
    if isinstance(counts, dict):
        level = stats.get("consistency")
        # A verdict on transactions also counts the anomalies that its level allows.
        counts = sum(count for name, count in counts.items() if level is None or _is_violation(level, name))
        if stats.get("consequences"):
            return int(max(counts - stats["consequences"], stats["anomalies"].get("lost-write", 1)))
    return max(listed, counts if isinstance(counts, int) else 0)


def _is_violation(level: str, name: str) -> bool:
    is_isolation = name.removesuffix(levels.PROCESS).removesuffix(levels.REALTIME) in levels.ANOMALIES
    is_known = level in (*levels.LEVELS, *levels.PARTLY_CHECKED)  # Stored verdicts can name a level of registers.
    return not (is_isolation and is_known) or levels.forbids(level, name)


def remarks(stats: Mapping[str, Json]) -> list[str]:
    """Return the isolation levels that hold and fail, and the checker's notes."""
    notes, counts = [*stats.get("notes", ())], stats.get("anomalies")
    if "holds" in stats and isinstance(counts, dict) and counts.get("lost-write"):
        notes.append("isolation levels do not cover durability, and a lost write is an anomaly at every level")
    lines = levels.describe(stats)
    if "holds" in stats and counts and not anomaly_count(stats, 0):
        allowed = (
            f"{count:,} {title(name, {'known_as': levels.familiar_name(name)})}" for name, count in counts.items()
        )
        lines.append(f"Anomalies that this level allows: {', '.join(allowed)}")
    return [*lines, *(f"Note: {note}." for note in notes)]


def title(name: str, detail: Mapping[str, Json]) -> str:
    """Return the name of an anomaly, followed by its familiar name if it has one."""
    known_as = detail.get("known_as")
    return f"{name} ({known_as})" if known_as and known_as != name.replace("-", " ") else name


def _line(row: Mapping[str, Json]) -> str:
    return f"line {row['line']}, " if "line" in row else ""


def argument(detail: Mapping[str, Json]) -> list[str]:
    """Format the evidence for an anomaly of transactions or of a model as lines of text.

    There is one line for each transaction involved, followed by one for each dependency in its cycles.
    """
    rows = [row for row in detail.get("core", ()) if "transaction" in row]
    return [
        *(f"{row['transaction']}, {_line(row)}client {row['client']}: {row['value']}" for row in rows),
        *detail.get("because", ()),
        *(_step_of_model(row) for row in detail.get("core", ()) if is_step_of_model(row)),
    ]


def is_step_of_model(row: Json) -> bool:
    """Return whether a row of an anomaly's `core` is a step of the longest valid order, or cannot follow that."""
    return isinstance(row, Mapping) and {"call", "client", "node", "time_ns"} <= row.keys()


def _step_of_model(row: Mapping[str, Json]) -> str:
    where = _line(row) or f"{row['time_ns'] / 1e9:.3f} s, "
    node = "" if row["node"] is None else f", node {row['node']}"
    operation = f"{where}client {row['client']}{node}: {row['call']}"
    return f"step {row['position']}: {operation}; state {row['state']}" if "state" in row else f"refused: {operation}"
