"""Lays out the life of a value: a lane for each node, and a column for each event.

The columns are in order but not to scale, because a sync takes a millisecond and an election a thousand.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from seatrial.harness.output.report.life import Life, Mark, Stage


class Cell(NamedTuple):
    """One column of a lane. `before` and `after` say whether the node's copy is written, synced or absent."""

    mark: Mark | None
    before: Stage | None
    after: Stage | None


def lanes_of(life: Life, nodes: Sequence[int]) -> dict[int, list[Cell]]:
    lanes: dict[int, list[Cell]] = {node: [] for node in nodes}
    for node, cells in lanes.items():
        state: Stage | None = None
        for mark in life.marks:
            before = state
            if mark.node == node and mark.stage in (Stage.WRITTEN, Stage.SYNCED, Stage.REMOVED):
                state = None if mark.stage is Stage.REMOVED else mark.stage
            cells.append(Cell(mark if mark.node == node else None, before, state))
    return lanes
