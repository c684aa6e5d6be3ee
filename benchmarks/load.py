"""Measures the harness's highest rate against etcd, relative to a bare asyncio client loop that records nothing.

Both run 16 clients with the same mix of requests against the same cluster, in alternating turns.
Usage: python benchmarks/load.py [--turns 7] [--nodes 1]
"""

from __future__ import annotations

import argparse
import asyncio
import json
import statistics
import tempfile
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from random import Random

from seatrial.env import RealClock, Rng
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.environments.spawn import spawn_cluster
from seatrial.harness.output.rundir import RecordWriter
from seatrial.harness.trial.live.phases import endpoints_of
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.workloads.base import Endpoint
from seatrial.harness.workloads.generators import READ
from seatrial.harness.workloads.recorder import Recorder
from seatrial.harness.workloads.runner import run_workload
from seatrial.history import OpType
from seatrial.inputs.addresses import parse_address
from seatrial.lifetimes import cancellation

CLIENTS = 16
TURN_S = 2.0


def request(path: str, body: dict[str, str]) -> bytes:
    content = json.dumps(body)
    return f"POST /v3/kv/{path} HTTP/1.1\r\nhost: etcd\r\ncontent-length: {len(content)}\r\n\r\n{content}".encode()


async def bare_rate(endpoints: Sequence[Endpoint]) -> float:
    """Return the operations per second of clients that send prepared bytes over persistent connections."""
    read, write = request("range", {"key": "YQ=="}), request("put", {"key": "YQ==", "value": "MQ=="})
    now = asyncio.get_running_loop().time
    end = now() + TURN_S

    async def client(number: int) -> int:
        address = parse_address(str(endpoints[number % len(endpoints)].http).removeprefix("http://"))
        reader, writer = await asyncio.open_connection(*address)
        count, random = 0, Random(number)
        with closing(writer):
            while now() < end:
                writer.write(read if random.random() < READ else write)
                head = (await reader.readuntil(b"\r\n\r\n")).lower()
                await reader.readexactly(int(head.partition(b"content-length:")[2].split()[0]))
                count += head.startswith(b"http/1.1 200")
        return count

    async with asyncio.timeout(TURN_S + 30):
        return sum(await asyncio.gather(*map(client, range(CLIENTS)))) / TURN_S


async def harness_rate(endpoints: Sequence[Endpoint], directory: Path) -> float:
    """Return the operations per second of `--workload kv --rate max`, with the history written to a file."""
    (workload,) = Prepared.of(Trial(system="etcd", workloads=("kv",), clients=CLIENTS, rate=0.0)).workloads
    await workload.setup(endpoints, timeout=30)
    with closing(RecordWriter(directory / "history.jsonl")) as writer:
        recorder, stop = Recorder(RealClock(), writer.write), asyncio.Event()
        asyncio.get_running_loop().call_later(TURN_S, stop.set)
        await run_workload(workload, endpoints, record=recorder, rng=Rng(1), stop=stop)
    return (recorder.total(OpType.OK) + recorder.counts["cas", OpType.FAIL]) / TURN_S


async def compare(turns: int, nodes: int) -> None:
    with tempfile.TemporaryDirectory() as directory:
        async with spawn_cluster(ClusterSpec(system="etcd", nodes=nodes)) as cluster:
            await cluster.wait_for_leader(timeout=20)
            endpoints = endpoints_of(cluster)
            rates = [(await bare_rate(endpoints), await harness_rate(endpoints, Path(directory))) for _ in range(turns)]
    ratios = sorted(harness / bare for bare, harness in rates)
    bare, harness = map(statistics.median, zip(*rates, strict=True))
    print(f"bare loop {bare:,.0f} operations/s, harness {harness:,.0f} operations/s")
    print(f"ratio {statistics.median(ratios):.2f} (from {ratios[0]:.2f} to {ratios[-1]:.2f})")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--turns", type=int, default=7)
    parser.add_argument("--nodes", type=int, default=1)
    arguments = parser.parse_args()
    cancellation.run(compare(arguments.turns, arguments.nodes))


if __name__ == "__main__":
    main()
