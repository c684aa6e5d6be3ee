"""The simulated network of hosts and directed links, and the function that runs it.

    world = World(seed=7)
    network = SimNetwork(world, Network())
    server, client = network.add_host("server"), network.add_host("client")
    server.spawn(serve())
    asked = client.spawn(ask("server", 80))
    run(world, 10_000_000, until=asked)

Invariant: every iteration follows creation order, so that runs are deterministic.
"""

from __future__ import annotations

import asyncio
import gc
import sys
from collections.abc import Callable, Iterable
from itertools import count
from typing import Any, Final
from weakref import ReferenceType, ref

import msgspec

from seatrial.sim.case import Network
from seatrial.sim.hosts import SimHost
from seatrial.sim.loop import SimLoop
from seatrial.sim.net.links import Link
from seatrial.sim.net.stack import LOCAL_NAMES
from seatrial.sim.net.tcp import Direction, reset_by_peer
from seatrial.sim.sandbox import current, inside, shared_chance
from seatrial.sim.trace import Trace
from seatrial.sim.world import World

CALLBACKS_BETWEEN_COLLECTIONS: Final = 50_000


class SimNetwork:
    """The hosts and links of one world. Create it before any program that runs on it.

    Args:
        world: The world that provides time and randomness.
        settings: The baseline behaviour of every link.
        trace: The trace to record into. A new one is created by default.

    Attributes:
        hosts: The hosts by name.
        failures: The exceptions raised by spawned programs.
        callbacks: The number of callbacks that have run on all hosts.
        collect_at: The callback count at which garbage is next collected.
        numbers: The counter that numbers tasks and futures.
        graveyard: The state of crashed hosts, kept so that none of it is finalized while the world runs.
    """

    def __init__(self, world: World, settings: Network | None = None, *, trace: Trace | None = None) -> None:
        world.shared_chance = shared_chance(world.stream("random").integer(0, 1 << 52))
        self.world = world
        self.settings = settings or Network()
        self.trace = trace or Trace()
        self.hosts: dict[str, SimHost] = {}
        self.failures: list[BaseException] = []
        self.graveyard: list[object] = []
        self.callbacks = 0
        # Called with the link, send time and size of each delivered segment. Set it before the first connection.
        self.on_delivery: Callable[[str, int, int], None] | None = None
        self._links: dict[tuple[str, str], Link] = {}
        self._connections = 0
        self.numbers = count(1)
        self.collect_at = CALLBACKS_BETWEEN_COLLECTIONS

    # Hosts

    def add_host(self, name: str, *, drift_ppm: int = 0, wall_offset_us: int = 0) -> SimHost:
        """Create and boot a host.

        Args:
            name: The name by which all hosts can resolve it.
            drift_ppm: The error of its clock rate, in parts per million.
            wall_offset_us: The offset of its wall clock.

        Returns:
            The running host.

        Raises:
            ValueError: The name is already in use or is a loopback name.
        """
        if name in self.hosts or name in LOCAL_NAMES:
            raise ValueError(f"a host named {name!r} already exists")
        host = SimHost(self, name, len(self.hosts), drift_ppm=drift_ppm, wall_offset_us=wall_offset_us)
        self.hosts[name] = host
        return host

    def resolve(self, name: str, asking: SimHost) -> str | None:
        """Return the address for a host name or address, as seen from `asking`, or None if it is unknown."""
        if name in LOCAL_NAMES:
            return asking.address
        host = self.hosts.get(name) or self.at_address(name)
        return None if host is None else host.address

    def at_address(self, address: str) -> SimHost | None:
        return next((host for host in self.hosts.values() if host.address == address), None)

    # Links and connections

    def link(self, source: str, target: str) -> Link:
        """Return the directed link between two hosts, on which faults can be set.

        Args:
            source: The name of the sending host.
            target: The name of the receiving host.
        """
        link = self._links.get((source, target))
        if link is None:
            link = self._links[source, target] = Link(self.world, source, target, self.settings)
        return link

    def links(self) -> Iterable[Link]:
        """Return the links that have been used or requested so far."""
        return self._links.values()

    def clear(self) -> None:
        """End all faults on all links."""
        for link in list(self._links.values()):
            link.clear()

    def calm(self) -> None:
        """Disable baseline loss and tail latency on all current and future links."""
        self.settings = msgspec.structs.replace(self.settings, loss=0.0, tail=0.0)
        for link in list(self._links.values()):
            link.calm()

    def reset(self, source: str, target: str) -> None:
        """Reset the connections that `source` opened to `target`. Both programs get an error.

        Args:
            source: The name of the host that opened the connections.
            target: The name of the host that accepted them.
        """
        link = self.link(source, target)
        for direction in self._dialled(source, target):
            for way in (direction, direction.opposite):
                sender = way.sender
                way.swallowed = True
                if sender is not None:
                    sender.broken(reset_by_peer())
                way.close()
            link.bit("reset")

    def half_open(self, source: str, target: str) -> None:
        """Make `target` forget the connections that `source` opened to it. Data from `source` is silently lost.

        Args:
            source: The name of the host that opened the connections.
            target: The name of the host that accepted them.
        """
        for direction in self._dialled(source, target):
            receiver = direction.receiver
            direction.swallowed = direction.opposite.swallowed = True
            if receiver is not None:
                receiver.broken(reset_by_peer())
            direction.link.bit("half-open")

    def _dialled(self, source: str, target: str) -> list[Direction]:
        return [way for way in self.link(source, target).directions if way.connection.dialling is way]

    def directions_to(self, host: SimHost) -> list[Direction]:
        """Return the incoming direction of each of the host's open connections."""
        return [way for link in self._links.values() for way in link.directions if way.target is host]

    def target_is_back(self, host: SimHost) -> None:
        """Retransmit the segments that were waiting for a host to regain power."""
        for direction in self.directions_to(host):
            direction.link_opened(burst=False)

    # Counting

    def program_ended(self, task: asyncio.Task[Any]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            self.failures.append(error)

    def next_connection(self) -> int:
        self._connections += 1
        return self._connections

    def collect(self) -> None:
        """Collect garbage. This runs after a fixed number of callbacks, so that finalizers run deterministically."""
        self.collect_at += CALLBACKS_BETWEEN_COLLECTIONS
        gc.collect()


class _AsyncGenerators:
    """The async generator hooks, which forward each generator to the event loop of the host that started it.

    All hosts share one pair of hooks, because calling `sys.set_asyncgen_hooks` at every switch of host is slow.
    """

    def __init__(self) -> None:
        # Keyed by the generator's id, because a weak-key dict would drop the entry before the finalizer needs it.
        self._loops: dict[int, ReferenceType[SimLoop]] = {}

    def begun(self, generator: Any) -> None:
        if isinstance(current.host, SimHost):
            loop = current.host.loop
            self._loops[id(generator)] = ref(loop)
            loop._asyncgen_firstiter_hook(generator)  # type: ignore[attr-defined]

    def dropped(self, generator: Any) -> None:
        begun_on = self._loops.pop(id(generator), None)
        loop = None if begun_on is None else begun_on()
        if loop is not None:
            loop._asyncgen_finalizer_hook(generator)  # type: ignore[attr-defined]


_generators: Final = _AsyncGenerators()


def run(world: World, until_us: int, *, until: asyncio.Future[Any] | None = None) -> bool:
    """Run the simulation until a given time or until a future is done.

    Args:
        world: The world to run.
        until_us: The virtual time at which to stop.
        until: An optional future whose completion stops the run early.

    Returns:
        Whether `until` is done, or True if it was not given.

    Raises:
        SimEscape: Simulated code tried to leave the simulation, even if it caught the error.
        EventStorm: The run exceeded the limit on events.
    """
    if until is not None and until.done():
        return True
    if until is not None:
        until.add_done_callback(lambda _: world.halt())
    collecting, hooks = gc.isenabled(), sys.get_asyncgen_hooks()
    gc.disable()
    sys.set_asyncgen_hooks(firstiter=_generators.begun, finalizer=_generators.dropped)
    try:
        with inside(world):
            world.run(until_us)
    finally:
        sys.set_asyncgen_hooks(*hooks)
        if collecting:
            gc.enable()
    if current.escapes:
        first = current.escapes[0]
        current.escapes.clear()
        raise first
    return until is None or until.done()
