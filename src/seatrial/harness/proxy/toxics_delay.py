"""Toxics that delay bytes without losing any. Times are in milliseconds unless noted otherwise.

latency, bandwidth, slow_close and slicer are Toxiproxy's. The extensions are hold (a cut that TCP survives), clog (a
hold followed by a burst) and stall (packet loss as seen above TCP).
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator

from seatrial.harness.proxy.stages import Item, QueueStage, chunks


class Latency(QueueStage):
    """A delay of `latency` +/- `jitter`. Order is preserved, so a piece waits for the one before it."""

    # This holds 0.6 s of data at 100 MB/s. Below that bandwidth-delay product, latency does not limit throughput.
    buffered_max = 64 * 1024 * 1024

    def due(self, item: Item, previous: float) -> float:
        attributes = self.toxic.attributes
        jitter = max(0, attributes["jitter"]) * (2 * item.draw - 1)
        return float(max(previous, item.arrived + max(0.0, attributes["latency"] + jitter) / 1000))


class Bandwidth(QueueStage):
    """A limit of `rate` KB (1,000 bytes) per second. A rate of 0 blocks everything, as in Toxiproxy."""

    buffered_max = 64 * 1024

    def pieces(self, data: bytes) -> Iterable[bytes]:
        """Split `data` into chunks that each take 0.1 s at the configured rate, so that data flows steadily."""
        size = max(1, int(self.toxic.attributes["rate"] * 100))
        return (data,) if size == 1 else chunks(data, size)

    def due(self, item: Item, previous: float) -> float:
        if item.data is None:
            return previous
        rate = self.toxic.attributes["rate"]
        return max(previous, item.arrived) + item.size / (rate * 1000) if rate > 0 else math.inf


class SlowClose(QueueStage):
    """A delay of the end of the stream by `delay`. Bytes are not delayed."""

    def due(self, item: Item, previous: float) -> float:
        return item.arrived + self.milliseconds("delay") if item.data is None else previous


class Slicer(QueueStage):
    """A stage that splits data into pieces of `average_size` +/- `size_variation` bytes, `delay` µs apart.

    Each piece gets its own loop iteration, so that pieces are not merged into one write. An average size of 0, which
    makes Toxiproxy recurse forever, splits nothing.
    """

    passes_directly = False
    buffered_max = 64 * 1024

    def pieces(self, data: bytes) -> Iterator[bytes]:
        average = int(self.toxic.attributes["average_size"])
        variation = int(min(max(0, self.toxic.attributes["size_variation"]), max(0, average - 1)))
        start = 0
        while start < len(data):
            size = average + self.rng.integer(-variation, variation) if average > 0 else len(data)
            yield data[start : start + size]
            start += size

    def due(self, item: Item, previous: float) -> float:
        delay = max(0.0, self.toxic.attributes["delay"] / 1_000_000)
        return max(item.arrived, previous + delay) if item.data is not None else max(item.arrived, previous)


class Hold(QueueStage):
    """A toxic that buffers all data and the EOF until it is removed, as TCP does during a network partition.

    The proxy still accepts new connections. If the toxic is on the upstream direction, the proxy connects them to the
    server only after the toxic is removed.
    """

    counter = "bytes_held"
    holds_connects = True

    def due(self, item: Item, previous: float) -> float:
        return math.inf


class Clog(QueueStage):
    """A stage that holds everything for `duration` and then releases it in a burst, every `interval` (0 for once).

    Times count from when the toxic was applied to the connection.
    """

    counter = "bytes_held"

    def due(self, item: Item, previous: float) -> float:
        duration, interval = self.milliseconds("duration"), self.milliseconds("interval")
        elapsed = item.arrived - self.started
        begun = elapsed // interval * interval if interval > 0 else 0.0
        return max(item.arrived, self.started + begun + duration)


class Stall(QueueStage):
    """A toxic that simulates packet loss as an application sees it: the stream stalls until a retransmission.

    Each 1,448-byte segment stalls the stream for `duration` with the given `probability`, so the stalls add up. No byte
    is lost. The default duration of 200 ms is Linux's minimum retransmission timeout.
    """

    SEGMENT_BYTES = 1448

    def pieces(self, data: bytes) -> Iterable[bytes]:
        return chunks(data, self.SEGMENT_BYTES) if self.toxic.attributes["probability"] else (data,)

    def due(self, item: Item, previous: float) -> float:
        # Small writes that wait behind a stall share their segments.
        segments = item.size / self.SEGMENT_BYTES if previous > item.arrived else 1
        is_lost = item.draw < self.toxic.attributes["probability"] * segments
        return max(previous, item.arrived) + (self.milliseconds("duration") if is_lost else 0.0)
