"""The message filters of a scenario test, which drop, delay or alter individual messages between nodes."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from itertools import groupby
from typing import Any, Literal

from seatrial.env import Rng
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.connectivity import Link
from seatrial.harness.cluster.message_filters import FilterFault
from seatrial.harness.faults.base import Injection
from seatrial.harness.faults.messages import Messages, describe_unmatched_types, effect_of, evidence_of
from seatrial.history import FaultEvent

Direction = Literal["in", "out", "both"]
Requests = Sequence[Mapping[str, Any]]


@contextlib.asynccontextmanager
async def broken_messages(
    cluster: Cluster, requests: Mapping[int, Requests], description: str
) -> AsyncIterator[Injection]:
    """Attach message filters to nodes during the block. `requests` maps each node id to its filters.

    Afterwards, the yielded `Injection` holds the filters' counters as evidence of whether the fault took effect.
    """
    injection = Injection(description=description, targets=tuple(sorted(requests)))
    faults: list[FilterFault] = []

    async def read() -> FilterFault:
        return _combined([await fault.so_far() for fault in faults])

    injection._begin(effect_of(FilterFault(read=read), description, cluster.driver))
    try:
        async with contextlib.AsyncExitStack() as stack:
            for nodes, wanted in _batches(cluster, requests):
                faults.append(await stack.enter_async_context(cluster.filtered(nodes, wanted)))
            yield injection
    finally:
        total = _combined(faults)
        injection.bit = total.bit
        injection.evidence = evidence_of(total)
        if cluster.driver.test_hooks:
            injection.evidence = {"nodes": injection.evidence["nodes"], "lost": total.lost}


def _batches(cluster: Cluster, requests: Mapping[int, Requests]) -> list[tuple[list[int], Requests]]:
    """Give nodes with the same requests one filter, so that it acts only once on the links between them."""
    nodes = sorted(requests)
    if cluster.driver.test_hooks:
        return [([node], requests[node]) for node in nodes]
    return [(list(same), wanted) for wanted, same in groupby(nodes, requests.__getitem__)]


def _combined(faults: Sequence[FilterFault]) -> FilterFault:
    total = FilterFault()
    for fault in faults:
        total.counters.update(fault.counters)
        total.types.update(fault.types)
        total.by_pattern.update(fault.by_pattern)
        total.by_node |= fault.by_node
        total.lost += fault.lost
    if faults and not total.matched:
        total.note = faults[0].note
    return total


def unmatched_filters(events: Iterable[FaultEvent]) -> list[str]:
    """Return a warning for each filter on a system's links that has ended without a match for one of its types."""
    warnings = []
    for event in events:
        evidence = event.evidence or {}
        if evidence.get("matched") == 0:
            warnings.append(no_match(event.description, str(evidence.get("note"))))
        elif unmatched := describe_unmatched_types(event):
            warnings.append(unmatched)
    return warnings


def no_match(description: str, note: str) -> str:
    return f"the filter '{description}' had no effect: {note}"


def at_nodes(
    cluster: Cluster, fault: Messages, nodes: Sequence[int], group: str | None, rng: Rng
) -> contextlib.AbstractAsyncContextManager[Injection]:
    """Return a context manager that applies a filter at these nodes, and only to the Raft `group` if it is given."""
    requests = [
        {**request, "group": group or ""} for request in fault.requests(cluster.driver, rng.integer(0, 1 << 30))
    ]
    where = f" in group {group}" if group else ""
    return broken_messages(cluster, dict.fromkeys(nodes, requests), fault.describe(nodes) + where)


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
