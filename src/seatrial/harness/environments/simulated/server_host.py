"""One simulated host that runs the production server, and the supervisor that restarts it.

The node is built by `build_node`, as in a real process. A fatal error ends the process at that instant, and none of its
later output is sent. The supervisor restarts it shortly afterwards, unless it is held down. The last lines of the
server's log are kept.
"""

from __future__ import annotations

import asyncio
import json
from collections import deque
from collections.abc import Callable, Mapping
from typing import Any, Final

import msgspec

from seatrial.harness.environments.simulated.budget import replication
from seatrial.harness.environments.simulated.observer import Observer
from seatrial.server.config import ServerConfig
from seatrial.server.errors import StartError
from seatrial.server.json_logging import Logger
from seatrial.server.node import Node, build_node
from seatrial.server.option_parsers import Address
from seatrial.server.raft.ids import NodeId
from seatrial.sim.case import Case
from seatrial.sim.fs.disk import SimDisk
from seatrial.sim.fs.files import LifeEnded
from seatrial.sim.hosts import SimHost
from seatrial.sim.net.network import SimNetwork

RAFT_PORT: Final = 7101
KAFKA_PORT: Final = 9092
HTTP_PORT: Final = 9644
LOG_LINES_MAX: Final = 200
RESTART_US: Final = 300_000  # the supervisor's delay before restarting a process that exited
RESTART_US_MAX: Final = 2_000_000


FOR_GOOD: Final = frozenset({16, 17})  # exit statuses of a node that is not a member or has the wrong disk
NEXT_LIFE: Final = 20  # added to the ID of a node that returns without its disk, as removed IDs are never reused


def host_name(node: int) -> str:
    return f"node-{node}"


