"""Message-level faults, which act on single messages by their type, link and count.

The built-in server applies the filters itself. For other systems, they act on the links (`cluster.link_filters`).
The evidence is the filters' counters.
"""

from __future__ import annotations

import math
from collections.abc import AsyncGenerator, Sequence
from typing import Annotated, Any, ClassVar, Final, Literal

import msgspec

from seatrial.env import Rng
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.cluster.link_filters import ACTIONS, rules_of
from seatrial.harness.cluster.message_filters import FilterFault
from seatrial.harness.faults.base import Delay, Effect, Fault
from seatrial.history import FaultEvent
from seatrial.text.wording import node_names

UNMATCHED_TYPES: Final = "unmatched_types"
SIDES: Final = {"out": ("send",), "in": ("receive",), "both": ("send", "receive")}
PEERS_KEY: Final = {"send": "to", "receive": "from"}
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
    """Drop, delay, hold or duplicate individual messages between the targets and the other nodes.

    `rule` is "drop", "hold", "delay", "reorder", "duplicate" or "count", or a rule of the built-in server with its
    `value`. `direction` selects the messages that the targets send (`out`), those they receive (`in`), or both.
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
    types: tuple[str, ...] = ()  # the default is all; * stands for any text
    peers: tuple[int, ...] = ()  # the nodes at the other end; the default is all
    after: Annotated[int, msgspec.Meta(ge=0)] = 0  # the number of matching messages that pass first, on each link
    probability: Annotated[float, msgspec.Meta(ge=0, le=1)] | None = None
    delay_ms: Delay = 0
    limit: Annotated[int, msgspec.Meta(ge=1)] | None = None  # the most messages that the rule acts on, on each link

    @classmethod
    def draw(cls, rng: Rng) -> dict[str, Any]:
        rule, least, most = rng.choice(MESSAGE_RULES)
        return {
            "rule": rule,
            "value": round(rng.uniform(least, most), 3 if most < 2 else 0),
            # Only leaders send appends and only followers respond, and the target's role is unknown.
            "direction": "both" if "append" in rule or "commit" in rule else rng.choice(("in", "out", "both")),
        }

    @property
    def only_counts(self) -> bool:
        return self.rule.partition("-")[0] == "count"

    def unavailable(self, cluster: Cluster) -> str | None:
        return super().unavailable(cluster) or self.mismatch(cluster.driver, cluster.nodes)

    def mismatch(self, driver: Driver, members: Sequence[int]) -> str | None:
        """Return why these settings do not work on a system that supports message filters, or None."""
        try:
            requests = self.requests(driver, seed=0)
            if declared := driver.message_format:
                rules_of(requests, (), members, declared)
        except ValueError as error:
            return f"{self.name}: {error}"
        return None

    def requests(self, driver: Driver, seed: int) -> list[dict[str, Any]]:
        """Return the arguments of `Cluster.filtered`. Raises ValueError."""
        action = self.rule.partition("-")[0]
        if self.delay_ms and action not in ("delay", "reorder"):
            raise ValueError(f"`delay_ms` applies to the rules delay and reorder, not to {self.rule}")
        if self.rule == "lose" and not (self.value or self.probability):
            raise ValueError("the rule lose needs a `probability`")
        if not math.isfinite(self.value):
            raise ValueError(f"`value` must be a finite number, not {self.value}")
        rule = f"{self.rule}-messages" if self.rule in ACTIONS else self.rule
        default = 1 if self.rule == "duplicate" else self.value
        value = self.delay_ms * 1000 or self.value or default
        request: dict[str, Any] = {"rule": rule, "value": value}
        on_links = {"after": self.after, "limit": self.limit, "probability": self.probability}
        request |= self._for_server(rule) if driver.test_hooks else on_links
        if self.types:
            request["messages"] = self.types
        requests = [{**request, "side": side, "seed": seed} for side in SIDES[self.direction]]
        for one in requests if self.peers else ():
            one[PEERS_KEY[one["side"]]] = self.peers
        return requests

    def _for_server(self, rule: str) -> dict[str, Any]:
        """Express `after` and `probability` by the built-in server's rules, each of which has one parameter."""
        if self.limit:
            raise ValueError("the built-in server does not accept `limit`; end the filter after `wait_for_messages`")
        action, _, kind = rule.partition("-")
        match action, self.after, self.probability:
            case "count", _, _:
                return {"rule": f"lose-{kind}", "value": 0}
            case _, 0, None:
                return {}
            case "drop", after, None:
                return {"value": after}
            case "drop" | "lose", 0, probability:
                return {"rule": f"lose-{kind}", "value": probability}
            case "duplicate", 0, probability:
                return {"value": probability}
        raise ValueError("the built-in server accepts either `after` for drop, or `probability` for drop and duplicate")

    def describe(self, nodes: Sequence[int]) -> str:
        way = {"out": "sent by", "in": "sent to", "both": "from and to"}[self.direction]
        rule = self.rule if self.rule in ACTIONS and not self.value else f"{self.rule} {self.value:g} on"
        text = f"{rule} {', '.join(self.types) or 'messages'} {way} {node_names(nodes)}"
        if self.peers:
            other_way = {"out": "to", "in": "by", "both": "on the links with"}[self.direction]
            text += f" {other_way} {node_names(self.peers)}"
        if self.delay_ms:
            text += f", for {self.delay_ms:g} ms"
        if self.after:
            text += f", after the first {self.after}"
        if self.limit:
            text += f", at most {self.limit}"
        return text if self.probability is None else f"{text}, with probability {self.probability:g}"

    async def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        requests = self.requests(cluster.driver, rng.integer(0, 1 << 30))
        # Register the targets' links as cut, so that the targets do not count toward the connected majority.
        cuts_links = cluster.has_links and not self.only_counts
        links = cluster.links_between(*([node] for node in nodes)) if cuts_links else ()
        async with cluster.filtered(nodes, requests) as fault:
            effect = effect_of(fault, self.describe(nodes), cluster.driver)
            if links:
                cluster.links.cuts.add(links)
            yield effect
            if links:
                cluster.links.cuts.remove(links)
        effect.details, effect.bit = evidence_of(fault), fault.bit


def effect_of(fault: FilterFault, description: str, driver: Driver) -> Effect:
    """Return the effect of an attached filter, through which a test can read its counters."""

    async def has_taken_effect() -> bool:
        return (await fault.so_far()).bit

    # The built-in server keeps its own counters, which cannot be read while a node is paused.
    effect = Effect(description=description, has_taken_effect=None if driver.test_hooks else has_taken_effect)
    effect._filter = fault
    return effect


def describe_unmatched_types(event: FaultEvent) -> str:
    """Return a sentence on the types of a filter that matched no message, or "" if there are none."""
    types = " or ".join(map(repr, (event.evidence or {}).get(UNMATCHED_TYPES, ())))
    return f"the filter '{event.description}' matched no message of the type {types}" if types else ""


def evidence_of(fault: FilterFault) -> dict[str, Any]:
    evidence: dict[str, Any] = dict(fault.counters)
    if "matched" not in evidence:  # The nodes themselves have counted.
        evidence["nodes"] = {str(node): counters for node, counters in fault.by_node.items()}
    unmatched = [pattern for pattern, count in fault.by_pattern.items() if not count]
    optional = {"lost": fault.lost, "types": dict(fault.types), UNMATCHED_TYPES: unmatched, "note": fault.note}
    return evidence | {name: value for name, value in optional.items() if value}
