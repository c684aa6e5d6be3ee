"""Network faults on the links of a simulated cluster. They have the same names as the toxics of the real proxy.

    hold        blocks the link; the bytes arrive when the fault ends, as with TCP after a partition
    timeout     blocks the link; the connections are reset when the fault ends, and the bytes are lost
    reset_peer  resets every existing and new connection
    latency     delays everything; with jitter, the delay is chosen again periodically
    bandwidth   limits the link to a rate in kilobytes per second

As in `cluster.links`, the object that applies a fault also removes it and then reports its effect.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence

from seatrial.env import Rng
from seatrial.harness.cluster.connectivity import Cuts, Link
from seatrial.harness.cluster.links import SEVERING, LinkFault, count
from seatrial.harness.environments.simulated.hosts import TrialHosts

AGAIN_S = 0.02  # interval for choosing a new jittered delay and for resetting new connections
# Maps each fault to the name of its counter in the simulated network, and to the name under which that is reported.
EVIDENCE: Mapping[str, tuple[str, str]] = {
    "hold": ("cut", "segments_held"),
    "timeout": ("cut", "segments_held"),
    "reset_peer": ("reset", "connections_reset"),
    "latency": ("delay", "segments_delayed"),
    "bandwidth": ("bandwidth", "segments_delayed"),
}


class SimulatedLinks:
    """The `cluster.LinkControl` of the simulated network."""

    has_clients = False

    def __init__(self, hosts: TrialHosts, rng: Rng) -> None:
        self.cuts = Cuts()
        self._hosts = hosts
        self._rng = rng
        self._faults = 0

    async def clean(self) -> None:
        self._hosts.network.clear()

    @contextlib.asynccontextmanager
    async def applied(
        self, kind: str, attributes: Mapping[str, int | float], links: Sequence[Link]
    ) -> AsyncIterator[LinkFault]:
        if kind not in EVIDENCE:
            raise ValueError(f"the simulated network does not support {kind!r}; it supports: {', '.join(EVIDENCE)}")
        fault = LinkFault(kind, tuple(links))
        self._faults += 1
        before = {link: self._evidence(kind, link) for link in links}
        if kind in SEVERING:
            self.cuts.add(links)
        try:
            with self._imposed(kind, attributes, links, self._rng.child(f"links/{self._faults}")):
                yield fault
        finally:
            for link in links:
                count(fault, link, {EVIDENCE[kind][1]: self._evidence(kind, link) - before[link]})
            if kind in SEVERING:
                self.cuts.remove(links)

    def _evidence(self, kind: str, link: Link) -> int:
        name = EVIDENCE[kind][0]
        ways = [link, (link[1], link[0])] if kind == "reset_peer" else [link]
        return sum(self._hosts.link(*way).evidence.get(name, 0) for way in ways)

    @contextlib.contextmanager
    def _imposed(self, kind: str, attributes: Mapping[str, float], links: Sequence[Link], rng: Rng) -> Iterator[None]:
        """Apply a fault to these links during the block."""
        undo: list[Callable[[], None]] = []
        jitter = attributes.get("jitter", 0) if kind == "latency" else 0

        def setting() -> tuple[str, float]:
            if kind == "latency":
                delay_ms = attributes["latency"]
                return "delay", 1000 * (
                    max(0.0, rng.uniform(delay_ms - jitter, delay_ms + jitter)) if jitter else delay_ms
                )
            # `reset_peer` cuts the link too, because connections opened between two resets must carry no data.
            return ("bandwidth", attributes["rate"] * 1000) if kind == "bandwidth" else ("cut", 0)

        def impose() -> None:
            for undone in undo:
                undone()
            undo[:] = [self._hosts.link(*link).impose(*setting()) for link in links]

        def reset() -> None:
            for link in links:
                self._hosts.reset(*link)

        impose()
        if kind == "reset_peer":
            reset()
        again = reset if kind == "reset_peer" else impose if jitter else None
        repeating = asyncio.ensure_future(_repeat(again)) if again is not None else None
        try:
            yield
        finally:
            if repeating is not None:
                repeating.cancel()
            if kind in ("timeout", "reset_peer"):
                reset()  # The reset also discards the data that was held.
            for undone in undo:
                undone()


async def _repeat(action: Callable[[], None]) -> None:
    while True:
        await asyncio.sleep(AGAIN_S)
        action()
