"""Aggregates operations into time bins and draws them: throughput, latency, and a strip per kind of operation.

Drawings use the x-range 0 to WIDTH and are stretched by the page, so they contain no text. Final reads have their own
strips and count toward neither throughput nor latency. Latency also excludes operations that wait for data by design
(`poll`).
Invariant: the size of a drawing depends on the number of bins, never on the number of operations.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

from seatrial.harness.output.report.client_errors import is_mismatch
from seatrial.harness.output.report.loading import Operation
from seatrial.history import OpType

WIDTH = 1000.0
BINS_MAX = 400
STRIPS_MAX = 16  # Further kinds of operation share the strip "other".
WAITS_FOR_DATA = frozenset({"poll"})
NICE_BIN_MS = (1, 2, 5, 10, 20, 50, 100, 200, 500, 1000, 2000, 5000, 10_000, 30_000, 60_000, 300_000)


@dataclass(slots=True)
class Counts:
    """The number of operations that ended in each bin, by outcome."""

    ok: list[int]
    info: list[int]
    fail: list[int]

    @classmethod
    def of(cls, bins: int) -> Counts:
        return cls([0] * bins, [0] * bins, [0] * bins)

    def add(self, outcome: OpType, place: int) -> None:
        column = self.ok if outcome is OpType.OK else self.fail if outcome is OpType.FAIL else self.info
        column[place] += 1

    @property
    def highest(self) -> int:
        return max((sum(column) for column in zip(self.ok, self.info, self.fail, strict=True)), default=0)


@dataclass(slots=True, kw_only=True)
class Bins:
    """A run's operations, aggregated into equal intervals by completion time."""

    width_ns: int
    all: Counts
    strips: dict[str, Counts]  # Keyed by group and operation, such as "kv read" or "log append".
    p50_ms: list[float | None]
    p99_ms: list[float | None]
    outcomes: dict[OpType, int]
    mismatches: int  # compare-and-sets that found another value; they are counted as `ok`, not as errors
    latencies: dict[str, list[list[float]]]  # The latencies in ms, by strip and bin.

    @property
    def count(self) -> int:
        return len(self.p50_ms)


def bin_width_ns(end_ns: int) -> int:
    """Return the smallest round width that needs at most BINS_MAX bins."""
    for width_ms in NICE_BIN_MS:
        if end_ns / (width_ms * 1e6) <= BINS_MAX:
            return width_ms * 1_000_000
    return math.ceil(end_ns / BINS_MAX)


