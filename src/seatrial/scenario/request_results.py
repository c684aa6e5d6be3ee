"""Reads the effects of an application's requests, and waits until no more are to be expected."""

from __future__ import annotations

import asyncio
import inspect
import re
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.local.cluster import ProcessCluster
from seatrial.scenario.application_shape import Shape, as_id
from seatrial.scenario.primary import primary_of
from seatrial.scenario.waiting import retry

PAUSE_S: Final = 0.25
QUERY_TIMEOUT_S: Final = 60.0
IDLE_S: Final = 1.0  # A job can be invisible for a moment while it moves from one state to the next.
CHANGING_S_MAX: Final = 600.0  # in addition to `settle_s`
_SQL: Final = re.compile(r"\W*(?:select|with|table|values)\b", re.I)


@dataclass(frozen=True, slots=True)
class Outcome:
    """The number of effects of each request, and the amount of unfinished work if the test can tell."""

    effects: Counter[str]
    pending: int | None = None


async def read_outcome(cluster: Cluster, shape: Shape) -> Outcome:
    """Raises ValueError for an invalid query, and ClusterError if the database does not answer."""
    # In this order, a job that finishes in between is not taken for lost.
    pending = None if shape.pending is None else _as_count(await _evaluate(cluster, shape.pending))
    return Outcome(Counter(map(as_id, await _evaluate(cluster, shape.results))), pending)


async def settled_outcome(cluster: Cluster, shape: Shape, is_decided: Callable[[Outcome], bool]) -> Outcome:
    """Read until nothing has changed for `settle_s`, no work is pending, or waiting cannot change the verdict."""
    outcome = await read_outcome(cluster, shape)
    if not callable(shape.results) and not isinstance(shape.results, str):
        return outcome
    now = asyncio.get_running_loop().time
    began = changed = read = now()
    while not is_decided(outcome):
        quiet_s = min(IDLE_S, shape.settle_s) if outcome.pending == 0 else shape.settle_s
        if read - changed >= quiet_s:
            break
        if changed - began > CHANGING_S_MAX:
            raise ClusterError(f"`results` or `pending` still changed {CHANGING_S_MAX:g} s after the last request")
        await asyncio.sleep(PAUSE_S)
        read = now()
        previous = outcome
        outcome = await read_outcome(cluster, shape)
        if outcome != previous:
            changed = now()
    return outcome


def _as_count(value: Any) -> int:
    if not as_id(value).isdecimal():
        raise ValueError(f"`pending` must return one number, as `SELECT count(*) ...` does, not {as_id(value)[:80]}")
    return int(as_id(value))


async def _evaluate(cluster: Cluster, source: Any) -> Any:
    """Return the value of a query, a function or a list."""

    def call() -> Any:
        value = source()
        # A cursor may only be usable in its own thread.
        return value if inspect.isawaitable(value) or isinstance(value, int) else list(value)

    if isinstance(source, str):
        return await retry(lambda: _select(cluster, source), ClusterError, QUERY_TIMEOUT_S, pause=PAUSE_S)
    value = await asyncio.to_thread(call) if callable(source) else source
    return await value if inspect.isawaitable(value) else value


async def _select(cluster: Cluster, query: str) -> Sequence[Any]:
    try:
        return await asyncio.wait_for(_ask_database(cluster, query), QUERY_TIMEOUT_S)
    except (ValueError, ClusterError):
        raise
    except Exception as error:
        raise ClusterError(f"the query {query!r} got no response: {error!r}") from error


async def _ask_database(cluster: Cluster, query: str) -> Sequence[Any]:
    """Run a query on the primary, bypassing the proxies."""
    for proxy in cluster.database_proxies:
        if proxy.select and proxy.speaks_sql == bool(_SQL.match(query)):
            return await proxy.select(query)
    if not cluster.driver.implements("select"):
        raise ValueError(f"{cluster.driver.name} cannot run SQL; pass a function or a list as `results`")
    assert isinstance(cluster, ProcessCluster), "only real processes run SQL"
    node = cluster.nodes[0] if len(cluster.nodes) == 1 else await primary_of(cluster)
    if node is None:
        raise ClusterError("there is no primary for the query of `results`")
    return await cluster.driver.select(next(place for place in cluster.places if place.id == node), query)
