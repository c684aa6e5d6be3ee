"""Message-level faults, which the nodes' own filters apply by message type and count.

The evidence is the filters' counters. Rules are passed by name, and a node rejects an unknown one with the list of
valid names.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from typing import Any, ClassVar, Literal

from seatrial.env import Rng
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.message_filters import FilterFault
from seatrial.harness.faults.base import Effect, Fault, node_names

# Rules that take effect within a second or two of ordinary traffic, with the range of each rule's value.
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
    """Drop, delay, hold, duplicate or rewrite individual Raft messages of the targets.

    `rule` names the action, such as "lose-messages", and `value` is its parameter, such as a probability. `direction`
    selects the messages that the targets send (`out`), those they receive (`in`), or both.
    """

    nodes_min: ClassVar[int] = 2
    needs: ClassVar[str] = "messages"
    duration_range_us: ClassVar[tuple[int, int] | None] = (
        2_000_000,
        3_000_000,
    )  # the rules need some traffic to take effect
    rule: str = "drop-appends"
    value: float = 0
    direction: Literal["in", "out", "both"] = "both"

    @classmethod
    def draw(cls, rng: Rng) -> dict[str, Any]:
        rule, least, most = rng.choice(MESSAGE_RULES)
        return {
            "rule": rule,
            "value": round(rng.uniform(least, most), 3 if most < 2 else 0),
            # Only leaders send appends and only followers respond, and the target's role is unknown.
            "direction": "both" if "append" in rule or "commit" in rule else rng.choice(("in", "out", "both")),
        }

    async def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        sides = {"out": ["send"], "in": ["receive"], "both": ["send", "receive"]}[self.direction]
        seed = rng.integer(0, 1 << 30)
        requests = [{"rule": self.rule, "value": self.value, "side": side, "seed": seed} for side in sides]
        # Register the targets' links as cut, so that the targets do not count toward the connected majority.
        links = cluster.links_between(*([node] for node in nodes)) if cluster.has_links else ()
        what = {"out": "sent by", "in": "sent to", "both": "from and to"}[self.direction]
        effect = Effect(description=f"{self.rule} {self.value:g} on messages {what} {node_names(nodes)}")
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
