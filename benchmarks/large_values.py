"""Small writes beside a large state: latency and leaders while values of 1 MB are written and snapshots made of them.

Three nodes; one client puts a small value on its leader again and again, in four phases:
  idle         nobody else writes
  two keys     two clients write values of 1 MB on the same two keys: what moving them costs without a large state
  new          the two write --values keys: the state grows, and with it the snapshots
  overwritten  they write each key once more
The figures to compare are the ratios of one run, to its idle phase and to its phase of two keys: other programs on the
machine slow all phases down alike.
Usage: python benchmarks/large_values.py [--values 500] [--durability fsync|os]
"""

from __future__ import annotations

import argparse
import asyncio
import os
import statistics
import time
from collections.abc import Callable, Coroutine, Iterable, Iterator

import httpx

from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.environments.spawn import spawn_cluster

VALUE = os.urandom(1 << 20)
IDLE_S = 5.0
PAUSE_S = 0.01  # between two small writes


async def put(client: httpx.AsyncClient, url: str, value: bytes) -> int:
    return (await client.put(url, content=value, timeout=30)).status_code


async def small_writes(url: str, until: asyncio.Task[None]) -> tuple[list[float], int]:
    """How long each took, in seconds, one after the other; and how many were refused."""
    took, refused = list[float](), 0
    async with httpx.AsyncClient(trust_env=False) as client:
        while not until.done():
            begun = time.perf_counter()
            refused += await put(client, f"{url}/small", b"x") != 200
            took.append(time.perf_counter() - begun)
            await asyncio.sleep(PAUSE_S)
    return took, refused


async def large_writes(url: str, keys: Iterable[int]) -> None:
    """By two clients, which share the keys."""
    left: Iterator[int] = iter(keys)

    async def one() -> None:
        async with httpx.AsyncClient(trust_env=False) as client:
            for key in left:
                await put(client, f"{url}/large-{key}", VALUE)

    await asyncio.gather(one(), one())


async def leader_and_term(cluster: Cluster) -> tuple[int, int]:
    leader = await cluster.wait_for_leader(timeout=30, group="kv")
    async with httpx.AsyncClient(trust_env=False) as client:
        info = (await client.get(f"{cluster.addresses(leader).http}/api/v1/raft/info", timeout=30)).json()
    return leader, next(group["term"] for group in info["groups"] if group["group"] == "kv")


async def run(values: int, durability: str) -> None:
    spec = ClusterSpec(nodes=3, links=False, options={"durability": durability})
    async with spawn_cluster(spec) as cluster:
        await cluster.wait_for_consensus(timeout=30)
        phases: dict[str, Callable[[str], Coroutine[None, None, None]]] = {
            "idle": lambda url: asyncio.sleep(IDLE_S),
            "two keys": lambda url: large_writes(url, [number % 2 for number in range(100)]),
            "new": lambda url: large_writes(url, range(values)),
            "overwritten": lambda url: large_writes(url, range(values)),
        }
        before = list[float]()  # the p99 of the phases that the others are compared with
        for name, phase in phases.items():
            leader, term = await leader_and_term(cluster)
            url = f"{cluster.addresses(leader).http}/api/v1/kv"
            took, refused = await small_writes(url, asyncio.create_task(phase(url)))
            p50, p99 = statistics.median(took) * 1000, sorted(took)[len(took) * 99 // 100] * 1000
            ratios = "  ".join(f"{p99 / other:.1f} × {of}" for of, other in zip(phases, before, strict=False))
            before = [*before, p99][:2]
            terms = (await leader_and_term(cluster))[1] - term
            print(
                f"large-values {name:11}: {len(took)} small writes, {refused} refused"
                f"  p50 {p50:.1f} ms  p99 {p99:.1f} ms  new terms {terms}  {ratios}",
                flush=True,
            )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--values", type=int, default=500)
    parser.add_argument("--durability", choices=("fsync", "os"), default="os")
    options = parser.parse_args()
    asyncio.run(run(options.values, options.durability))


if __name__ == "__main__":
    main()
