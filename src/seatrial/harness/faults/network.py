"""Faults of the network between nodes: partitions, delays, drops and resets.

Only links between nodes are affected, never those of clients. Undoing a cut delivers the data that it held. The
evidence is the proxies' counters of held, delayed and dropped bytes and of closed and reset connections.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Collection, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from itertools import permutations
from typing import Annotated, Any, ClassVar, Literal

import msgspec

from seatrial.env import Rng
from seatrial.fault_traits import Trait
from seatrial.harness.cluster.cluster import Cluster, CutMode, LinkContext
from seatrial.harness.cluster.connectivity import Link
from seatrial.harness.cluster.links import RESUME, LinkFault
from seatrial.harness.faults.base import CENTURY_MS, Effect, Fault, log_uniform, storm_delay_ms
from seatrial.harness.faults.roles import unknown_service
from seatrial.harness.faults.targets import Target
from seatrial.text.wording import node_names

SIDES = (Target.LEADER, Target.HALF, Target.MINORITY)
# The ranges of a storm's settings. The times are in failover times.
STORM_LATENCY = (0.003, 0.08)
STORM_RESUME = (0.005, 0.15)
STORM_REORDER_DELAY = (0.2, 1.2)
STORM_REORDER_PERCENT = (3, 50)

_WholeMs = Annotated[int, msgspec.Meta(ge=0, le=CENTURY_MS)]
_Percent = Annotated[float, msgspec.Meta(ge=0, le=100)]


class NetworkFault(Fault):
    """The base class of link faults. A subclass defines what it does to which links."""

    traits: ClassVar[Collection[Trait]] = ()
    nodes_min: ClassVar[int] = 2
    needs: ClassVar[str] = "links"

    def begin(self, cluster: Cluster, rng: Rng, targets: tuple[int, ...]) -> tuple[str, LinkContext]:
        """Return a description of the fault, and a context manager that keeps the fault active while it is entered."""
        raise NotImplementedError

    async def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        description, context = self.begin(cluster, rng, nodes)
        effect = Effect(description=description)
        async with context as fault:
            effect.has_taken_effect = fault.has_taken_effect
            yield effect
        effect.details = {**fault.evidence, "links": fault.by_link}
        effect.bit = fault.bit


class _Resuming(NetworkFault, kw_only=True):
    """Holds the setting that is keyword-only, so that it follows the positional settings of each kind of cut."""

    resume_ms: _WholeMs = 0


class Cut(_Resuming):
    """The base class of faults that cut links between nodes.

    With the `mode` "hold", traffic is buffered and delivered when the cut ends. With "reset", connections are reset.
    Under --env exact, each connection takes up to `resume_ms` to deliver its first held message, and less for each of
    the next few. A node then acts on old messages before it gets the newer ones.
    """

    mode: CutMode = "hold"

    @classmethod
    def draw(cls, rng: Rng) -> dict[str, Any]:
        return {"mode": "reset" if rng.chance(0.2) else "hold"}

    @classmethod
    def draw_for_storm(cls, rng: Rng, failover_ms: float) -> dict[str, Any]:
        """Return random settings for a storm. Unlike in `draw`, both modes are equally likely."""
        mode = rng.choice(("reset", "hold"))
        return {**cls.draw(rng), "mode": mode, "resume_ms": storm_delay_ms(STORM_RESUME, failover_ms, rng)}

    @property
    def _effect(self) -> str:
        """The mode in plain words, for the fault's description."""
        return "traffic held back" if self.mode == "hold" else "connections reset"

    def _cut(self, cluster: Cluster, links: Sequence[Link]) -> LinkContext:
        """Return a context manager that cuts the links while it is entered."""
        if self.mode == "hold" and self.resume_ms:  # After the cut, the held traffic is delivered gradually.
            return cluster.links.applied("hold", {RESUME: self.resume_ms}, links)
        return cluster.cut_links(links, mode=self.mode)


class Partition(Cut):
    """Split the cluster in two, with the targets on one side and all other nodes on the other.

    If `peers` lists nodes, or `peer` names a service of a Compose project, the targets are cut off from those only.
    """

    storm_weight: ClassVar[int] = 3
    traits: ClassVar[Collection[Trait]] = (Trait.OUTAGE, Trait.CUTS_LINKS, Trait.WORKS_WHEN_IDLE)
    targets: ClassVar[tuple[Target, ...]] = SIDES
    peer: str = ""
    peers: tuple[int, ...] = ()

    def unavailable(self, cluster: Cluster) -> str | None:
        return unknown_service(self.peer, cluster.driver) if self.peer else super().unavailable(cluster)

    def begin(self, cluster: Cluster, rng: Rng, targets: tuple[int, ...]) -> tuple[str, LinkContext]:
        peers = (cluster.driver.named_nodes[self.peer],) if self.peer else self.peers
        if peers:  # The targets are cut off from these nodes only.
            involved_nodes = dict.fromkeys((*targets, *peers))
            links = with_peers(permutations(involved_nodes, 2), targets, peers)
            description = f"partition {node_names(targets)} from {self.peer or node_names(peers)} ({self._effect})"
            return description, self._cut(cluster, links)
        rest = node_names(cluster.others(*targets))
        description = f"partition {node_names(targets)} from {rest} ({self._effect})"
        return description, self._cut(cluster, cluster.links_between(targets))


