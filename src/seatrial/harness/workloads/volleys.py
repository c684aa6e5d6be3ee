"""Sends volleys: a few register operations that arrive together, mostly at one key of one node.

A race between threads needs such requests, and the ordinary load rarely has them. Nothing else is sent until a volley
has been answered, so no later request can wake a thread that has missed its wake-up.

Invariant: every choice comes from the given random stream.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from seatrial.env import Rng
from seatrial.harness.workloads.base import Client, Completion, Endpoint, Request
from seatrial.harness.workloads.kv_api import NO_VERSION
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.harness.workloads.recorder import Recorder
from seatrial.harness.workloads.runner import attempt
from seatrial.history import Json, OpType

CLIENT_COUNTS: Final = (2, 2, 3, 3, 4, 6)
INSERT: Final = "insert"  # a write to a key of its own
RESENT: Final = "resent"  # a write that its session sends several times
COPY_COUNTS: Final = (2, 3, 4)
Series = Sequence[str]
# A volley has one of these mixes. Its first client performs the first series, and each other one any of the rest.
MIXES: Final[Sequence[Sequence[Series]]] = (
    [["write"], ["write"]],
    [["write", "write"], ["write"], ["write", "read"]],
    [["write"], ["read"], ["read", "read"]],
    [["write", "read"], ["read"]],
    [["read", "write"], ["write", "read"], ["read"]],
    [["cas"], ["cas"]],
    [["cas", "read"], ["cas"], ["write"], ["read"]],
    [[INSERT], [INSERT], [INSERT, "read"]],
    [[INSERT, INSERT], [INSERT], ["write"], ["read"], ["cas"]],
    [[RESENT, "write"], ["read"]],
    [[RESENT, RESENT], ["read"]],
)
ONLY_INSERTS: Final[Sequence[Series]] = [[INSERT], [INSERT]]
NEW_KEY_CHANCE: Final = 0.6  # A key that is left alone still shows its damage after a restart.
NEW_KEY_CHANCE_IF_OVERWRITING: Final = 0.03
OLD_KEY_CHANCE: Final = 0.4  # Such a key may have left a cache.
OTHER_NODE_CHANCE: Final = 0.3
SPREAD_CHANCE: Final = 0.15  # Each client of the volley picks its own node.
DELAYS_S: Final = (0, 0, 0.002, 0.01)  # The clients of a volley start within one of these times.
ERROR_PAUSE_S: Final = 0.1


class Volleys:
    """The volleys of one workload. If `overwrites`, they add few keys. `in_flight` holds the unanswered requests."""

    def __init__(
        self, workload: KvWorkload, endpoints: Sequence[Endpoint], record: Recorder, rng: Rng, *, overwrites: bool
    ) -> None:
        self.in_flight: list[Request] = []
        self._workload = workload
        self._endpoints = endpoints
        self._record = record
        self._rng = rng
        self._overwrites = overwrites
        self._nodes = workload.addressed_nodes(endpoints)
        self._writer = self._nodes[0]  # the node that accepted the last write
        self._has_cas = True  # until a response shows that the nodes do not support compare-and-set
        self._has_failed = False  # whether a request of the latest volley has failed
        self._latest: dict[str, Json] = {}  # the last value that a client saw or wrote, for each key of a volley
        self._key = ""
        # The numbers are above those of the ordinary clients. They are odd, because only clients with even numbers get
        # a session and so retry their writes.
        numbers = [2 * (workload.clients + index) + 1 for index in range(max(CLIENT_COUNTS))]
        self._clients = [workload.client(endpoints, number, rng.child(f"client {number}")) for number in numbers]
        # The id under which each client appears in the history.
        self._history_ids = {client: record.new_client() for client in self._clients}
        self._idle: dict[Client, None] = {}  # the clients that have ended their series, and may be connected
        self._disconnecting = asyncio.Lock()

    async def close(self) -> None:
        await asyncio.gather(*(client.close() for client in self._clients))

    async def disconnect_idle(self) -> None:
        """Close the idle clients' connections. They may occupy the workers for which the other clients are waiting."""
        async with self._disconnecting:
            while self._idle:
                client, _ = self._idle.popitem()
                self._history_ids[client] = self._record.new_client()
                await client.reconnect()

    async def send(self) -> None:
        """Send one volley, and wait for its responses.

        In a volley, a few clients start nearly at once, mostly on one key and node. Each performs a short series of
        operations from a randomly chosen mix. The first client gets the mix's first series, and the others any other.
        """
        rng = self._rng
        mix = self._choose_mix()
        key, node = self._choose_key(), self._choose_node()
        has_node_per_client = rng.chance(SPREAD_CHANCE)
        start_delay_s_max = rng.choice(DELAYS_S)
        self._has_failed = False  # Any request below that fails sets it.
        first_series, *other_series = mix
        if first_series[0] == "cas" and self._latest.get(key) is None:  # A compare-and-set needs a known value.
            await self._perform_series(self._clients[0], ["write"], key, node)
        client_count = rng.choice(CLIENT_COUNTS)
        series_of_clients = [first_series, *(rng.choice(other_series) for _ in range(client_count - 1))]
        async with asyncio.TaskGroup() as group:
            for client, series in zip(self._clients, series_of_clients, strict=False):
                client_node = self._choose_node() if has_node_per_client else node
                delay_s = rng.uniform(0, start_delay_s_max)
                group.create_task(self._perform_series(client, series, key, client_node, delay_s))
        uses_shared_key = any(series[0] != INSERT for series in mix)  # An insert moves its series to a new key.
        if self._has_failed:
            await asyncio.sleep(ERROR_PAUSE_S)
        elif uses_shared_key and key in self._latest:  # A final read shows which write came last.
            await self._perform_series(self._clients[0], ["read"], key, self._choose_node())

    def _choose_mix(self) -> Sequence[Series]:
        """Return a random one of the mixes that suit the workload."""
        if not self._workload.reads:
            return ONLY_INSERTS
        return self._rng.choice([mix for mix in MIXES if self._suits(mix)])

    def _suits(self, mix: Sequence[Series]) -> bool:
        """Return whether a mix (a series of operations for each client) suits this workload and system.

        The mix's very first operation shows what it tests, so only that one is examined.
        """
        first_series = mix[0]
        operation = first_series[0]
        if operation == INSERT:  # An insert adds a key, but overwriting volleys are meant to keep to a few keys.
            return not self._overwrites
        if operation == RESENT:  # Sending a write twice is safe only if the system deduplicates a session's retries.
            return self._workload.retries_across_failovers(self._endpoints)
        if operation == "cas":
            return self._has_cas and self._workload.registers.has_cas
        return True

    def _choose_key(self) -> str:
        """Return the key for the next volley: at random a new one, an earlier one, or the same as last time."""
        chance = NEW_KEY_CHANCE_IF_OVERWRITING if self._overwrites else NEW_KEY_CHANCE
        if self._workload.reads and (not self._latest or self._rng.chance(chance)):
            # The write is not sent. Building it reserves an unused key.
            self._key = self._workload.registers.single_write(None).key or ""
        elif self._latest and self._rng.chance(OLD_KEY_CHANCE):
            self._key = self._rng.choice(list(self._latest))
        return self._key

    def _choose_node(self) -> int | None:
        """Return the node for the next requests, which is usually the one that accepted the last write.

        It is a random node after a failure, and occasionally also otherwise if followers serve clients.
        """
        tries_any_node = not self._workload.is_leader_only and self._rng.chance(OTHER_NODE_CHANCE)
        if tries_any_node or self._has_failed:
            return self._rng.choice(self._nodes)
        return self._writer

    async def _perform_series(
        self, client: Client, series: Series, key: str, node: int | None, delay_s: float = 0
    ) -> None:
        """Perform a series of operations in order, after a delay. Those after an insert use the inserted key.

        A RESENT write is sent by several clients of one session at once. The series continues after the first
        acknowledgement, but this method also waits for the other copies.
        """
        async with self._disconnecting:
            self._idle.pop(client, None)
        await asyncio.sleep(delay_s)
        async with asyncio.TaskGroup() as copies:
            for operation in series:
                request = self._request(operation, key, node)
                key = request.key or ""
                sender = _Resending(self._clients_of_one_session(), copies) if operation == RESENT else client
                await self._perform(sender, request)
        self._idle[client] = None

    def _request(self, name: str, key: str, node: int | None) -> Request:
        """Build the request for an operation of a series. A compare-and-set that is not possible becomes a write."""
        registers = self._workload.registers
        if name == INSERT:
            return registers.single_write(node)
        if name == "read":
            return Request("read", key, node=node)
        if name == "cas" and self._has_cas and registers.has_cas and self._latest.get(key) is not None:
            return Request("cas", key, [self._latest[key], registers.fresh_value()], node)
        return Request("write", key, registers.fresh_value(), node)

    def _clients_of_one_session(self) -> list[Client]:
        """Return a few clients that share a new session. They do so because they get identical random streams."""
        stream_name = f"session {self._record.events}"  # The number of events so far makes the name a new one.
        number = 0  # Only a client with an even number has a session.
        count = self._rng.choice(COPY_COUNTS)
        return [self._workload.client(self._endpoints, number, self._rng.child(stream_name)) for _ in range(count)]

    async def _perform(self, client: Client, request: Request) -> None:
        """Perform a request and record it in the history.

        After an unknown outcome the request may still take effect, so the client continues under a new id.
        """
        # The id is taken out, and put back only after a definite outcome. A temporary client always gets a new one.
        history_id = self._history_ids.pop(client) if client in self._history_ids else self._record.new_client()
        self.in_flight.append(request)
        try:
            completion = await attempt(client, request, self._record, history_id)
        finally:
            self.in_flight.remove(request)
        self._workload.registers.completed(request, completion)
        self._learn(request, completion)
        if completion.type is OpType.INFO:
            await client.reconnect()
        elif client in self._clients:  # It is not a temporary one.
            self._history_ids[client] = history_id

    def _learn(self, request: Request, completion: Completion) -> None:
        """Update the state that guides later requests: the support for cas, the latest values and the node to use."""
        is_ok = completion.type is OpType.OK
        is_cas_mismatch = completion.error == "mismatch"  # This is a normal response, and not a failure of the node.
        if completion.error == NO_VERSION:  # The nodes do not report the versions that a compare-and-set needs.
            self._has_cas = False
        elif not is_ok and not is_cas_mismatch:
            self._has_failed = True
            self._writer = self._rng.choice(self._nodes)
        elif is_ok and self._workload.reads:  # A workload without reads only inserts, and never returns to a key.
            # The value of a cas is the pair [old, new].
            stored = completion.value[1] if request.f == "cas" else completion.value
            self._latest[request.key or ""] = stored
            if request.f != "read" and completion.node in self._nodes:
                self._writer = completion.node


class _Resending:
    """A client that sends one write through several clients of a session at once, as if a proxy had duplicated it.

    The first acknowledgement completes the write, so the other copies must have no effect. `copies` awaits those.
    """

    def __init__(self, session: Sequence[Client], copies: asyncio.TaskGroup) -> None:
        self._session = session
        self._copies = copies

    async def perform(self, request: Request) -> Completion:
        """Send all copies, and return the first acknowledgement. Without one, the outcome is unknown."""
        tasks = [self._copies.create_task(_once(client, request)) for client in self._session]
        for outcome in asyncio.as_completed(tasks):
            if (completion := await outcome).type is OpType.OK:
                return completion
        return replace(completion, type=OpType.INFO)  # This keeps the error of the copy that ended last.

    async def reconnect(self) -> None:
        """Each copy has closed its client."""

    async def close(self) -> None:
        """Each copy has closed its client."""


async def _once(client: Client, request: Request) -> Completion:
    try:
        return await client.perform(request)
    finally:
        await client.close()
