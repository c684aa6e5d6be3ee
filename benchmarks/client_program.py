"""Measures the highest rate of a client program, relative to a Python client that also keeps its connection open.

Both run the `kv` workload against one node of the built-in server, in alternating turns. The default program is the
JavaScript example. Usage: python benchmarks/client_program.py [--turns 5] [--client 'exec:COMMAND']
"""

from __future__ import annotations

import argparse
import asyncio
import statistics
from collections.abc import Sequence
from pathlib import Path

from seatrial import scenario
from seatrial.api import Client
from seatrial.env import RealClock, Rng
from seatrial.harness.workloads.base import Endpoint
from seatrial.harness.workloads.lean_http import LeanHttp
from seatrial.harness.workloads.recorder import Recorder
from seatrial.harness.workloads.registry import Settings, create
from seatrial.harness.workloads.runner import run_workload
from seatrial.history import OpType
from seatrial.lifetimes import cancellation

EXAMPLE = Path(__file__).parents[1] / "examples" / "clients" / "client.js"
TURN_S = 2.0


class Registers(Client):
    async def read(self, key: str) -> int | None:
        answer = await self.http.request("GET", f"{self.node.http}/api/v1/kv/{key}")
        assert answer.status_code in (200, 404), answer.status_code
        return int(answer.content) if answer.status_code == 200 else None

    async def write(self, key: str, value: int) -> None:
        answer = await self.http.request("PUT", f"{self.node.http}/api/v1/kv/{key}", content=str(value).encode())
        assert answer.status_code == 200, answer.status_code


async def rate(endpoints: Sequence[Endpoint], settings: Settings) -> float:
    """Return the acknowledged operations per second of one turn."""
    workload, record, stop = create("kv", settings, rate=0.0), Recorder(RealClock(), keep=False), asyncio.Event()
    await workload.setup(endpoints, timeout=60)
    asyncio.get_running_loop().call_later(TURN_S, stop.set)
    await run_workload(workload, endpoints, record=record, rng=Rng(1), stop=stop)
    return record.total(OpType.OK) / TURN_S


async def main(turns: int, client: str) -> None:
    python = Settings(clients={"kv": Registers}, open_http=LeanHttp)
    program = Settings(client=client, open_http=LeanHttp)
    async with scenario.local(nodes=1) as cluster:
        await cluster.wait_for_leader(30)
        rates = [[await rate(cluster.endpoints(), one) for one in (python, program)] for _ in range(turns)]
    for own, other in rates:
        print(f"Python {own:7.0f}/s   program {other:7.0f}/s")
    print(f"median ratio: {statistics.median(other / own for own, other in rates):.2f}")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--turns", type=int, default=5)
    parser.add_argument("--client", default=f"exec:node {EXAMPLE} {{http_address}}")
    cancellation.run(main(**vars(parser.parse_args())))