class Isolate(Cut):
    """Cut each target off from every other node in both directions."""

    storm_weight: ClassVar[int] = 4
    traits: ClassVar[Collection[Trait]] = (Trait.OUTAGE, Trait.CUTS_LINKS, Trait.WORKS_WHEN_IDLE)

    def begin(self, cluster: Cluster, rng: Rng, targets: tuple[int, ...]) -> tuple[str, LinkContext]:
        links = cluster.links_between(*([node] for node in targets))
        return f"isolate {node_names(targets)} ({self._effect})", self._cut(cluster, links)


class OneWayCut(Cut):
    """Cut one direction: the targets' outgoing traffic (`out`) or their incoming traffic (`in`).

    If `peers` lists nodes, only the traffic with those is cut.
    """

    storm_weight: ClassVar[int] = 4
    traits: ClassVar[Collection[Trait]] = (Trait.CUTS_LINKS,)
    name: ClassVar[str] = "cut"
    direction: Literal["out", "in"] = "out"
    peers: tuple[int, ...] = ()

    @classmethod
    def draw(cls, rng: Rng) -> dict[str, Any]:
        return {"direction": rng.choice(("out", "in")), **super().draw(rng)}

    @classmethod
    def draw_for_storm(cls, rng: Rng, failover_ms: float) -> dict[str, Any]:
        direction = rng.choice(("out", "in", "in"))  # "in" is twice as likely.
        mode = "hold"  # The mode "reset" affects both directions, so it would only repeat the fault `isolate`.
        return {**super().draw_for_storm(rng, failover_ms), "direction": direction, "mode": mode}

    def begin(self, cluster: Cluster, rng: Rng, targets: tuple[int, ...]) -> tuple[str, LinkContext]:
        end = 0 if self.direction == "out" else 1
        links = [link for link in cluster.links_between(*([node] for node in targets)) if link[end] in targets]
        what = "the traffic from" if self.direction == "out" else "the traffic to"
        description = f"cut {what} {_describe_nodes(targets, self.peers)} ({self._effect})"
        return description, self._cut(cluster, with_peers(links, targets, self.peers))