def sum_up(operations: Iterable[Operation], end_ns: int) -> Bins:
    """Aggregate the operations into bins. One without a completion counts as `info` in the bin of its invocation."""
    width_ns = bin_width_ns(end_ns)
    count = end_ns // width_ns + 1
    total, mismatches = Counts.of(count), 0
    strips: defaultdict[str, Counts] = defaultdict(lambda: Counts.of(count))
    latencies: defaultdict[str, list[list[float]]] = defaultdict(lambda: [[] for _ in range(count)])
    outcomes = dict.fromkeys((OpType.OK, OpType.FAIL, OpType.INFO), 0)
    for operation in operations:
        invoked = operation.invoked
        if invoked.f == "assign":
            continue  # This operation is local to the consumer, and sends no request to the cluster.
        ended = operation.completed or invoked
        place = min(ended.time_ns // width_ns, count - 1)
        outcome = OpType.OK if is_mismatch(ended) else operation.outcome
        mismatches += is_mismatch(ended)
        name = f"{group_of(invoked.key)} {'final read' if operation.is_final else invoked.f}".strip()
        if name not in strips and len(strips) >= STRIPS_MAX:
            name = "other"
        strips[name].add(outcome, place)
        if operation.is_final:
            continue
        outcomes[outcome] += 1
        total.add(outcome, place)
        if outcome is OpType.OK and invoked.f not in WAITS_FOR_DATA:
            latencies[name][place].append((ended.time_ns - invoked.time_ns) / 1e6)
    p50, p99 = percentiles([ms for columns in latencies.values() for ms in columns[place]] for place in range(count))
    return Bins(
        width_ns=width_ns,
        all=total,
        strips=dict(sorted(strips.items())),
        p50_ms=p50,
        p99_ms=p99,
        outcomes=outcomes,
        mismatches=mismatches,
        latencies=dict(sorted(latencies.items())),
    )


def percentiles(columns: Iterable[Iterable[float]]) -> tuple[list[float | None], list[float | None]]:
    """Return the p50 and the p99 of each column by nearest rank. They are None for an empty column."""
    p50: list[float | None] = []
    p99: list[float | None] = []
    for ordered in map(sorted, columns):
        p50.append(ordered[int(len(ordered) * 0.50)] if ordered else None)
        p99.append(ordered[int(len(ordered) * 0.99)] if ordered else None)
    return p50, p99


def group_of(key: str | None) -> str:
    """Return the workload or topic that a key belongs to, or "" if the key has no such prefix.

    For example, "log/3" gives "log", "kv.17" gives "kv", and "a.b/0" gives "a.b".
    """
    if key is None:
        return ""
    cut = key.rfind("/") if "/" in key else key.find(".")
    return key[: max(cut, 0)]


def nice_ceiling(value: float) -> float:
    """Round up to 1, 2 or 5 × 10ⁿ."""
    if value <= 0:
        return 1.0
    power = 10.0 ** math.floor(math.log10(value))
    return next(step * power for step in (1, 2, 5, 10) if step * power >= value * 0.999999)


@dataclass(frozen=True, slots=True)
class Drawing:
    """The geometry of one chart.

    `paths` holds (CSS class, SVG path) pairs. `ticks` holds the horizontal grid lines as (label, distance from the top
    as a fraction of the height).
    """

    paths: tuple[tuple[str, str], ...]
    ticks: tuple[tuple[str, float], ...]


def draw_throughput(counts: Counts, bins: Bins, end_ns: int, height: float) -> Drawing:
    """Draw stacked areas in operations per second: ok at the bottom, then info, then fail."""
    per_second = 1e9 / bins.width_ns
    top = nice_ceiling(counts.highest * per_second)
    base = [0.0] * bins.count
    paths: list[tuple[str, str]] = []
    for name, column in (("ok", counts.ok), ("info", counts.info), ("fail", counts.fail)):
        upper = [low + value * per_second for low, value in zip(base, column, strict=True)]
        paths.append((name, _area(base, upper, top, bins.width_ns, end_ns, height)))
        base = upper
    ticks = tuple((_short(top * share), 1 - share) for share in (1.0, 0.5, 0.0))
    return Drawing(tuple(paths), ticks)


def draw_strip(counts: Counts, bins: Bins, end_ns: int, height: float) -> Drawing:
    """Draw a small throughput chart without axis labels. Its vertical scale is fitted to its highest bin."""
    return replace(draw_throughput(counts, bins, end_ns, height), ticks=())


def draw_latency(columns: Iterable[Iterable[float]], width_ns: int, end_ns: int, height: float) -> Drawing:
    """Draw the p50 and p99 of each bin on a logarithmic scale, with gaps where nothing was acknowledged."""
    p50, p99 = percentiles(columns)
    known = [value for value in (*p50, *p99) if value]
    low = math.floor(math.log10(min(known, default=1.0)))
    high = max(math.ceil(math.log10(max(known, default=10.0))), low + 1)

    def fraction(value: float) -> float:
        return 1 - (math.log10(max(value, 10.0**low)) - low) / (high - low)

    paths = tuple(
        (name, _line([None if v is None else fraction(v) * height for v in column], width_ns, end_ns))
        for name, column in (("p99", p99), ("p50", p50))
    )
    ticks = tuple((_milliseconds(10.0**power), fraction(10.0**power)) for power in range(high, low - 1, -1))
    return Drawing(paths, ticks)


def x_of(time_ns: float, end_ns: int) -> float:
    return round(WIDTH * time_ns / end_ns, 2)


def _area(lower: Sequence[float], upper: Sequence[float], top: float, width_ns: int, end_ns: int, height: float) -> str:
    """Return a path of adjacent rectangles between two step functions. Empty bins are omitted."""
    parts: list[str] = []
    for place, (low, high) in enumerate(zip(lower, upper, strict=True)):
        if high <= low:
            continue
        x0, x1 = x_of(place * width_ns, end_ns), x_of(min((place + 1) * width_ns, end_ns), end_ns)
        y0, y1 = height * (1 - low / top), height * (1 - high / top)
        parts.append(f"M{x0:g} {y0:.1f}H{x1:g}V{y1:.1f}H{x0:g}Z")
    return "".join(parts)


def _line(ys: Sequence[float | None], width_ns: int, end_ns: int) -> str:
    parts: list[str] = []
    pen_down = False
    for place, y in enumerate(ys):
        if y is None:
            pen_down = False
            continue
        x = x_of(min((place + 0.5) * width_ns, end_ns), end_ns)
        # An isolated point needs a length to be visible.
        parts.append(f"{'L' if pen_down else 'M'}{x:g} {y:.1f}" + ("" if pen_down else "h.5"))
        pen_down = True
    return "".join(parts)


def _short(value: float) -> str:
    return f"{value / 1000:g}k" if value >= 1000 else f"{value:g}"


def _milliseconds(value: float) -> str:
    return f"{value / 1000:g} s" if value >= 1000 else f"{value:g} ms"
