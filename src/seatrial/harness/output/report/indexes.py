"""Draws each node's last, committed and applied index over time, on one scale for all nodes.

Invariant: a line is drawn only where a status supports it.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from seatrial.harness.output.report.charts import WIDTH
from seatrial.harness.output.report.timeline import SAMPLE_GAP_NS_MAX
from seatrial.history import StatusSample

HEIGHT: Final = 64
MARGIN: Final = 5
SERIES: Final = {"last": "last_index", "committed": "commit_index", "applied": "last_applied"}
SAMPLES_MAX: Final = 600  # of one node


class Cut(NamedTuple):
    """A status with a shorter log than the node's previous one."""

    time_ns: int
    before: int
    after: int


class IndexLane(NamedTuple):
    """The SVG path of each index that a node reports, by the name of the index."""

    paths: dict[str, str]
    cuts: list[Cut]


class IndexChart(NamedTuple):
    lowest: int
    highest: int
    lanes: dict[int, IndexLane]


def cuts_of(samples: Iterable[StatusSample]) -> list[Cut]:
    """Return the times at which the log of one node had become shorter."""
    lengths = [(sample.time_ns, sample.last_index) for sample in samples if sample.last_index is not None]
    return [Cut(time_ns, before, after) for (_, before), (time_ns, after) in pairwise(lengths) if after < before]


def draw_indexes(
    statuses: Iterable[StatusSample], group: str, end_ns: int, focus: tuple[int, int] | None
) -> IndexChart | None:
    """Draw the indexes of one group, scaled to their range within `focus`. Return None if no node reports any."""
    by_node: dict[int, list[StatusSample]] = {}
    for sample in statuses:
        if sample.group == group or sample.role is None:
            by_node.setdefault(sample.node, []).append(sample)
    begin_ns, until_ns = focus or (0, end_ns)
    shown = [one for samples in by_node.values() for one in samples if begin_ns <= one.time_ns <= until_ns]
    # A restarted node may report 0 as committed. To scale for that would flatten the differences between the logs.
    values = [max(indexes) for sample in shown if (indexes := _indexes(sample))]
    if not values:
        return None
    chart = IndexChart(max(0, min(values) - 1), max(*values, 1), {})
    for node, samples in by_node.items():
        drawn = samples[:: len(samples) // SAMPLES_MAX + 1]
        paths = {name: _path(drawn, field, chart, end_ns) for name, field in SERIES.items()}
        chart.lanes[node] = IndexLane({name: path for name, path in paths.items() if path}, cuts_of(drawn))
    return chart


def _indexes(sample: StatusSample) -> list[int]:
    return [index for field in SERIES.values() if (index := getattr(sample, field)) is not None]


def _path(samples: Sequence[StatusSample], field: str, chart: IndexChart, end_ns: int) -> str:
    """Return a line that keeps each value until the next status, and has a gap where the node did not respond."""
    parts = []
    is_connected = False
    for sample, next_ns in zip(samples, [*(one.time_ns for one in samples[1:]), end_ns], strict=True):
        index = getattr(sample, field)
        if index is None:
            is_connected = False
            continue
        share = max(0, index - chart.lowest) / (chart.highest - chart.lowest)
        y = HEIGHT - MARGIN - share * (HEIGHT - 2 * MARGIN)
        until_ns = min(next_ns, sample.time_ns + SAMPLE_GAP_NS_MAX)
        start = f"V{y:.1f}" if is_connected else f"M{WIDTH * sample.time_ns / end_ns:.2f} {y:.1f}"
        parts.append(f"{start}H{WIDTH * until_ns / end_ns:.2f}")
        is_connected = until_ns == next_ns
    return "".join(parts)
