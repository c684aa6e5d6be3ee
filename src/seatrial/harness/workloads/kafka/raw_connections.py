"""Connections for clients that build their own requests. A request tries node after node until one serves it.

The only metadata kept is which node responded last. Occasionally another node is tried first, as a client with stale
metadata would, so that deposed leaders and coordinators receive requests too.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any, Final, TypeAlias

from aiokafka.conn import AIOKafkaConnection, create_conn
from aiokafka.protocol.coordination import FindCoordinatorRequest

from seatrial.env import Rng
from seatrial.harness.workloads.kafka.aiokafka_clients import CLIENT_ERRORS, format_error
from seatrial.harness.workloads.kafka.fixed_requests import error_code
from seatrial.inputs.addresses import parse_address

# The destination of a request: one of the four kinds below, and the group, transactional ID or partition.
Place: TypeAlias = tuple[int, str]
GROUP: Final = 0  # GROUP and TRANSACTION have the values of FindCoordinator's key types.
TRANSACTION: Final = 1
PARTITION: Final = 2
ANY_NODE: Final = 3

REQUEST_TIMED_OUT: Final = 7
# No such partition yet, no leader, not the leader, timed out; coordinator loading, absent, elsewhere; too few replicas;
# concurrent transactions; storage error; offset not available, not stable.
RETRIABLE: Final = frozenset({3, 5, 6, REQUEST_TIMED_OUT, 14, 15, 16, 19, 20, 51, 56, 78, 88})
AT_THE_SAME_NODE: Final = frozenset({51, 88})
RETRY_S: Final = 0.025
ELSEWHERE: Final = 0.05  # fraction of requests that go to a random node first


class RawConnections:
    """A pool of Kafka connections, each of which carries one request at a time.

    `unanswered` counts the requests that timed out or got no response, and so may still take effect.
    """

    def __init__(self, servers: Sequence[str], name: str, rng: Rng, *, answer_s: float) -> None:
        self.unanswered = 0
        self.last_error = ""
        self._servers = list(servers)
        self._name = name
        self._rng = rng
        self._answer_s = answer_s
        self._open: dict[int, AIOKafkaConnection] = {}
        self._served_by: dict[Place, int] = {}

    async def ask(self, place: Place, request: Any) -> Any:
        """Send a request and return the response, retrying after every retriable error.

        `place` is the destination, such as a partition or a coordinator. Nodes are tried in turn until one serves it.
        There is no overall timeout, so the caller must set one.
        """
        kind, key = place
        if kind in (GROUP, TRANSACTION) and place not in self._served_by:
            # The first FindCoordinator makes the cluster create the coordinator.
            await self.ask((ANY_NODE, ""), FindCoordinatorRequest(key, kind))
        if place not in self._served_by or self._rng.chance(ELSEWHERE):
            self._served_by[place] = self._any()
        while True:
            response = await self.ask_once(request, self._served_by[place])
            code = REQUEST_TIMED_OUT if response is None else error_code(response)
            if code not in RETRIABLE:
                return response
            if code == REQUEST_TIMED_OUT:
                self._move_on([one for one, server in self._served_by.items() if server == self._served_by[place]])
            elif code not in AT_THE_SAME_NODE:
                self._move_on([place])
            await asyncio.sleep(RETRY_S)

    def _move_on(self, places: Sequence[Place]) -> None:
        for place in places:
            self._served_by[place] = (self._served_by[place] + 1) % len(self._servers)

    def served_by(self, place: Place) -> int | None:
        """Return the index of the server that is believed to serve `place` (a partition or coordinator), or None."""
        return self._served_by.get(place)

    async def ask_once(self, request: Any, server: int | None = None) -> Any:
        """Send the request to this server, or to a random one. Return None if there is no response in time."""
        server = self._any() if server is None else server
        connection = self._open.pop(server, None)
        try:
            async with asyncio.timeout(self._answer_s):
                if connection is None or not connection.connected():
                    host, port = parse_address(self._servers[server])
                    connection = await create_conn(host, port, client_id=self._name)
                self.unanswered += 1
                response = await connection.send(request)
            self._open.setdefault(server, connection)
        except CLIENT_ERRORS as error:
            self.last_error = f"{self._servers[server]}: {format_error(error)}"
            return None
        finally:
            if connection is not None and self._open.get(server) is not connection:
                connection.close()
        code = error_code(response)
        if code != REQUEST_TIMED_OUT:
            self.unanswered -= 1
        if code:
            self.last_error = f"{self._servers[server]}: error {code} for a request with API key {response.API_KEY}"
        return response

    def _any(self) -> int:
        return self._rng.integer(0, len(self._servers) - 1)

    def close(self) -> None:
        while self._open:
            self._open.popitem()[1].close()
