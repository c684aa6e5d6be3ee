"""Counters of what a proxy and its toxics did to bytes and connections, which are the evidence for faults.

Invariant: counters only grow, except the `_now` gauges, and a toxic's counters survive its removal. The difference of
two readings therefore shows whether a fault took effect.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import asdict, dataclass, field
from typing import Any

NAMES_MAX = 1000
FURTHER_NAMES = f"(transactions beyond the first {NAMES_MAX} distinct ones)"


def count_name(counts: dict[str, int], name: str) -> None:
    """Count a transaction in a table of bounded size."""
    if name not in counts and len(counts) >= NAMES_MAX:
        name = FURTHER_NAMES
    counts[name] = counts.get(name, 0) + 1


@dataclass(slots=True)
class StreamCounters:
    """Bytes in one direction of one proxy, over all connections."""

    bytes_received: int = 0
    bytes_sent: int = 0
    bytes_dropped: int = 0


@dataclass(slots=True)
class ToxicCounters:
    """The counters of one toxic. Toxics that reuse a name on the same proxy share their counters.

    `connections_matched` counts the connections that the toxic was applied to, after its `toxicity` and `caller`
    settings were considered. `connections_affected` counts those on which it actually held, delayed, dropped, changed
    or closed something.
    """

    connections_matched: int = 0
    connections_affected: int = 0
    connections_held: int = 0
    connections_closed: int = 0
    connections_reset: int = 0
    connections_unreadable: int = 0
    requests_affected: int = 0
    bytes_seen: int = 0
    bytes_held: int = 0
    bytes_delayed: int = 0
    bytes_dropped: int = 0
    bits_flipped: int = 0
    ends_held: int = 0
    bytes_kept_now: int = 0
    transactions: dict[str, int] = field(default_factory=dict)  # the affected requests, by the transaction's name


@dataclass(slots=True)
class ProxyCounters:
    """The counters of one proxy since its creation. Restarting the proxy does not clear them."""

    connections_accepted: int = 0
    connections_open_now: int = 0
    connections_refused: int = 0
    connections_abandoned: int = 0
    connections_overdue: int = 0  # those that waited long to be served, because the proxy was overloaded
    connections_reset: int = 0
    connections_adopted: int = 0  # those that its node opened to the address of another node's proxy
    callers_unknown: int = 0
    upstream: StreamCounters = field(default_factory=StreamCounters)
    downstream: StreamCounters = field(default_factory=StreamCounters)
    callers: Counter[str] = field(default_factory=Counter)
    toxics: dict[str, ToxicCounters] = field(default_factory=dict)
    commits: dict[str, int] = field(default_factory=dict)  # the watched commits that wrote, by name

    def stream(self, name: str) -> StreamCounters:
        return self.upstream if name == "upstream" else self.downstream

    def as_json(self) -> dict[str, Any]:
        counters = asdict(self)
        counters["callers"] = {name: n for name, n in sorted(self.callers.items()) if n}
        # The names are listed separately, so that each of a toxic's counters is a number.
        hits = {name: toxic.pop("transactions") for name, toxic in counters["toxics"].items()}
        counters["transactions_hit"] = {name: counts for name, counts in hits.items() if counts}
        return counters
