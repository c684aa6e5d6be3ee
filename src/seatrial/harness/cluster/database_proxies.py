"""Controls the proxies that read a database's protocol: observes the commits that pass them, and applies toxics.

A transaction is known by its name, which consists of its statements without their values.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from itertools import count
from typing import Any, Final

from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.proxy.client import ProxyClient, ProxyError
from seatrial.lifetimes.cancellation import run_shielded

_TOXIC_NUMBERS: Final = count(1)


@dataclass(frozen=True, slots=True, kw_only=True)
class DatabaseProxy:
    """A proxy between applications and a database.

    Attributes:
        protocol: "postgres", "mysql" or "redis".
        node: The node behind the proxy. If the database is not a node, faults apply to it whatever their target is.
        service: The name of the Compose service behind the proxy.
        select: Runs a read-only query on a database that is not a node. It raises ValueError for an invalid query.
    """

    server: ProxyClient
    name: str
    protocol: str
    node: int | None = None
    service: str = ""
    select: Callable[[str], Awaitable[Sequence[Any]]] | None = None

    @property
    def speaks_sql(self) -> bool:
        return self.protocol != "redis"


@dataclass(slots=True)
class CommitToxic:
    """One toxic on several proxies, and its evidence as of the last `refresh`."""

    proxies: Sequence[DatabaseProxy]
    name: str
    hits: Counter[str] = field(default_factory=Counter)  # by the transaction's name
    connections_unreadable: int = 0

    async def refresh(self) -> None:
        counters = await _counters(self.proxies)
        self.hits = _total(one["transactions_hit"].get(self.name, {}) for one in counters)
        totals = _total(one["toxics"].get(self.name, {}) for one in counters)
        self.connections_unreadable = totals["connections_unreadable"]

    async def stop_hitting(self) -> None:
        """Let further commits pass, but keep holding those that the toxic has delayed."""
        await _all(proxy.server.update_toxic(proxy.name, self.name, {"count": 0}) for proxy in self.proxies)

    async def remove(self) -> None:
        await _all(map(self._remove_from, self.proxies))
        await self.refresh()

    async def _remove_from(self, proxy: DatabaseProxy) -> None:
        try:
            await proxy.server.remove_toxic(proxy.name, self.name)
        except ProxyError as error:
            if error.status != 404:  # Healing the whole cluster also removes it.
                raise


@asynccontextmanager
async def commit_toxic(
    proxies: Sequence[DatabaseProxy], kind: str, attributes: Mapping[str, Any]
) -> AsyncIterator[CommitToxic]:
    """Apply a toxic during the block. Its evidence is complete afterwards. Raises ClusterError."""
    toxic = CommitToxic(proxies, f"{kind}-{next(_TOXIC_NUMBERS)}")
    try:
        await _all(
            proxy.server.add_toxic(proxy.name, kind, "upstream", attributes, name=toxic.name, caller=None)
            for proxy in proxies
        )
        yield toxic
    finally:
        await run_shielded(toxic.remove())


async def watch_commits(proxies: Sequence[DatabaseProxy], *, is_on: bool) -> None:
    """Start or stop counting the commits that wrote. Raises ClusterError."""
    await _all(proxy.server.watch_commits(proxy.name, is_on) for proxy in proxies)


async def commit_counts(proxies: Sequence[DatabaseProxy]) -> Counter[str]:
    """Return how often each transaction was seen to commit, in the order of their first commits."""
    return _total(counters.get("commits", {}) for counters in await _counters(proxies))


async def _counters(proxies: Sequence[DatabaseProxy]) -> list[dict[str, Any]]:
    return await _all(proxy.server.counters(proxy.name) for proxy in proxies)


def _total(parts: Iterable[Mapping[str, int]]) -> Counter[str]:
    return sum(map(Counter, parts), Counter())


async def _all(requests: Iterable[Awaitable[Any]]) -> list[Any]:
    results = await asyncio.gather(*requests, return_exceptions=True)
    for result in results:
        if isinstance(result, BaseException):
            raise ClusterError(f"a request to the proxy failed: {result}") from result
    return results
