"""Network faults that the engine applies to all TCP and UDP traffic between two nodes.

The faults have the names of the proxy's toxics, which `simulated.links` describes.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from ipaddress import IPv4Address
from itertools import permutations
from typing import Final

from seatrial.engine.control import LinkCounter, LinkSetting, Request, control
from seatrial.harness.cluster.connectivity import Cuts, Link
from seatrial.harness.cluster.links import CLIENTS, RESUME, SEVERING, SHARE, LinkFault, Links, count
from seatrial.harness.cluster.node import Address, Node

CLIENTS_END: Final = 255  # the engine's number for the clients' end of a link
EVIDENCE: Final = {
    "hold": (LinkCounter.BYTES_HELD, LinkCounter.PACKETS_LOST),
    "timeout": (LinkCounter.BYTES_HELD, LinkCounter.PACKETS_LOST, LinkCounter.CONNECTIONS_RESET),
    "reset_peer": (LinkCounter.CONNECTIONS_RESET, LinkCounter.PACKETS_LOST),
    "latency": (LinkCounter.BYTES_DELAYED, LinkCounter.PACKETS_DROPPED, LinkCounter.PACKETS_DUPLICATED),
    "bandwidth": (LinkCounter.BYTES_DELAYED,),
}


class ExactLinks:
    """The `cluster.LinkControl` of the engine's network. Delays of overlapping faults add up."""

    def __init__(self) -> None:
        self.clients: Links | None = None  # The proxies between clients and nodes, if there are any.
        self._forwards_clients = False
        self.cuts = Cuts()
        self._active: defaultdict[Link, dict[object, Mapping[LinkSetting, int]]] = defaultdict(dict)
        self._set: dict[tuple[Link, LinkSetting], int] = {}  # the values that the engine has

    @property
    def has_clients(self) -> bool:
        return self._forwards_clients or self.clients is not None

    def forward_clients(self, places: Sequence[Node]) -> None:
        """Make the engine forward each address that clients connect to, to its node's port. This replaces proxies."""
        unused_node = 0  # Every request names a node, but FORWARD ignores it.
        for node in places:
            for port, client_address in node.clients.items():
                control(
                    Request.FORWARD,
                    unused_node,
                    pack_address(Address.of(client_address)),
                    pack_address(node.address(port)),
                )
                self._forwards_clients = True

    async def clean(self) -> None:
        if self.clients is not None:
            await self.clients.clean()
        for link, faults in self._active.items():
            faults.clear()
            self._update(link)

    def applied(
        self, kind: str, attributes: Mapping[str, int | float], links: Sequence[Link]
    ) -> AbstractAsyncContextManager[LinkFault]:
        of_clients = {CLIENTS in link for link in links}
        if True not in of_clients or self._forwards_clients:
            return self._applied(kind, attributes, links)
        if self.clients is None or False in of_clients:
            raise ValueError("a fault on links of clients needs their proxies, and cannot include links between nodes")
        return self.clients.applied(kind, attributes, links)

    @asynccontextmanager
    async def _applied(
        self, kind: str, attributes: Mapping[str, int | float], links: Sequence[Link]
    ) -> AsyncIterator[LinkFault]:
        if kind not in EVIDENCE:
            raise ValueError(f"the engine's network does not support {kind!r}; it supports: {', '.join(EVIDENCE)}")
        fault, key = LinkFault(kind, tuple(links)), object()
        before = {link: _counters(kind, link) for link in links}
        cut = [link for link in links if kind in SEVERING and CLIENTS not in link]
        self.cuts.add(cut)
        for link in links:
            self._active[link][key] = _settings(kind, attributes)
            self._update(link)
            if kind == "reset_peer":
                control(Request.RESET_CONNECTIONS, *_engine_nodes(link))
        try:
            yield fault
        finally:
            for link in links:
                if kind == "timeout":  # The reset also discards the bytes that were held.
                    control(Request.RESET_CONNECTIONS, *_engine_nodes(link))
                self._active[link].pop(key, None)
                self._update(link)
                count(fault, link, _counters(kind, link) - before[link])
            self.cuts.remove(cut)

    def _update(self, link: Link) -> None:
        for setting in LinkSetting:
            values = [fault[setting] for fault in self._active[link].values() if setting in fault]
            value = min(values, default=0) if setting is LinkSetting.RATE else sum(values)
            if value != self._set.get((link, setting), 0):
                control(Request.SET_LINK, *_engine_nodes(link), setting, value)
                self._set[link, setting] = value


def unix_bypasses(nodes: Sequence[int]) -> list[str]:
    """Return a sentence on the first two nodes that were connected by a Unix socket, which no fault reaches."""
    pairs = [link for link in permutations(nodes, 2) if control(Request.LINK_COUNT, *link, LinkCounter.UNIX_CONTACTS)]
    return [
        f"node {a} reaches node {b} through a Unix socket, which network faults do not affect" for a, b in pairs[:1]
    ]


def bytes_by_link(nodes: Sequence[int]) -> Counter[Link]:
    return Counter(
        {link: control(Request.LINK_COUNT, *link, LinkCounter.BYTES_SENT) for link in permutations(nodes, 2)}
    )


def _engine_nodes(link: Link) -> list[int]:
    """Return the engine's numbers for the source and the target of a link."""
    return [CLIENTS_END if end == CLIENTS else end for end in link]


def pack_address(address: Address) -> int:
    return int(IPv4Address(address.host)) << 16 | address.port


def _settings(kind: str, attributes: Mapping[str, int | float]) -> dict[LinkSetting, int]:
    if kind == "latency":
        latency_ms, jitter_ms = attributes["latency"], attributes.get("jitter", 0)
        if SHARE in attributes:
            longest_ns = int((latency_ms + jitter_ms) * 1e6)
            return {LinkSetting.STRAGGLERS: int(attributes[SHARE] * 1e4), LinkSetting.STRAGGLE: longest_ns}
        return {LinkSetting.LATENCY: int(latency_ms * 1e6), LinkSetting.JITTER: int(jitter_ms * 1e6)}
    if kind == "bandwidth":
        return {LinkSetting.RATE: max(1, int(attributes["rate"] * 1000))}
    if kind == "reset_peer":
        return {LinkSetting.RESETS: 1}
    return {LinkSetting.HELD: 1, LinkSetting.RESUME: int(attributes.get(RESUME, 0) * 1e6)}


def _counters(kind: str, link: Link) -> Counter[str]:
    """Read those of the engine's counters for a link that show whether this kind of fault has taken effect."""
    source, target = _engine_nodes(link)
    return Counter(
        {counter.name.lower(): control(Request.LINK_COUNT, source, target, counter) for counter in EVIDENCE[kind]}
    )
