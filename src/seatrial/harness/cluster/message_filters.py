"""Attaches and detaches message filters on real nodes through the HTTP API of `seatrial serve --test-hooks`.

The context that attaches a filter also detaches it, and the filter's counters are the evidence. Filters end with their
process, so they are attached again after a restart, and their counters are summed over all incarnations.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any

import httpx

from seatrial.harness.cluster.errors import ClusterError
from seatrial.lifetimes.cancellation import run_shielded

PATH = "/api/v1/test/filters"
CHANGE_S = 10.0  # The timeout for attaching or detaching a filter. A node still applies a request that has timed out.
COUNTERS_S = 1.0  # The timeout for reading counters before a kill. It is short, because the node may be paused.
HARMLESS = frozenset({"seen", "passed", "matched"})


@dataclass(slots=True)
class FilterFault:
    """A filter on some nodes. `counters` and `by_node` are complete once it is detached."""

    counters: Counter[str] = field(default_factory=Counter)
    by_node: dict[int, dict[str, int]] = field(default_factory=dict)
    lost: list[str] = field(default_factory=list)  # nodes whose counters could not be read, with the reason
    types: Counter[str] = field(default_factory=Counter)  # all messages on its links, if a proxy has read them
    by_pattern: Counter[str] = field(default_factory=Counter)  # the matches of each type that it was given
    note: str = ""
    read: Callable[[], Awaitable[FilterFault]] | None = field(default=None, repr=False, compare=False)  # while attached

    @property
    def matched(self) -> int:
        """The number of messages of the filter's types, including those that it let pass."""
        return self.counters["matched"] + self.counters["seen"]  # The built-in server uses the second name.

    async def so_far(self) -> FilterFault:
        """Return the current counters. Raises ClusterError."""
        return self if self.read is None else await self.read()

    @property
    def bit(self) -> bool:
        """Whether the filter affected any message."""
        return any(count for name, count in self.counters.items() if name not in HARMLESS)

    def count(self, node: int, counters: Mapping[str, int]) -> None:
        seen = {name: number for name, number in counters.items() if number}
        self.counters.update(seen)
        of_node = Counter(self.by_node.get(node, {}))
        of_node.update(seen)
        self.by_node[node] = dict(of_node)


class NodeFilters:
    """The filters of one fault, kept on every incarnation of its nodes while the fault lasts."""

    def __init__(self, http: httpx.AsyncClient, urls: Mapping[int, str], requests: Sequence[Mapping[str, Any]]) -> None:
        self.fault = FilterFault(read=self._read)
        self._http = http
        self.urls = urls
        self._requests = requests
        self._attached: dict[int, list[int]] = {}  # by node: the filter IDs in its current incarnation

    async def attach(self, node: int) -> None:
        """Attach the filters to a node. Raises ClusterError."""
        numbers = self._attached.setdefault(node, [])
        for request in self._requests:
            try:
                response = await self._http.post(f"{self.urls[node]}{PATH}", json=dict(request), timeout=CHANGE_S)
            except httpx.HTTPError as error:
                raise ClusterError(f"could not attach a message filter to node {node}: {error!r}") from error
            if response.status_code == 404:
                raise ClusterError(f"node {node} has no message filters: it was started without --test-hooks")
            if response.status_code != 201:
                raise ClusterError(f"node {node} rejected the message filter {dict(request)}: {response.text}")
            numbers.append(response.json()["id"])

    async def ending(self, node: int) -> None:
        """Read a node's counters before it is killed, because they are lost with the process."""
        numbers = self._attached.pop(node, [])
        if not numbers:
            return
        try:
            await self._count(node, numbers, self.fault)
        except (httpx.HTTPError, ValueError, KeyError) as error:
            self.fault.lost.append(f"node {node}, before it was stopped: {error or type(error).__name__}")

    async def _count(self, node: int, numbers: Sequence[int], fault: FilterFault) -> None:
        response = await self._http.get(f"{self.urls[node]}{PATH}", timeout=COUNTERS_S)
        counters = {one["id"]: one["counters"] for one in response.json()["filters"]}
        for number in numbers:
            fault.count(node, counters[number])

    async def _read(self) -> FilterFault:
        current = FilterFault(counters=self.fault.counters.copy())
        for node, numbers in list(self._attached.items()):
            try:
                await self._count(node, numbers, current)
            except (httpx.HTTPError, ValueError, KeyError) as error:
                current.note = f"the counters of node {node} could not be read: {error!r}"
        return current

    async def started(self, node: int) -> None:
        """Attach the filters again to a restarted node."""
        if node not in self.urls:
            return
        if self._attached.pop(node, None):
            self.fault.lost.append(f"node {node}: its process exited before its filter counters were read")
        try:
            await self.attach(node)
        except ClusterError as error:
            self.fault.lost.append(f"node {node}, after its restart: {error}")

    async def detach(self) -> None:
        """Detach all filters and add their counters to `fault`."""
        self.fault.read = None
        for node, numbers in self._attached.items():
            for number in numbers:
                try:
                    response = await self._http.delete(f"{self.urls[node]}{PATH}/{number}", timeout=CHANGE_S)
                except httpx.HTTPError as error:
                    self.fault.lost.append(f"node {node}: {error or type(error).__name__}")
                    continue
                if response.status_code == 200:
                    self.fault.count(node, response.json()["counters"])
                else:
                    self.fault.lost.append(f"node {node}: HTTP status {response.status_code}")


@asynccontextmanager
async def filtered(filters: NodeFilters, under_way: list[NodeFilters]) -> AsyncIterator[FilterFault]:
    """Attach message filters to their nodes during the block. Raises ClusterError.

    During the block, `filters` is also kept in the cluster's list `under_way`. The cluster uses that list to attach the
    filters again when a node restarts.
    """
    under_way.append(filters)
    try:
        for node in filters.urls:
            await filters.attach(node)
        yield filters.fault
    finally:
        under_way.remove(filters)
        await run_shielded(filters.detach())
