"""Carries the messages between Maelstrom nodes, their clients and the services, and applies the network faults.

Invariant: as in Maelstrom, a cut link drops messages, and faults never affect clients or services. A message to a node
that is down is lost. A node gets `init`, and `topology` if it is in use, after every start and before other messages.
It gets those once it has answered, or has itself written to a node.
"""

from __future__ import annotations

import asyncio
import codecs
import contextlib
import itertools
import json
import math
from collections import Counter
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final

from seatrial.env import Rng
from seatrial.harness.cluster.connectivity import Cuts, Link
from seatrial.harness.cluster.links import NO_TRAFFIC, SEVERING, LinkFault, count
from seatrial.harness.cluster.node import Node
from seatrial.harness.drivers.maelstrom.leniency import Leniency
from seatrial.harness.drivers.maelstrom.pipes import Pipes
from seatrial.harness.drivers.maelstrom.services import error, services
from seatrial.harness.workloads import program
from seatrial.harness.workloads.program import Body, ErrorReply, ProgramFailed

TOPOLOGIES: Final = ("grid", "line", "total", "tree", "tree2", "tree3", "tree4")
NO_SUCH_NODE: Final = 1
DISTRIBUTIONS: Final = ("constant", "uniform", "exponential")
_SETUP: Final = ("init", "topology")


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


def _in_grid_order(topology: Mapping[str, Sequence[str]]) -> dict[str, list[str]]:
    """List the neighbors in a grid as Maelstrom does: below, above, right and left."""
    places = {name: place for place, name in enumerate(topology)}

    def direction(name: str, other: str) -> tuple[int, int]:
        return -abs(places[other] - places[name]), -places[other]

    return {name: sorted(others, key=partial(direction, name)) for name, others in topology.items()}


def _is_client(name: str) -> bool:
    return name.startswith("c") and name[1:].isdecimal()


