"""Faults of single messages: dropped, late, held, repeated or rewritten by the node's own filters, by type and count.

The evidence is what the filters counted.  Rules are known by name alone; the node refuses one that it does not have,
and says which there are.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from typing import Any, ClassVar, Literal

from seatrial.env import Rng
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.message_filters import FilterFault
from seatrial.harness.faults.base import Effect, Fault, node_names

# Rules that show within a second or two of ordinary traffic, and the least and most of each one's number.
MESSAGE_RULES: Sequence[tuple[str, float, float]] = (
    ("drop-appends", 0, 10),
    ("lose-messages", 0.1, 0.6),
    ("lose-append-answers", 0.2, 0.9),
    ("lose-heartbeats", 0.3, 0.9),
    ("delay-messages", 5_000, 100_000),
    ("reorder-messages", 5_000, 100_000),
    ("hold-appends", 0, 0),
    ("hold-append-answers", 0, 0),
    ("duplicate-messages", 0.2, 1.0),
    ("replay-messages", 0.05, 0.4),
    ("random-latency", 0.2, 0.7),
    ("heartbeat-before-append", 0, 0),
    ("erase-commit", 0, 0),
)


class Messages(Fault):
    """Drop, delay, hold, repeat or rewrite single Raft messages to or from the targets, by a rule's name and number.

    `direction`: what the targets send (`out`), what is sent to them (`in`), or both.
    """

    nodes_min: ClassVar[int] = 2
    needs: ClassVar[str] = "messages"
    on_us: ClassVar[tuple[int, int] | None] = (2_000_000, 3_000_000)  # what these show takes traffic
    rule: str = "drop-appends"
    value: float = 0
    direction: Literal["in", "out", "both"] = "both"

    @classmethod
    def draw(cls, rng: Rng) -> dict[str, Any]:
        rule, least, most = rng.choice(MESSAGE_RULES)
        return {
            "rule": rule,
            "value": round(rng.uniform(least, most), 3 if most < 2 else 0),
            # Appends leave leaders, and answers followers: a node need not be either for a group that has traffic.
            "direction": "both" if "append" in rule or "commit" in rule else rng.choice(("in", "out", "both")),
        }

    async def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        sides = {"out": ["send"], "in": ["receive"], "both": ["send", "receive"]}[self.direction]
        seed = rng.integer(0, 1 << 30)
        requests = [{"rule": self.rule, "value": self.value, "side": side, "seed": seed} for side in sides]
        # As far as it matters who can be relied on to be connected, the targets are not.
        links = cluster.links_between(*([node] for node in nodes)) if cluster.has_links else ()
        what = {"out": "sent by", "in": "sent to", "both": "from and to"}[self.direction]
        effect = Effect(description=f"{self.rule} {self.value:g} of what is {what} {node_names(nodes)}")
        async with cluster.filtered(nodes, requests) as fault:
            if links:
                cluster.links.cuts.add(links)
            yield effect
            if links:
                cluster.links.cuts.remove(links)
        _complete(effect, fault)


def _complete(effect: Effect, fault: FilterFault) -> None:
    by_node = {str(node): counters for node, counters in fault.by_node.items()}
    effect.details = {**fault.counters, "nodes": by_node, **({"lost": fault.lost} if fault.lost else {})}
    effect.bit = fault.bit
