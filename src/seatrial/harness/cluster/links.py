"""Applies faults to the directed links between nodes, through the Toxiproxy API.

A link (i, j) is the flow of bytes from node i to node j, whichever of them opened the connection. Clients count as node
0, so (0, j) is the traffic from clients to node j.

With `per_link`, there is one proxy for each ordered pair of nodes. The link is then the upstream direction of the proxy
`i-j` and the downstream direction of `j-i`. With `per_destination`, there is one proxy for each node. The link is then
the upstream direction of `to-j` on connections that i opened, and the downstream direction of `to-i` on connections
that j opened. If node i connects to the proxy `k-j`, because nodes pass their addresses on, `i-j` takes the connection.

Invariant: the object that applies a fault also removes it, and then reports the bytes and connections it affected.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import permutations
from typing import Any, NamedTuple

import msgspec

from seatrial.harness.cluster.connectivity import Cuts, Link
from seatrial.harness.cluster.driver import LinkStyle
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.proxy.client import ProxyClient, ProxyError
from seatrial.harness.proxy.messages.filters import FilterReport, FilterRule
from seatrial.harness.proxy.routes import caller_name
from seatrial.lifetimes.cancellation import run_shielded
from seatrial.text.wording import plural

# A nonzero value of any of these counters proves that a toxic took effect. The others only show that it was present.
PROOF = (
    *("connections_held", "connections_closed", "connections_reset", "bytes_held", "bytes_delayed", "bytes_dropped"),
    *("segments_held", "segments_delayed"),  # counters of the simulated network
    *("packets_lost", "packets_duplicated"),  # counters of network namespaces
)
# A counter that says that no node has ever sent to another, from a network that carries all of their traffic.
NO_TRAFFIC = "no_traffic"
SEVERING = frozenset({"hold", "timeout", "reset_peer"})
CLIENTS = 0
SHARE = "percent"  # an attribute that limits a fault to this percentage of the traffic, if the network can do that
RESUME = "resume"  # an attribute that spreads the delivery of held traffic over time, if the network can do that


@dataclass(frozen=True, slots=True)
class ToxicPosition:
    """The proxy and the stream direction to which a toxic (a Toxiproxy fault) is attached.

    If `caller` is set, the toxic affects only the connections that this node opened.
    """

    proxy: str
    stream: str
    caller: str | None = None


@dataclass(slots=True)
class LinkFault:
    """A fault on some links. `evidence` and `by_link` are complete once it is undone.

    `has_taken_effect` reads the evidence while the fault is active, if the network can do that.
    """

    kind: str  # the toxic's type
    links: tuple[Link, ...]
    evidence: dict[str, int] = field(default_factory=dict)
    by_link: dict[str, dict[str, int]] = field(default_factory=dict)
    has_taken_effect: Callable[[], Awaitable[bool]] | None = field(default=None, repr=False, compare=False)

    @property
    def bit(self) -> bool:
        """Whether the fault took effect on any byte or connection."""
        return any(self.evidence.get(name) for name in PROOF)


def places_of(style: LinkStyle, link: Link, newcomers: Sequence[int] = ()) -> tuple[ToxicPosition, ToxicPosition]:
    """Return the two proxy streams that can carry a link's bytes, depending on which node opened the connection.

    `newcomers` lists the nodes that joined the running cluster, in order. All earlier nodes reach a newcomer through
    one shared proxy, whereas the newcomer has a separate proxy for each of them.
    """
    source, target = link
    order = {node: number for number, node in enumerate(newcomers, start=1)}

    def dialled(by: int, to: int) -> tuple[str, str | None]:
        if style is LinkStyle.PER_LINK and order.get(to, 0) <= order.get(by, 0):
            return f"{by}-{to}", None
        return f"to-{to}", caller_name(by)

    (there, caller), (back, called) = dialled(source, target), dialled(target, source)
    return ToxicPosition(there, "upstream", caller), ToxicPosition(back, "downstream", called)


def proxy_names(style: LinkStyle, nodes: Iterable[int]) -> dict[str, tuple[int | None, int]]:
    """Map the name of each proxy to its (source node, target node).

    The source is None for a proxy that all nodes share.
    """
    if style is LinkStyle.PER_LINK:
        return {f"{source}-{target}": (source, target) for source, target in permutations(sorted(nodes), 2)}
    targets = sorted(nodes)  # a single node needs no proxy
    return {f"to-{target}": (None, target) for target in targets} if len(targets) > 1 else {}


def suffix_of(port: str) -> str:
    """Return the suffix that distinguishes the proxies of a named port: ".NAME", or "" for the "peer" port."""
    return "" if port == "peer" else f".{port}"


def client_proxy(node: int, port: str) -> str:
    """Return the name of the proxy through which clients reach this port of the node."""
    return f"clients-{node}.{port}"


class Message(NamedTuple):
    """Bytes sent between two nodes, timed by the host's monotonic clock. `arrived_us` is None if they were lost."""

    source: int
    target: int
    sent_us: int
    arrived_us: int | None
    bytes: int


