"""Lays out the dependency cycles of a transactional anomaly as graphs with labelled edges."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Final

from seatrial.harness.output.report.summary import AnomalySummary
from seatrial.history import Json

NODE_RADIUS: Final = 22.0
_SPACING: Final = 46.0  # the ring's radius per transaction, in small rings
# The curvature as a fraction of an edge's length. It separates the two edges of a two-transaction cycle.
_BEND: Final = 0.2
_MARGIN: Final = 58.0
_HEAD: Final = 11.0
Point = tuple[float, float]


class Arrow:
    """One dependency. `line` and `head` are SVG paths."""

    def __init__(self, edge: Mapping[str, Json], nodes: Mapping[str, Point]) -> None:
        self.source, self.target = str(edge["from"]), str(edge["to"])
        self.kind, self.why = str(edge.get("kind", "")), str(edge.get("why", ""))
        a, b = complex(*nodes[self.source]), complex(*nodes[self.target])
        control = (a + b) / 2 - 1j * (b - a) * _BEND * 1.6
        start = a + (control - a) / abs(control - a) * NODE_RADIUS
        back = (control - b) / abs(control - b)
        tip = b + back * (NODE_RADIUS + 1)
        base = tip + back * _HEAD
        middle = (start + 2 * control + base) / 4
        self.line = f"M{_xy(start)}Q{_xy(control)} {_xy(base)}"
        self.head = f"M{_xy(tip)}L{_xy(base + 0.45j * back * _HEAD)}L{_xy(base - 0.45j * back * _HEAD)}Z"
        self.label_at = round(middle.real, 1), round(middle.imag, 1)


class CycleGraph:
    """The graph of one dependency cycle between transactions.

    If the cycle exists only under an assumed order of writes, `condition` describes that order. Otherwise it is "".
    """

    def __init__(self, condition: str, edges: Sequence[Mapping[str, Json]]) -> None:
        names = list(dict.fromkeys(str(edge[end]) for edge in edges for end in ("from", "to")))
        radius = max(2 * _SPACING, len(names) * _SPACING / 2.4)
        angles = (math.pi + 2 * math.pi * place / len(names) for place in range(len(names)))
        points = [(round(radius * math.cos(angle), 1), round(radius * math.sin(angle), 1)) for angle in angles]
        width, height = radius + _MARGIN, max(abs(y) for _, y in points) + _MARGIN
        self.condition = condition
        self.nodes = dict(zip(names, points, strict=True))
        self.arrows = tuple(Arrow(edge, self.nodes) for edge in edges)
        self.view_box = f"{-width:.0f} {-height:.0f} {2 * width:.0f} {2 * height:.0f}"


def cycle_graphs(anomaly: AnomalySummary) -> list[CycleGraph]:
    """Return a graph for each dependency cycle of the anomaly, or [] if it has no cycle.

    If the order of some writes is unknown, the anomaly has one cycle for each possible order.
    """
    cases = _objects(anomaly.detail.get("cases")) or [anomaly.detail]
    found = [(str(case.get("if") or ""), _objects(case.get("edges"))) for case in cases]
    return [CycleGraph(condition, edges) for condition, edges in found if edges and all(map(_is_edge, edges))]


def _objects(value: Json) -> list[Mapping[str, Json]]:
    return [item for item in value if isinstance(item, dict)] if isinstance(value, list | tuple) else []


def _is_edge(edge: Mapping[str, Json]) -> bool:
    """Return whether an item is a valid edge. User-defined checkers may store anything under "edges"."""
    return "from" in edge and "to" in edge and str(edge["from"]) != str(edge["to"])


def _xy(point: complex) -> str:
    return f"{point.real:.1f} {point.imag:.1f}"
