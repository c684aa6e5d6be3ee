"""The `kv-txn` workload: etcd transactions that compare a range of 1,000 keys and put one of them.

The comparison makes each transaction slow to apply, which exposes etcd issue 13766 (3.5.0 to 3.5.2). The consistent
index is persisted before the transaction is applied, so a member that is killed in between skips the entry forever and
serves stale values to linearizable reads. The final reads therefore query every member.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import httpx

from seatrial.checkers.base import Checker
from seatrial.checkers.linear.checker import Linearizability
from seatrial.env import Rng
from seatrial.harness.workloads.base import Client, Completion, Endpoint, Generator, Request, SetupFailed, Unsupported
from seatrial.harness.workloads.detect_protocol import Dialect, find_dialect, with_http
from seatrial.harness.workloads.etcd.client import FILLED, EtcdClient
from seatrial.harness.workloads.etcd.gateway import EtcdError, put_of, transact
from seatrial.harness.workloads.http_outcomes import open_client
from seatrial.harness.workloads.key_scope import ScopedChecker
from seatrial.harness.workloads.node_choice import NodeChoice

PREFIX = "kv-txn."
RANGE_END = "kv-txn/"  # The exclusive end of the range of keys with the workload's prefix.
PUTS_PER_TRANSACTION = 100  # etcd's default limit is 128
READ_SHARE = 0.05
RETRY_S = 0.1


class TxnGenerator:
    """A generator of unique writes to random keys, with occasional reads."""

    def __init__(self, rng: Rng, keys: Sequence[str]) -> None:
        self._rng = rng
        self._keys = keys
        self._values = 0

    def next(self, client: int) -> Request:
        key = self._rng.choice(self._keys)
        if self._rng.chance(READ_SHARE):
            return Request(f="read", key=key)
        self._values += 1
        return Request(f="write", key=key, value=self._values)

    def completed(self, request: Request, completion: Completion) -> None:
        """Do nothing, because no choice depends on a result."""


class TxnWorkload:
    """The `kv-txn` workload. By default it runs 24 clients without a rate limit."""

    name = "kv-txn"

    def __init__(self, *, clients: int = 24, rate: float = 0.0, keys: int = 1000) -> None:
        self.clients = clients
        self.rate = rate
        self._keys = tuple(f"{PREFIX}{number:04}" for number in range(keys))

    async def setup(self, endpoints: Sequence[Endpoint], *, timeout: float) -> None:
        speaking = with_http(endpoints, self.name)
        deadline = asyncio.get_running_loop().time() + timeout
        if await find_dialect(speaking, timeout=timeout) is not Dialect.ETCD:
            raise Unsupported("workload kv-txn requires etcd's HTTP gateway; use the workload kv for this system")
        async with open_client() as http:
            for first in range(0, len(self._keys), PUTS_PER_TRANSACTION):
                await _fill(http, speaking, self._keys[first : first + PUTS_PER_TRANSACTION], deadline)

    def generator(self, rng: Rng) -> Generator:
        return TxnGenerator(rng, self._keys)

    def client(self, endpoints: Sequence[Endpoint], number: int, rng: Rng) -> Client:
        nodes = NodeChoice(with_http(endpoints, self.name), rng.child("nodes"))
        return EtcdClient(nodes, filled=(PREFIX, RANGE_END))

    def final(self, endpoints: Sequence[Endpoint]) -> Sequence[Request]:
        return [Request(f="read", keys=self._keys, node=e.node) for e in with_http(endpoints, self.name)]

    def checkers(self) -> Sequence[Checker]:
        return (ScopedChecker(Linearizability(), self.name, PREFIX),)


async def _fill(http: httpx.AsyncClient, endpoints: Sequence[Endpoint], keys: Sequence[str], deadline: float) -> None:
    """Set the keys to the placeholder value FILLED in one transaction, trying each node until one accepts it."""
    puts = [put_of(key, FILLED) for key in keys]
    last = "the time limit expired before the first attempt"
    loop = asyncio.get_running_loop()
    while loop.time() < deadline:
        for endpoint in endpoints:
            try:
                await transact(http, endpoint.http or "", compare=[], success=puts)
            except (httpx.HTTPError, EtcdError) as error:
                last = f"node {endpoint.node}: {type(error).__name__}: {error}"
            else:
                return
        await asyncio.sleep(RETRY_S)
    raise SetupFailed(f"the initial keys, starting at {keys[0]}, could not be written before the setup timeout; {last}")
