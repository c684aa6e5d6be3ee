"""What it costs to be ready for faults of disks, clocks and resources: writes a second, against a cluster that is not.

The clusters live side by side and are written to in short turns, so that a change of the machine's speed hits all.
Usage: python benchmarks/readiness.py [--turns 40] [--systems own,etcd]
"""

from __future__ import annotations

import argparse
import asyncio
import statistics
import time
from collections import Counter
from contextlib import AsyncExitStack, closing
from http.client import HTTPConnection

from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.errors import CannotRunHere
from seatrial.harness.cluster.machine_faults import NEEDS
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.environments.local.machine_faults import machine_lacks, needed_at_start
from seatrial.harness.environments.spawn import spawn_cluster

WRITERS = 4
TURN_S = 0.3
PUT = {"own": ("PUT", "/api/v1/kv/a", b"1"), "etcd": ("POST", "/v3/kv/put", b'{"key": "YQ==", "value": "MQ=="}')}
PLAIN, HEALED = "plain", "after a disk fault on every node"


def write(system: str, address: str) -> float:
    """Acknowledged writes a second, of one client in one turn."""
    began, count = time.perf_counter(), 0
    with closing(HTTPConnection(address.removeprefix("http://"), timeout=20)) as connection:
        while (seconds := time.perf_counter() - began) < TURN_S:
            connection.request(*PUT[system])
            answer = connection.getresponse()
            answer.read()
            count += answer.status == 200
    return count / seconds


async def turn(system: str, cluster: Cluster) -> float:
    leader = await cluster.wait_for_leader(timeout=20, group="kv" if system == "own" else None)
    address = str(cluster.addresses(leader).http)
    return sum(await asyncio.gather(*(asyncio.to_thread(write, system, address) for _ in range(WRITERS))))


async def compare(system: str, turns: int) -> None:
    if reason := machine_lacks("disks"):
        raise CannotRunHere(reason)
    ready = needed_at_start(NEEDS.keys() - {"images"})  # as `seatrial run` starts it
    kinds = {PLAIN: set(), "ready for every fault": ready, HEALED: ready, 'needs=["power"]': {"power"}}
    async with AsyncExitStack() as stack:
        clusters = {
            name: await stack.enter_async_context(spawn_cluster(ClusterSpec(system=system, links=False, needs=needs)))
            for name, needs in kinds.items()
        }
        for node in clusters[HEALED].nodes:
            async with clusters[HEALED].machines.slow_disk(node, 1, Counter()):
                pass
        rates = [{name: await turn(system, cluster) for name, cluster in clusters.items()} for _ in range(turns)]
    for name in kinds:
        low, middle, high = statistics.quantiles(one[name] / one[PLAIN] for one in rates if one[PLAIN])
        rate = statistics.median(one[name] for one in rates)
        print(f"{system:5} {name:33} {rate:6,.0f} writes/s, {middle:.2f} of plain (quartiles {low:.2f}, {high:.2f})")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--turns", type=int, default=40)
    parser.add_argument("--systems", default="own,etcd")
    options = parser.parse_args()
    for system in options.systems.split(","):
        try:
            asyncio.run(compare(system, options.turns))
        except CannotRunHere as error:
            print(f"{system:5} not run: {error}")


if __name__ == "__main__":
    main()
