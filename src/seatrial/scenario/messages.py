"""Faults that drop, delay or alter individual Raft messages, using the built-in server's message filters.

A filter applies a named rule, such as "drop-votes" (see `cluster.message_filters`). `GET /api/v1/test/filters` lists a
node's rules and says which of them model a real network. A node rejects an unknown rule and lists the valid ones.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Any, Literal

from seatrial.env import Rng
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.connectivity import Link
from seatrial.harness.cluster.message_filters import FilterFault
from seatrial.harness.faults.base import Injection, node_names

Direction = Literal["in", "out", "both"]
SIDES: Mapping[Direction, tuple[str, ...]] = {"out": ("send",), "in": ("receive",), "both": ("send", "receive")}


@contextlib.asynccontextmanager
async def broken_messages(
    cluster: Cluster, requests: Mapping[int, Sequence[Mapping[str, Any]]], description: str
) -> AsyncIterator[Injection]:
    """Attach message filters to nodes during the block. `requests` maps each node id to its filters.

    Afterwards, the yielded `Injection` holds the filters' counters as evidence of whether the fault took effect.
    """
    injection = Injection(description=description, targets=tuple(sorted(requests)))
    faults: list[FilterFault] = []
    try:
        async with contextlib.AsyncExitStack() as stack:
            for node, wanted in sorted(requests.items()):
                faults.append(await stack.enter_async_context(cluster.filtered([node], wanted)))
            yield injection
    finally:
        injection.bit = any(fault.bit for fault in faults)
        by_node = {str(node): counters for fault in faults for node, counters in fault.by_node.items()}
        injection.evidence = {"nodes": by_node, "lost": [text for fault in faults for text in fault.lost]}


def by_rule(
    cluster: Cluster, rule: str, *, at: Sequence[int], value: float, direction: Direction, group: str | None, rng: Rng
) -> contextlib.AbstractAsyncContextManager[Injection]:
    """Return a context manager that applies a message filter rule, such as "drop-votes", on the nodes in `at`.

    `value` is the rule's parameter. `direction` selects sent messages, received messages or both. If `group` is given,
    only that Raft group is affected.
    """
    seed = rng.integer(0, 1 << 30)
    requests = [
        {"rule": rule, "value": value, "side": side, "seed": seed, "group": group or ""} for side in SIDES[direction]
    ]
    what = {"out": "sent by", "in": "sent to", "both": "from and to"}[direction]
    where = f" in group {group}" if group else ""
    description = f"{rule} {value:g} on messages {what} {node_names(tuple(at))}{where}"
    return broken_messages(cluster, dict.fromkeys(at, requests), description)


def on_links(
    cluster: Cluster, rule: str, links: Sequence[Link], value: float, rng: Rng
) -> contextlib.AbstractAsyncContextManager[Injection]:
    """Return a context manager that applies a message filter rule, such as "drop-votes", on directed links.

    Each link is a (sender, receiver) pair of node ids. `value` is the rule's parameter.
    """
    targets: dict[int, list[int]] = {}
    for source, target in links:
        targets.setdefault(source, []).append(target)
    seed = rng.integer(0, 1 << 30)
    requests = {
        source: [{"rule": rule, "value": value, "side": "send", "to": sorted(to), "seed": seed}]
        for source, to in sorted(targets.items())
    }
    description = f"{rule} {value:g} on {', '.join(f'{a}>{b}' for a, b in links)}"
    return broken_messages(cluster, requests, description)
