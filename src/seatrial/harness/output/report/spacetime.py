"""Draws the messages between nodes as a space-time diagram, with one line per node and time from left to right.

As in `charts`, the drawing is WIDTH wide and is stretched by the page, so it contains no text.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from seatrial.harness.output.report.charts import WIDTH
from seatrial.history import MessageSeen

ROW = 54.0
LATE_NS = 5_000_000
DRAWN_MAX = 1500


def draw_messages(
    messages: Iterable[MessageSeen], nodes: Sequence[int], begin_ns: int, end_ns: int
) -> dict[str, Any] | None:
    """Return the paths of the on-time, late and lost messages in this interval, and dots for their arrivals.

    Returns None if no message was in flight.
    """
    rows = {node: (place + 0.5) * ROW for place, node in enumerate(nodes)}
    seen = [
        message
        for message in messages
        if message.time_ns < end_ns
        and (message.time_ns if message.arrived_ns is None else message.arrived_ns) > begin_ns
        and {message.source, message.target} <= rows.keys()
    ]
    if not seen:
        return None
    paths: dict[str, list[str]] = {"ontime": [], "late": [], "lost": [], "arrived": []}
    for message in seen[-DRAWN_MAX:]:
        x, y = _x(message.time_ns, begin_ns, end_ns), rows[message.source]
        if message.arrived_ns is None:
            paths["lost"].append(f"M{x:.1f} {y:g}V{(y + rows[message.target]) / 2:g}")
            continue
        to_x, to_y = _x(message.arrived_ns, begin_ns, end_ns), rows[message.target]
        kind = "late" if message.arrived_ns - message.time_ns > LATE_NS else "ontime"
        paths[kind].append(f"M{x:.1f} {y:g}L{to_x:.1f} {to_y:g}")
        paths["arrived"].append(f"M{to_x:.1f} {to_y:g}h0")
    return {
        "begin_ns": begin_ns,
        "end_ns": end_ns,
        "height": ROW * len(nodes),
        "rows": [[node, y] for node, y in rows.items()],
        **{kind: "".join(path) for kind, path in paths.items()},
    }


def _x(time_ns: int, begin_ns: int, end_ns: int) -> float:
    """Return the x coordinate, which may lie outside the drawing, so that a clipped line keeps its slope."""
    return WIDTH * (time_ns - begin_ns) / (end_ns - begin_ns)
