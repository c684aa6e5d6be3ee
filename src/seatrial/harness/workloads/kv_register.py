"""The workload `kv`: read, write and compare-and-set over registers that rotate, on our HTTP API or on etcd; and `set`,
which writes each register once, so that no later write hides that one was lost.

Values are unique integers.  Where the system says that it knows sessions, half of the clients send a write that nobody
answered again under theirs; otherwise no write is sent twice.  At the end every register is read, linearizably, from
every node.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from seatrial.checkers.base import Checker
from seatrial.checkers.linear.checker import Linearizability
from seatrial.env import Rng
from seatrial.harness.workloads.base import Client, Endpoint, Generator, Request
from seatrial.harness.workloads.detect_protocol import Dialect, compares_versions, find_dialect, with_http
from seatrial.harness.workloads.etcd.client import EtcdClient
from seatrial.harness.workloads.generators import READ, RegisterGenerator
from seatrial.harness.workloads.http_outcomes import open_client
from seatrial.harness.workloads.key_scope import ScopedChecker
from seatrial.harness.workloads.kv_client import KvClient
from seatrial.harness.workloads.node_choice import NodeChoice

PREFIX = "kv."
SET: Mapping[str, Any] = {"name": "set", "prefix": "set.", "active": 1, "per_key": 1, "reads": 0.0, "rate": 100.0}


class KvWorkload:
    """Registers behind HTTP; which client is used is found out at set-up.

    `open_http` opens the HTTP client of our own API's clients: httpx's, or one that answers and raises as it does.
    `prefix`: of its keys.  `dialect`: what the nodes speak, where that is known; else they are asked.  `reads`: the
    share of reads while it runs.
    """

    def __init__(
        self,
        *,
        clients: int = 12,
        rate: float = 300.0,
        active: int = 5,
        per_key: int = 300,
        open_http: Callable[[], Any] = open_client,
        name: str = "kv",
        prefix: str = PREFIX,
        reads: float = READ,
        dialect: Dialect | None = None,
    ) -> None:
        self.name = name
        self.clients = clients
        self.rate = rate
        self._active = active
        self._per_key = per_key
        self._open_http = open_http
        self._prefix = prefix
        self._reads = reads
        self._dialect = dialect
        self._compares = True
        self._generator: RegisterGenerator | None = None

    async def setup(self, endpoints: Sequence[Endpoint], *, timeout: float) -> None:
        speaking = with_http(endpoints, self.name)
        if self._dialect is None:
            self._dialect = await find_dialect(speaking, timeout=timeout)
            if self._dialect is Dialect.SEATRIAL:
                key = f"{self._prefix}compares"  # no generator names it
                self._compares = await compares_versions(speaking, key, timeout=timeout)

    def generator(self, rng: Rng) -> Generator:
        self._generator = RegisterGenerator(
            rng, prefix=self._prefix, active=self._active, per_key=self._per_key, reads=self._reads, sets_aside=True
        )
        return self._generator

    def client(self, endpoints: Sequence[Endpoint], number: int, rng: Rng) -> Client:
        assert self._dialect is not None, "set-up finds out what the nodes speak"
        speaking = with_http(endpoints, self.name)
        nodes = NodeChoice(speaking, rng.child("nodes"))
        if self._dialect is Dialect.ETCD:
            return EtcdClient(nodes)
        session = number % 2 == 0 and all(endpoint.sessions for endpoint in speaking)
        return KvClient(nodes, rng, session=session, compares=self._compares, open_http=self._open_http)

    def final(self, endpoints: Sequence[Endpoint]) -> Sequence[Request]:
        keys = self._generator.keys if self._generator is not None else ()
        nodes = [endpoint.node for endpoint in with_http(endpoints, self.name)]
        return [Request(f="read", key=key, node=node) for key in keys for node in nodes]

    def checkers(self) -> Sequence[Checker]:
        return (ScopedChecker(Linearizability(), self.name, self._prefix),)