def message_of(
    proxy: str, stream: str, caller: str | None, came_us: int, went_us: int | None, size: int
) -> Message | None:
    """Convert a chunk of bytes that a proxy recorded to a `Message` between two nodes.

    `caller` names the node that opened the connection. `came_us` and `went_us` are the times at which the proxy
    received and forwarded the bytes. Return None if it is unknown which node opened the connection.
    """
    dialled_by, _, dialled = proxy.partition(".")[0].partition("-")
    source = caller.removeprefix("n") if dialled_by == "to" and caller else dialled_by
    if not source.isdecimal():
        return None
    ends = (int(source), int(dialled)) if stream == "upstream" else (int(dialled), int(source))
    return Message(*ends, came_us, went_us, size)


class Links:
    """All links of one cluster. `cuts` holds those that are currently cut."""

    def __init__(
        self,
        client: ProxyClient,
        style: LinkStyle,
        nodes: Sequence[int],
        *,
        ports: Sequence[str] = ("peer",),
        client_ports: Sequence[str] = (),
        companion_ports: Sequence[str] = (),
    ) -> None:
        self._client = client
        self._style = style
        self._nodes = tuple(nodes)
        self._suffixes = [suffix_of(port) for port in ports]
        self._client_ports = tuple(client_ports)
        self._number = 0
        self._companion_ports = tuple(companion_ports)
        self._pids: dict[int, dict[str, Sequence[int]]] = {}  # by node and service
        self._callers: dict[str, list[int]] = {}
        self._newcomers: list[int] = []
        self._followed = [name + suffix for name in proxy_names(style, nodes) for suffix in self._suffixes]
        self._last_segment = 0
        self._fetching = asyncio.Lock()
        self._unread: list[Message] = []
        self._carried: Counter[Link] = Counter()
        self._has_unknown_callers = False
        self._filtered_links: dict[int, Collection[Link]] = {}
        self.cuts = Cuts()
        # If set, this returns the links on which nodes are connected without a proxy.
        self.find_direct_links: Callable[[], Awaitable[Collection[Link]]] | None = None

    async def set_caller(self, node: int, pids: Sequence[int], service: str = "") -> None:
        """Register a node's process IDs, so that a proxy can tell which node opened a connection.

        If `service` is given, the processes are those of that auxiliary service of the node.
        """
        self._pids.setdefault(node, {})[service] = pids
        self._callers[caller_name(node)] = [pid for group in self._pids[node].values() for pid in group]
        if self._style is LinkStyle.PER_DESTINATION or self._newcomers:
            await _all([self._client.set_callers(self._callers)])
        elif self._followed:
            await _all([self._set_callers_if_possible()])

    async def _set_callers_if_possible(self) -> None:
        try:
            await self._client.set_callers(self._callers)
        except ProxyError as error:
            if error.status != 501:  # Without sock_diag, a connection belongs to the link whose address it used.
                raise

    async def _require_proxied(self, links: Collection[Link]) -> None:
        """Raise ClusterError if nodes share a list of peers, and use its one direct address on one of these links."""
        if self.find_direct_links is None or self._style is not LinkStyle.PER_LINK:
            return
        try:
            if not await self._client.has_adopted_connections():
                return
        except ProxyError as error:
            raise ClusterError(f"could not read the counters of the proxy: {error}") from error
        for source, target in await self.find_direct_links():
            if (source, target) in links or (target, source) in links:
                raise ClusterError(
                    f"the fault does not reach the direct connection from node {source} to node {target}, because the "
                    'nodes pass a list of peers on to each other; set links = "per_destination"'
                )

    async def attach_filter(self, number: int, rule: FilterRule) -> None:
        await self._require_proxied(rule.links)
        await self._filter("PUT", number, msgspec.to_builtins(rule))
        self._filtered_links[number] = rule.links

    async def read_filter(self, number: int) -> FilterReport:
        return await self._filter("GET", number)

    async def detach_filter(self, number: int) -> FilterReport:
        report = await self._filter("DELETE", number)
        await self._require_proxied(self._filtered_links.pop(number))
        return report

    async def _filter(self, method: str, number: int, rule: object = None) -> FilterReport:
        try:
            return msgspec.convert(await self._client.message_filter(method, number, rule), FilterReport)
        except ProxyError as error:
            raise ClusterError(f"the proxy could not apply a message filter: {error}") from error

    async def set_down(self, node: int, down: bool) -> None:
        """Make every proxy that leads to the node refuse connections while the node is down."""
        names = [name for name in self._followed if name.partition(".")[0].endswith(f"-{node}")]
        names = [name for name in names if name.partition(".")[2] not in self._companion_ports]
        names += [client_proxy(node, port) for port in self._client_ports if node not in self._newcomers]
        await _all(self._client.set_refusing(name, down) for name in names)

    async def add_node(self, node: int, proxies: Sequence[Mapping[str, Any]]) -> None:
        """Add a node that joined later, with the proxies to and from it."""
        self._followed += [str(proxy["name"]) for proxy in proxies]
        await _all([self._client.populate(proxies), self._client.set_callers(self._callers), self.follow()])
        self._nodes = (*self._nodes, node)
        self._newcomers.append(node)

    async def add_peer(
        self, node: int, between_nodes: Sequence[Mapping[str, Any]], of_clients: Sequence[Mapping[str, Any]]
    ) -> None:
        """Add a node that has the same kinds of proxy as the first ones."""
        self._followed += [str(proxy["name"]) for proxy in between_nodes]
        await _all([self._client.populate([*between_nodes, *of_clients]), self.follow()])
        self._nodes = (*self._nodes, node)

    @contextlib.asynccontextmanager
    async def applied(
        self, kind: str, attributes: Mapping[str, int | float], links: Sequence[Link]
    ) -> AsyncIterator[LinkFault]:
        """Apply a toxic (a Toxiproxy fault) of this kind to the links during the block.

        On exit, the toxic is removed, and its counters are stored in the `LinkFault` that was yielded.
        """
        known = set(permutations((CLIENTS, *self._nodes) if self._client_ports else self._nodes, 2))
        for link in links:
            if link not in known:
                raise ValueError(f"there is no link {link}; the cluster has nodes {list(self._nodes)}")
        self._number += 1
        fault = LinkFault(kind, tuple(links))
        severs = kind in SEVERING
        placed = [
            (link, place, f"{kind}-{self._number}-{link[0]}-{link[1]}-{place.stream}")
            for link in links
            for place in self._places(link)
        ]
        added: list[tuple[Link, ToxicPosition, str]] = []
        fault.has_taken_effect = lambda: self._has_taken_effect(kind, fault.links, added)
        between_nodes = [link for link in links if CLIENTS not in link]
        if severs:
            self.cuts.add(between_nodes)
        try:
            await self._add(kind, attributes, placed, added)
            await self._require_proxied(links)
            yield fault
        finally:
            try:
                await run_shielded(self._undo(added, fault))
                await self._require_proxied(links)
            finally:
                if severs:
                    self.cuts.remove(between_nodes)

    async def follow(self) -> None:
        """Start logging when messages between nodes are sent and delivered, on connections opened from now on."""
        await _all([self._client.follow(self._followed)])

    async def sent_messages(self) -> list[Message]:
        """Return the messages between nodes that the proxy has recorded since the last call."""
        await self._fetch_messages()
        messages, self._unread = self._unread, []
        return messages

    async def carried_bytes(self) -> Counter[Link] | None:
        """Return the bytes that each link has carried, or None if the link of a connection is unknown."""
        await self._fetch_messages()
        return None if self._has_unknown_callers else self._carried.copy()

    async def _fetch_messages(self) -> None:
        if not self._followed:
            return
        try:
            async with self._fetching:
                self._last_segment, segments = await self._client.segments(since=self._last_segment)
        except ProxyError as error:
            raise ClusterError(f"could not fetch the recorded messages from the proxy: {error}") from error
        for segment in segments:
            message = message_of(*segment)
            if message is None:
                self._has_unknown_callers = True
                continue
            self._unread.append(message)
            if message.source != message.target:
                self._carried[message.source, message.target] += message.bytes

    @property
    def server(self) -> ProxyClient:
        return self._client

    @property
    def has_clients(self) -> bool:
        """Whether clients also reach the nodes through proxies."""
        return bool(self._client_ports)

    def _places(self, link: Link) -> Iterator[ToxicPosition]:
        """Yield the proxy streams that carry a link's bytes, for every port between its two nodes."""
        if CLIENTS in link:
            stream = "upstream" if link[0] == CLIENTS else "downstream"
            for port in self._client_ports:
                yield ToxicPosition(client_proxy(max(link), port), stream)
            return
        for place in places_of(self._style, link, self._newcomers):
            for suffix in self._suffixes:
                yield replace(place, proxy=place.proxy + suffix)

    async def _add(
        self,
        kind: str,
        attributes: Mapping[str, int | float],
        placed: Sequence[tuple[Link, ToxicPosition, str]],
        added: list[tuple[Link, ToxicPosition, str]],
    ) -> None:
        attributes = dict(attributes)
        toxicity = attributes.pop(SHARE, 100) / 100
        attributes.pop(RESUME, None)

        async def add(link: Link, place: ToxicPosition, name: str) -> None:
            # Record the toxic before adding it, because a cancelled request may still take effect.
            added.append((link, place, name))
            await self._client.add_toxic(
                place.proxy, kind, place.stream, attributes, name=name, caller=place.caller, toxicity=toxicity
            )

        await _all(add(*one) for one in placed)

    async def _undo(self, added: Sequence[tuple[Link, ToxicPosition, str]], fault: LinkFault) -> None:
        async def remove(place: ToxicPosition, name: str) -> None:
            try:
                await self._client.remove_toxic(place.proxy, name)
            except ProxyError as error:
                if error.status != 404:  # A 404 means that `clean` has removed the toxic, or that adding it failed.
                    raise

        await _all(remove(place, name) for _, place, name in added)
        await self._collect(added, fault)

    async def _has_taken_effect(
        self, kind: str, links: tuple[Link, ...], toxics: Sequence[tuple[Link, ToxicPosition, str]]
    ) -> bool:
        """Return whether an active fault has affected any traffic yet, according to its toxics (Toxiproxy faults)."""
        # The counters are added to a temporary record. The fault's real record gets them once, when it is undone.
        snapshot = LinkFault(kind, links)
        await self._collect(toxics, snapshot)
        return snapshot.bit  # `bit` means "took effect".

    async def _collect(self, added: Sequence[tuple[Link, ToxicPosition, str]], fault: LinkFault) -> None:
        async def collect(proxy: str) -> None:
            toxics = (await self._client.counters(proxy)).get("toxics", {})
            for link, place, name in added:
                if place.proxy == proxy:
                    count(fault, link, toxics.get(name, {}))

        await _all(map(collect, dict.fromkeys(place.proxy for _, place, _ in added)))

    async def clean(self) -> None:
        """Remove all faults from all links."""
        await _all([self._client.reset()])


def count(fault: LinkFault, link: Link, counters: Mapping[str, Any]) -> None:
    """Add the counters of one toxic (a Toxiproxy fault) on `link` to `fault.evidence`.

    Counters that prove that the toxic took effect are also added to `fault.by_link`. Zeros and gauges are omitted.
    """
    of_link = fault.by_link.setdefault(f"{link[0]}->{link[1]}", {})
    for name, value in counters.items():
        if value and not name.endswith("_now"):
            fault.evidence[name] = fault.evidence.get(name, 0) + value
            if name in PROOF:
                of_link[name] = of_link.get(name, 0) + value


async def _all(requests: Iterable[Any]) -> None:
    """Run requests concurrently to completion, and raise ClusterError with the first failure."""
    failed = [r for r in await asyncio.gather(*requests, return_exceptions=True) if isinstance(r, BaseException)]
    if failed:
        raise ClusterError(
            f"the proxy rejected {plural(len(failed), 'request')}; the first error: {failed[0]!r}"
        ) from failed[0]