class Latency(NetworkFault):
    """Delay everything between the targets and the other nodes, or only the `peers`, with jitter."""

    storm_weight: ClassVar[int] = 1
    takes_out: ClassVar[bool] = False
    targets: ClassVar[tuple[Target, ...]] = (Target.LEADER, Target.ONE, Target.ALL)
    latency_ms: _WholeMs = 50
    jitter_ms: _WholeMs = 20
    peers: tuple[int, ...] = ()

    @classmethod
    def draw(cls, rng: Rng) -> dict[str, Any]:
        latency_ms = rng.integer(10, 80)
        return {"latency_ms": latency_ms, "jitter_ms": rng.integer(0, latency_ms // 2)}

    @classmethod
    def draw_for_storm(cls, rng: Rng, failover_ms: float) -> dict[str, Any]:
        latency_ms = storm_delay_ms(STORM_LATENCY, failover_ms, rng)
        return {"latency_ms": latency_ms, "jitter_ms": latency_ms}

    def begin(self, cluster: Cluster, rng: Rng, targets: tuple[int, ...]) -> tuple[str, LinkContext]:
        nodes = _describe_nodes(targets, self.peers)
        description = f"delay the links of {nodes} by {self.latency_ms} ± {self.jitter_ms} ms"
        links = with_peers(links_touching(cluster, targets), targets, self.peers)
        return description, cluster.latency(links, self.latency_ms, self.jitter_ms)


class Reorder(NetworkFault):
    """Delay a percentage of the messages on the targets' links, so that those of other connections overtake them.

    Each connection keeps its order, as TCP requires. Under --env exact, the same percentage of the datagrams is lost,
    and as many are duplicated. Under --env local, whole connections are delayed. Elsewhere, every message is.
    """

    storm_weight: ClassVar[int] = 2
    takes_out: ClassVar[bool] = False
    targets: ClassVar[tuple[Target, ...]] = Latency.targets
    explicit_only: ClassVar[bool] = True
    broadest: ClassVar[Mapping[str, Any]] = {"percent": 100}
    percent: _Percent = 30
    delay_ms: _WholeMs = 200
    peers: tuple[int, ...] = ()

    @classmethod
    def draw(cls, rng: Rng) -> dict[str, Any]:
        return {"percent": rng.integer(20, 60), "delay_ms": rng.integer(20, 120)}

    @classmethod
    def draw_for_storm(cls, rng: Rng, failover_ms: float) -> dict[str, Any]:
        delay_ms = storm_delay_ms(STORM_REORDER_DELAY, failover_ms, rng)
        return {"percent": round(log_uniform(STORM_REORDER_PERCENT, rng)), "delay_ms": delay_ms}

    def begin(self, cluster: Cluster, rng: Rng, targets: tuple[int, ...]) -> tuple[str, LinkContext]:
        nodes = _describe_nodes(targets, self.peers)
        links = with_peers(links_touching(cluster, targets), targets, self.peers)
        description = f"delay {self.percent:g} % of the messages of {nodes} by up to {self.delay_ms} ms"
        return description, cluster.delay_some(links, self.percent, self.delay_ms)


class Bandwidth(NetworkFault):
    """Limit each link of the targets to a rate in kilobytes per second."""

    takes_out: ClassVar[bool] = False
    kilobytes_per_second: Annotated[int, msgspec.Meta(ge=0)] = 64

    @classmethod
    def draw(cls, rng: Rng) -> dict[str, Any]:
        return {"kilobytes_per_second": rng.integer(16, 256)}

    def begin(self, cluster: Cluster, rng: Rng, targets: tuple[int, ...]) -> tuple[str, LinkContext]:
        description = f"limit the links of {node_names(targets)} to {self.kilobytes_per_second} KB/s each"
        return description, cluster.bandwidth(links_touching(cluster, targets), self.kilobytes_per_second)


class PacketLoss(NetworkFault):
    """Drop a percentage of the packets between the targets and the other nodes, of any protocol."""

    storm_weight: ClassVar[int] = 1
    takes_out: ClassVar[bool] = False
    needs: ClassVar[str] = "packets"
    percent: _Percent = 5

    @classmethod
    def draw(cls, rng: Rng) -> dict[str, Any]:
        return {"percent": rng.integer(1, 20)}

    def begin(self, cluster: Cluster, rng: Rng, targets: tuple[int, ...]) -> tuple[str, LinkContext]:
        description = f"lose {self.percent:g} % of the packets from and to {node_names(targets)}"
        return description, cluster.packet_loss(links_touching(cluster, targets), self.percent)


class PacketDuplication(NetworkFault):
    """Duplicate a percentage of the packets between the targets and the other nodes."""

    storm_weight: ClassVar[int] = 1
    takes_out: ClassVar[bool] = False
    needs: ClassVar[str] = "packets"
    percent: _Percent = 10

    @classmethod
    def draw(cls, rng: Rng) -> dict[str, Any]:
        return {"percent": rng.integer(5, 50)}

    def begin(self, cluster: Cluster, rng: Rng, targets: tuple[int, ...]) -> tuple[str, LinkContext]:
        description = f"deliver {self.percent:g} % of the packets from and to {node_names(targets)} twice"
        return description, cluster.packet_duplication(links_touching(cluster, targets), self.percent)


class BlackHole(NetworkFault):
    """Drop all traffic between the targets and the other nodes; connections look alive and close at the end."""

    storm_weight: ClassVar[int] = 1
    traits: ClassVar[Collection[Trait]] = (Trait.OUTAGE,)
    name: ClassVar[str] = "timeout"
    targets: ClassVar[tuple[Target, ...]] = SIDES

    def begin(self, cluster: Cluster, rng: Rng, targets: tuple[int, ...]) -> tuple[str, LinkContext]:
        return f"drop everything from and to {node_names(targets)}", cluster.timeout(cluster.links_between(targets))


class ResetConnections(NetworkFault):
    """Reset every existing and new connection between the targets and the other nodes with an RST."""

    storm_weight: ClassVar[int] = 1
    name: ClassVar[str] = "reset"
    duration_range_us: ClassVar[tuple[int, int] | None] = (50_000, 200_000)

    def begin(self, cluster: Cluster, rng: Rng, targets: tuple[int, ...]) -> tuple[str, LinkContext]:
        return f"reset the connections of {node_names(targets)}", cluster.reset(links_touching(cluster, targets))


class Flapping(NetworkFault):
    """Repeatedly cut the targets off and reconnect them, each for half of the period."""

    targets: ClassVar[tuple[Target, ...]] = SIDES
    period_ms: Annotated[int, msgspec.Meta(gt=0, le=CENTURY_MS)] = 200

    @classmethod
    def draw(cls, rng: Rng) -> dict[str, Any]:
        return {"period_ms": rng.integer(100, 400)}

    def begin(self, cluster: Cluster, rng: Rng, targets: tuple[int, ...]) -> tuple[str, LinkContext]:
        return f"flap the links of {node_names(targets)} every {self.period_ms} ms", self._flapping(cluster, targets)

    @asynccontextmanager
    async def _flapping(self, cluster: Cluster, targets: tuple[int, ...]) -> AsyncIterator[LinkFault]:
        """Repeatedly cut and restore the targets' links during the block.

        On exit, add up the counters of all the cuts.
        """
        total = LinkFault("hold", cluster.links_between(targets))
        cuts: list[LinkFault] = []
        # Register the links as cut for the whole fault, so that the targets do not count toward the connected majority.
        cluster.links.cuts.add(total.links)
        flapping = asyncio.ensure_future(self._flap(cluster, targets, cuts))
        try:
            yield total
        finally:
            flapping.cancel()
            await asyncio.wait([flapping])
            cluster.links.cuts.remove(total.links)
            total.evidence = dict(sum((Counter(cut.evidence) for cut in cuts), Counter({"cuts": len(cuts)})))
        if not flapping.cancelled():
            flapping.result()  # it failed, so raise its error

    async def _flap(self, cluster: Cluster, targets: Sequence[int], cuts: list[LinkFault]) -> None:
        half_period_s = self.period_ms / 2000
        while True:
            async with cluster.partition(targets) as cut:
                cuts.append(cut)
                await asyncio.sleep(half_period_s)
            await asyncio.sleep(half_period_s)


class Bridge(Cut):
    """Split the cluster into two sides that both still reach one node, the bridge."""

    nodes_min: ClassVar[int] = 3
    targets: ClassVar[tuple[Target, ...]] = (Target.HALF,)

    def begin(self, cluster: Cluster, rng: Rng, targets: tuple[int, ...]) -> tuple[str, LinkContext]:
        bridge = rng.choice([node for node in cluster.others(*targets) if cluster.is_meant_to_run(node)])
        far = node_names(cluster.others(bridge, *targets))
        links = [link for link in cluster.links_between(targets) if bridge not in link]
        description = f"split {node_names(targets)} from {far}; node {bridge} reaches both ({self._effect})"
        return description, self._cut(cluster, links)


class MajoritiesRing(Cut):
    """Let every node reach a different majority, by connecting each only to its neighbors in a ring."""

    nodes_min: ClassVar[int] = 4
    targets: ClassVar[tuple[Target, ...]] = (Target.ALL,)
    over_budget: ClassVar[bool] = True

    def begin(self, cluster: Cluster, rng: Rng, targets: tuple[int, ...]) -> tuple[str, LinkContext]:
        ring = list(cluster.nodes if len(cluster.nodes) >= self.nodes_min else cluster.all_nodes)
        rng.shuffle(ring)
        description = f"ring of majorities {' - '.join(map(str, ring))} ({self._effect})"
        return description, self._cut(cluster, links_across_ring(ring))


def links_touching(cluster: Cluster, targets: Sequence[int]) -> tuple[Link, ...]:
    """Return every directed link that starts or ends at a target, including those between targets."""
    return tuple(link for link in cluster.all_links() if link[0] in targets or link[1] in targets)


def with_peers(links: Iterable[Link], targets: Sequence[int], peers: Sequence[int]) -> tuple[Link, ...]:
    """Return those of the links that connect a target with one of the peers, or all of them if there are no peers."""
    if not peers:
        return tuple(links)
    undirected_links = {frozenset((target, peer)) for target in targets for peer in peers}
    return tuple(link for link in links if frozenset(link) in undirected_links)


def _describe_nodes(targets: Sequence[int], peers: Sequence[int]) -> str:
    return f"{node_names(targets)} with {node_names(peers)}" if peers else node_names(targets)


def links_across_ring(ring: Sequence[int]) -> tuple[Link, ...]:
    """Return the links to cut so that each node reaches only as many of its neighbors as it needs for a majority."""
    count = len(ring)
    reach = (count // 2 + 1) // 2
    at = {node: place for place, node in enumerate(ring)}

    def apart(a: int, b: int) -> int:
        distance = abs(at[a] - at[b])
        return min(distance, count - distance)

    return tuple((a, b) for a, b in permutations(sorted(ring), 2) if apart(a, b) > reach)