class Router:
    """The network of one cluster. It implements `cluster.LinkControl`.

    Attributes:
        ready: The nodes that are up and have answered their first requests.
        failure: How a node broke the protocol, if one did. No verdict is possible then.
        used_services: The services that have received a request.
    """

    has_clients = False

    def __init__(
        self, nodes: Sequence[Node], rng: Rng, *, latency_s: float, topology: str, distribution: str = "constant"
    ) -> None:
        self.cuts = Cuts()
        self.ready: set[int] = set()
        self.failure: str | None = None
        self.messages = Counter[str]()
        self.leniency = Leniency()
        self.used_services: set[str] = set()
        self._client_numbers = itertools.count()
        self._nodes = {node.id: node for node in nodes}
        self._ids = {name_of(node): node for node in self._nodes}
        self._rng = rng.child("links")
        self.latency_s = latency_s
        self._distribution = distribution
        self._topology = topology_of(topology, list(self._nodes))
        if topology == "grid":
            self._topology = _in_grid_order(self._topology)
        self._uses_topology = False
        self._unlucky: set[str] = set()
        self._services = services(rng, self._unlucky)
        self._message_ids = itertools.count()
        self._requests = Counter[str]()  # the last msg_id of each client
        self._listening: set[int] = set()  # the nodes that get the messages of other nodes
        self._waiting: dict[tuple[str, int], asyncio.Future[Body]] = {}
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
        self._listening.clear()
        for node, pipes in self._pipes.items():
            self._greetings[node].cancel()
            pipes.close()

    # -- requests of clients

    def new_client(self) -> str:
        return f"c{next(self._client_numbers)}"

    async def call(self, source: str, node: int, request: str, fields: Mapping[str, Any], *required: str) -> Body:
        """Send a client's request to a node, and return the reply, which has the fields `required`.

        The caller sets the deadline. Raises ErrorReply or ProgramFailed.
        """
        if self.failure is None:
            if node not in self.ready and request not in _SETUP:
                raise ErrorReply(error(program.UNAVAILABLE, f"node {node} is down"))
            self.leniency.requests[request] += 1
            self._requests[source] += 1
            number = self._requests[source]
            waiting = self._waiting[source, number] = asyncio.get_running_loop().create_future()
            body = {**fields, "type": request, "msg_id": number}
            self._pipes[node].write(self._encode(source, name_of(node), body))
            try:
                reply = program.checked_reply(request, await waiting, *required)
                self.leniency.succeeded(request, reply, required)
                return reply
            except ValueError as problem:
                self._fail(node, problem)
            finally:
                del self._waiting[source, number]
        raise ProgramFailed(self.failure)

    async def send_topology(self) -> None:
        """Tell all nodes their neighbors, now and after each restart."""
        self._uses_topology = True
        fields = {"topology": self._topology}
        await asyncio.gather(*(self.call(self.new_client(), node, "topology", fields) for node in sorted(self.ready)))

    def _await_incarnation(self, node: int) -> None:
        self.ready.discard(node)
        self._listening.discard(node)
        if node in self._pipes:
            self._greetings[node].cancel()
            self._pipes[node].close()
        self._pipes[node] = Pipes(self._nodes[node], partial(self._route, node), partial(self._await_incarnation, node))
        self._greetings[node] = asyncio.create_task(self._greet(node))

    async def _greet(self, node: int) -> None:
        try:
            await self.call(self.new_client(), node, "init", {"node_id": name_of(node), "node_ids": list(self._ids)})
            if self._uses_topology:
                await self.call(self.new_client(), node, "topology", {"topology": self._topology})
        except (ErrorReply, ProgramFailed) as problem:
            self._fail(node, f"answered its first requests with {problem}")
        self.ready.add(node)
        self._listen(node)

    def _listen(self, node: int) -> None:
        self._listening.add(node)
        for line in self._early.pop(node, ()):
            self._pipes[node].write(line)

    def _fail(self, node: int, problem: object) -> None:
        self.failure = self.failure or f"node {node} ({name_of(node)}) {problem}"

    # -- messages of nodes

    def _encode(self, source: str, target: str, body: Body) -> bytes:
        message = {"id": next(self._message_ids), "src": source, "dest": target, "body": body}
        return json.dumps(message, separators=(",", ":"), ensure_ascii=False).encode(errors="backslashreplace") + b"\n"

    def _route(self, node: int, line: bytes) -> None:
        try:
            message = program.decode(line, needs_type=False)
        except ValueError as problem:
            self._fail(node, problem)
            return
        source, target, body = message.get("src"), message.get("dest"), message["body"]
        if not (isinstance(target, str) and isinstance(source, str)):
            self._fail(node, f"sent a message without the names src and dest: {line[:300]!r}")
            return
        if line.startswith(codecs.BOM_UTF8):
            self.leniency.note("rejects a byte-order mark on stdout")
        if message.keys() - {"id", "src", "dest", "body"}:
            self.leniency.note("rejects extra fields beside the body")
        if source not in self._ids and not _is_client(source):
            self.leniency.note("rejects a src that is not a node")
        if _is_client(target):
            self._reply(node, target, body)
        elif target not in self._ids:
            self._after(self._delay_s(), self._serve, self._pipes[node], node, source, target, body)
        elif _is_client(source):  # A request that is forwarded unchanged counts as the client's.
            self._deliver(self._ids[target], self._encode(source, target, body))
        else:
            self._listen(node)  # It may need a peer's reply before it can answer init.
            self._send((node, self._ids[target]), self._encode(source, target, body))

    def _reply(self, node: int, client: str, body: Body) -> None:
        """Complete a client's request. Clients ignore all other messages."""
        if type(number := body.get("in_reply_to")) is int:
            if (waiting := self._waiting.get((client, number))) is not None and not waiting.done():
                waiting.set_result(body)
        elif body.get("type") in [f"{request}_ok" for request in self.leniency.unanswered()]:
            self._fail(node, f"sent a client a message without in_reply_to as an integer: {json.dumps(body):.300}")

    def _serve(self, pipes: Pipes, node: int, source: str, target: str, body: Body) -> None:
        """Answer a request to a service. `pipes` lead to the incarnation of the node that sent it."""
        if service := self._services.get(target):
            self.used_services.add(target)
            reply = service(source, body)
        else:
            self.leniency.note("rejects a dest that is not a node")
            reply = error(NO_SUCH_NODE, f"there is no node {target}")
        if target == "lww-kv":
            self.leniency.note("never merges the replicas of lww-kv, and ignores create_if_not_exists there")
        if reply.get("code") in (program.NOT_SUPPORTED, program.MALFORMED):
            self.leniency.note("sends no error for a request that a service does not understand")
        reply["in_reply_to"] = body.get("msg_id")
        if _is_client(source):
            self._reply(node, source, reply)
        else:
            self.messages["other"] += 2
            self._after(self._delay_s(), pipes.write, self._encode(target, name_of(node), reply))

    @staticmethod
    def _after(delay_s: float, action: Callable[..., None], *arguments: object) -> None:
        if not delay_s:
            action(*arguments)
        elif delay_s < math.inf:
            asyncio.get_running_loop().call_later(delay_s, action, *arguments)

    def _delay_s(self) -> float:
        if self._distribution == "constant":
            return self.latency_s
        draw = self._rng.random()
        return self.latency_s * (2 * draw if self._distribution == "uniform" else -math.log(1 - draw))

    def _send(self, link: Link, line: bytes) -> None:
        self.messages["nodes" if link[0] != link[1] else "other"] += 1
        loop = asyncio.get_running_loop()
        delay_s = self._delay_s()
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
        self._after(delay_s, self._deliver, link[1], line)

    def _deliver(self, node: int, line: bytes) -> None:
        if node in self._listening:
            self._pipes[node].write(line)
        elif node in self._early:
            self._early[node].append(line)

    # -- faults

    def serve_oldest_states(self) -> None:
        """Give each node's next request to seq-kv the oldest allowed state, which Maelstrom leaves to chance."""
        self._unlucky.update(self._ids)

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