class ServerHost:
    """A simulated host with a disk, on which the server process is started and restarted.

    Attributes:
        slot: The host's number, from 1.
        node_id: The server's ID, which changes only when its disk is wiped.
        join: The URLs through which the node joins the cluster. It is None for an initial member, and empty for a node
            that waits to be added.
        exits: The time in µs and the error of each incarnation that exited by itself.
        holds: The number of `hold` calls not yet released. The process stays down while this is not zero.
        born: Callbacks that receive the node at each start, before it opens its Raft groups.
    """

    def __init__(
        self, network: SimNetwork, case: Case, node_id: int, observer: Observer, unsafe: frozenset[str] = frozenset()
    ) -> None:
        world = self.world = network.world
        chance = world.stream(f"clock {node_id}")
        self.drift_ppm = chance.integer(-case.drift_ppm, case.drift_ppm)
        self.wall_offset_us = chance.integer(-case.wall_offset_us, case.wall_offset_us)
        self.slot = self.node_id = node_id
        self.join: tuple[str, ...] | None = None if node_id <= case.nodes else ()
        self.enabled = node_id <= case.nodes  # a spare is not started until it is needed
        self.host: SimHost = network.add_host(
            host_name(node_id), drift_ppm=self.drift_ppm, wall_offset_us=self.wall_offset_us
        )
        self.disk = SimDisk(world, str(node_id), case.disk)
        self.node: Node | None = None
        self.exits: list[tuple[int, StartError]] = []
        self.born: list[Callable[[Node], None]] = []
        self.log: deque[str] = deque(maxlen=LOG_LINES_MAX)
        self.holds = 0
        self.starts = 0
        self._case = case
        self._observer = observer
        self._unsafe = unsafe
        self._failures = 0  # consecutive starts that ended in an exit
        self._pauses = 0
        self._raft_port = RAFT_PORT
        # crash point -> the callback to run after the node has crashed there
        self._armed: dict[str, Callable[[], None]] = {}
        self.disk.on_point = self.at_point
        self.host.crash(power=False)  # The host is off until `start` is called.

    # ---- incarnations ----------------------------------------------------------------------------------------------

    def start(self) -> None:
        """Boot the host and start the server.

        Does nothing if the host is already running, is kept down by `hold`, or is an unused spare.
        """
        if self.holds or self.host.is_up or not self.enabled:
            return
        self.host.boot()
        self.starts += 1
        self.host.loop.set_exception_handler(self._unhandled)
        self.host.spawn(self._serve(), name="serve")

    def crash(self, *, power: bool) -> bool:
        """Kill the server process, and return whether it was running.

        With `power`, simulate a power failure, which also loses unsynced data.
        """
        was_up = self.host.is_up
        if was_up:
            self.host.crash(power=power)
        if was_up or power:
            self.disk.crash(power=power)
        self.node = None
        return was_up

    def hold(self) -> None:
        """Keep the node down until the matching `release`."""
        self.holds += 1

    def release(self) -> None:
        self.holds = max(0, self.holds - 1)
        self.start()

    def addresses(self) -> dict[str, str]:
        """Return the node's addresses under the names that its HTTP API uses."""
        name = host_name(self.slot)
        return {
            "raft_addr": f"{name}:{self._raft_port}",
            "kafka_addr": f"{name}:{KAFKA_PORT}",
            "http_addr": f"{name}:{HTTP_PORT}",
            "rack": name,
        }

    def bring_in(self, join: tuple[str, ...]) -> None:
        """Start a spare node for the first time. Do nothing if it has been started before.

        The node joins the cluster through the URLs in `join`. If `join` is empty, it waits to be added.
        """
        if not self.enabled:
            self.enabled, self.join = True, join
            self.start()

    def lose_disk(self, join: tuple[str, ...]) -> int:
        """Cut the power and wipe the disk, so that the host restarts with a new node ID. Return the old ID.

        The new node joins the cluster through the URLs in `join`.
        """
        self.crash(power=True)
        self.disk.wipe()
        lost, self.node_id = self.node_id, self.node_id + NEXT_LIFE
        self._raft_port += 1  # Use a new port, because the old address stays taken while the old node is a member.
        self.join = join
        return lost

    def pause(self) -> bool:
        """Pause the node until the matching `resume`, and return whether it is up."""
        self._pauses += 1
        if self.host.is_up:
            self.host.pause()
        return self.host.is_up

    def resume(self) -> None:
        self._pauses -= 1
        if self._pauses <= 0:
            self.host.resume()

    def drift_by(self, ppm: int) -> None:
        """Change the clock's drift by `ppm`."""
        self.host.clock.set_drift(self.host.clock.drift_ppm + ppm)
        if self.host.is_up:
            self.host.arm()

    def arm(self, point: str, reached: Callable[[], None]) -> None:
        """Cut the power the next time the node reaches the crash point `point`, such as "before-send".

        `reached` is called after the power has been cut.
        """
        self._armed[point] = reached

    def disarm(self, point: str) -> None:
        self._armed.pop(point, None)

    def at_point(self, point: str) -> bool:
        """Cut the power if `arm` requested a crash at this point in the code. Return whether the node crashed."""
        reached = self._armed.pop(point, None)
        if reached is None:
            return False
        self.crash(power=True)
        reached()
        return True

    def heal(self) -> None:
        """Remove all faults from the host. Damaged data stays damaged."""
        self._armed.clear()
        self._pauses = self.holds = 0
        self.host.resume()
        self.disk.heal()
        if self.host.clock.drift_ppm != self.drift_ppm:
            self.drift_by(self.drift_ppm - self.host.clock.drift_ppm)
        self.host.clock.wall_offset_us = self.wall_offset_us
        self.start()

    def _exited(self, error: StartError) -> None:
        """End the process immediately, like `os._exit`."""
        self.exits.append((self.world.now_us, error))
        self._observer.exited(self.node_id, error)
        self._failures += 1
        self.crash(power=False)
        if error.status in FOR_GOOD:
            return
        delay_us = min(RESTART_US * self._failures, RESTART_US_MAX)
        self.world.after(delay_us, self._restart, self.host.incarnation)

    def _restart(self, incarnation: int) -> None:
        if self.host.incarnation == incarnation:
            self.start()

    async def _serve(self) -> None:
        loop = asyncio.get_running_loop()
        host, life = self.host, self.host.incarnation
        logger = Logger(self.log.append, host.clock, "info", node=self.node_id)
        try:
            node = build_node(
                self._config(),
                host.clock,
                self.world.stream(f"node {self.node_id} life {life}"),
                self.disk.mount(charge=host.charge),
                loop,
                logger=logger,
                on_fatal=self._exited,
            )
            self._observer.attach(self.node_id, node, self.at_point)
            for notify in self.born:
                notify(node)
            self.node = node
            await node.start()
        except StartError as error:
            self._exited(error)
        except LifeEnded:
            return
        except Exception as error:  # reported as a server bug
            self._observer.unhandled(self.node_id, "starting failed", error)
        else:
            self._failures = 0

    def _config(self) -> ServerConfig:
        case, name = self._case, host_name(self.slot)
        founders = {NodeId(n): f"{host_name(n)}:{RAFT_PORT}" for n in range(1, case.nodes + 1)}
        peers = {n: address for n, address in founders.items() if n != self.node_id}
        return ServerConfig(
            node_id=NodeId(self.node_id),
            data_dir=self.disk.mount_point,
            peers=peers,
            raft_addr=Address(name, self._raft_port),
            kafka_addr=Address(name, KAFKA_PORT),
            http_addr=Address(name, HTTP_PORT),
            advertise_kafka=Address(name, KAFKA_PORT),
            join=self.join,
            rack=name,
            heartbeat_ms=max(1, case.raft.heartbeat_us // 1000),
            election_timeout_ms=max(5, case.raft.election_timeout_us // 1000),
            default_replication_factor=replication(case),
            unsafe=self._unsafe,
            uvloop=False,
        )

    def _unhandled(self, loop: asyncio.AbstractEventLoop, context: Mapping[str, Any]) -> None:
        """Report an exception that the server did not handle."""
        error = context.get("exception")
        if isinstance(error, LifeEnded):
            return
        self._observer.unhandled(self.node_id, str(context.get("message")), error)

    # ---- inspection ------------------------------------------------------------------------------------------------

    @property
    def is_up(self) -> bool:
        return self.host.is_up and self.node is not None

    @property
    def is_ready(self) -> bool:
        return self.is_up and self.node is not None and self.node.is_ready() is None

    def ask(self, function: Callable[[Node], None]) -> bool:
        """Run a function on the node now, and return whether the node was up."""
        node = self.node
        if node is None or not self.host.is_up:
            return False
        self.host.call(function, node)
        return True

    def last_log(self, count: int = 8) -> list[str]:
        """Return the last log lines without their `node` field."""
        shown = []
        for line in list(self.log)[-count:]:
            fields = json.loads(line)
            fields.pop("node", None)
            shown.append(msgspec.json.encode(fields).decode())
        return shown
