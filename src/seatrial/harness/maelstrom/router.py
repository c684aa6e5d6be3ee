"""Carries the messages between Maelstrom nodes, their clients and the services, and applies the network faults.

Invariant: as in Maelstrom, a cut link drops messages, and faults never affect clients or services. A message to a node
that is down is lost. A node gets `init`, and `topology` if it is in use, after every start and before other messages.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import math
from collections import Counter
from collections.abc import AsyncIterator, Mapping, Sequence
from functools import partial
from typing import Any, Final

from seatrial.env import Rng
from seatrial.harness import program
from seatrial.harness.cluster.connectivity import Cuts, Link
from seatrial.harness.cluster.links import NO_TRAFFIC, SEVERING, LinkFault, count
from seatrial.harness.maelstrom.pipes import Pipes
from seatrial.harness.maelstrom.services import error, services
from seatrial.harness.node import Node
from seatrial.harness.program import Body, ErrorReply, ProgramFailed

TOPOLOGIES: Final = ("grid", "line", "total", "tree", "tree2", "tree3", "tree4")
NO_SUCH_NODE: Final = 1
SETUP_CLIENT: Final = "c0"


def name_of(node: int) -> str:
    return f"n{node - 1}"


def topology_of(shape: str, nodes: Sequence[int]) -> dict[str, list[str]]:
    """Return the neighbors of each node in one of `TOPOLOGIES`."""
    side, children = math.ceil(math.sqrt(len(nodes))), int(shape[4:] or 2) if shape.startswith("tree") else 1

    def are_joined(low: int, high: int) -> bool:
        if shape == "grid":
            return high - low == side or (high - low == 1 and high % side > 0)
        return shape == "total" or (high - 1) // children == low  # A line is a tree with one child for each node.

    names = [name_of(node) for node in nodes]
    return {
        name: [other for b, other in enumerate(names) if a != b and are_joined(min(a, b), max(a, b))]
        for a, name in enumerate(names)
    }


class Router:
    """The network of one cluster. It implements `cluster.LinkControl`.

    Attributes:
        ready: The nodes that are up and have answered their first requests.
        failure: How a node broke the protocol, if one did. No verdict is possible then.
    """

    has_clients = False

    def __init__(self, nodes: Sequence[Node], rng: Rng, *, latency_s: float, topology: str) -> None:
        self.cuts = Cuts()
        self.ready: set[int] = set()
        self.failure: str | None = None
        self.messages = Counter[str]()
        self.client_numbers = itertools.count(1)
        self._nodes = {node.id: node for node in nodes}
        self._ids = {name_of(node): node for node in self._nodes}
        self._rng = rng.child("links")
        self._latency_s = latency_s
        self._topology = topology_of(topology, list(self._nodes))
        self._uses_topology = False
        self._services = services(rng)
        self._message_ids = itertools.count(1)
        self._waiting: dict[int, asyncio.Future[Body]] = {}
        self._faults: list[tuple[LinkFault, frozenset[Link], Mapping[str, int | float]]] = []
        self._busy_until: dict[Link, float] = {}
        self._pipes: dict[int, Pipes] = {}
        self._greetings: dict[int, asyncio.Task[None]] = {}
        # The messages for a node that is starting for the first time, when none may be lost.
        self._early: dict[int, list[bytes]] = {node: [] for node in self._nodes}
        for node in self._nodes:
            self._await_incarnation(node)

    def close(self) -> None:
        self.ready.clear()
        for node, pipes in self._pipes.items():
            self._greetings[node].cancel()
            pipes.close()

    # -- requests of clients

    async def call(self, source: str, node: int, request: str, fields: Mapping[str, Any], *required: str) -> Body:
        """Send a client's request to a node, and return the reply, which has the fields `required`.

        The caller sets the deadline. Raises ErrorReply or ProgramFailed.
        """
        if self.failure is None:
            if node not in self.ready and source != SETUP_CLIENT:
                raise ErrorReply(error(program.UNAVAILABLE, f"node {node} is down"))
            number = next(self._message_ids)
            waiting = self._waiting[number] = asyncio.get_running_loop().create_future()
            body = {**fields, "type": request, "msg_id": number}
            self._pipes[node].write(program.encode(source, name_of(node), body))
            try:
                return program.checked_reply(request, await waiting, *required)
            except ValueError as problem:
                self._fail(node, problem)
            finally:
                del self._waiting[number]
        raise ProgramFailed(self.failure)

    async def send_topology(self) -> None:
        """Tell all nodes their neighbors, now and after each restart."""
        self._uses_topology = True
        fields = {"topology": self._topology}
        await asyncio.gather(*(self.call(SETUP_CLIENT, node, "topology", fields) for node in sorted(self.ready)))

    def _await_incarnation(self, node: int) -> None:
        self.ready.discard(node)
        if node in self._pipes:
            self._greetings[node].cancel()
            self._pipes[node].close()
        self._pipes[node] = Pipes(self._nodes[node], partial(self._route, node), partial(self._await_incarnation, node))
        self._greetings[node] = asyncio.create_task(self._greet(node))

    async def _greet(self, node: int) -> None:
        try:
            await self.call(SETUP_CLIENT, node, "init", {"node_id": name_of(node), "node_ids": list(self._ids)})
            if self._uses_topology:
                await self.call(SETUP_CLIENT, node, "topology", {"topology": self._topology})
        except (ErrorReply, ProgramFailed) as problem:
            self._fail(node, f"answered its first requests with {problem}")
        self.ready.add(node)
        for line in self._early.pop(node, ()):
            self._pipes[node].write(line)

    def _fail(self, node: int, problem: object) -> None:
        self.failure = self.failure or f"node {node} ({name_of(node)}) {problem}"

    # -- messages of nodes

    def _route(self, node: int, line: bytes) -> None:
        try:
            message = program.decode(line)
        except ValueError as problem:
            self._fail(node, problem)
            return
        target, body = message.get("dest"), message["body"]
        if not (isinstance(target, str) and isinstance(message.get("src"), str)):
            self._fail(node, f"sent a message without the names src and dest: {line[:300]!r}")
        elif target in self._ids:
            self._send((node, self._ids[target]), line + b"\n")
        elif not (target.startswith("c") and target[1:].isdecimal()):
            service = self._services.get(target)
            reply = service(name_of(node), body) if service else error(NO_SUCH_NODE, f"there is no node {target}")
            answer = program.encode(target, name_of(node), reply | {"in_reply_to": body.get("msg_id")})
            asyncio.get_running_loop().call_later(2 * self._latency_s, self._pipes[node].write, answer)
            self.messages["other"] += 2
        elif not isinstance(number := body.get("in_reply_to"), int):
            self._fail(node, f"sent a client a message without in_reply_to: {line[:300]!r}")
        elif (waiting := self._waiting.get(number)) is not None and not waiting.done():
            waiting.set_result(body)

    def _send(self, link: Link, line: bytes) -> None:
        self.messages["nodes" if link[0] != link[1] else "other"] += 1
        loop, delay_s = asyncio.get_running_loop(), self._latency_s
        for fault, links, settings in self._faults:
            if link not in links:
                continue
            count(fault, link, {"bytes_dropped" if fault.kind in SEVERING else "bytes_delayed": len(line)})
            if fault.kind == "latency":
                jitter_ms = settings.get("jitter", 0) * (2 * self._rng.random() - 1)
                delay_s += max(0, settings["latency"] + jitter_ms) / 1000
            elif fault.kind == "bandwidth" and settings["rate"]:
                free_at = max(self._busy_until.get(link, 0), loop.time())
                self._busy_until[link] = free_at + len(line) / (settings["rate"] * 1000)
                delay_s += self._busy_until[link] - loop.time()
            else:
                delay_s = math.inf
        if not delay_s:
            self._deliver(link[1], line)
        elif delay_s < math.inf:
            loop.call_later(delay_s, self._deliver, link[1], line)

    def _deliver(self, node: int, line: bytes) -> None:
        if node in self.ready:
            self._pipes[node].write(line)
        elif node in self._early:
            self._early[node].append(line)

    # -- faults

    @contextlib.asynccontextmanager
    async def applied(
        self, kind: str, attributes: Mapping[str, int | float], links: Sequence[Link]
    ) -> AsyncIterator[LinkFault]:
        for link in links:
            if not set(link) <= self._nodes.keys():
                raise ValueError(f"there is no link {link}; the cluster has nodes {list(self._nodes)}")
        fault, severed = LinkFault(kind, tuple(links)), links if kind in SEVERING else ()
        self._faults.append((fault, frozenset(links), attributes))
        self.cuts.add(severed)
        try:
            yield fault
        finally:
            self.cuts.remove(severed)
            self._faults = [active for active in self._faults if active[0] is not fault]
            if not self.messages["nodes"]:
                fault.evidence[NO_TRAFFIC] = 1

    async def clean(self) -> None:
        self._faults.clear()
