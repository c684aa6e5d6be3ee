"""Processes that get too little of their machine."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import psutil
import pytest

from seatrial.env import Rng
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.environments.local.linux import rlimits
from seatrial.harness.environments.spawn import spawn_cluster
from seatrial.harness.faults.base import injected
from seatrial.harness.faults.machine import OpenFiles
from seatrial.harness.faults.process import Cpu
from seatrial.harness.scripted.waiting import eventually

pytestmark = pytest.mark.slow
limited = pytest.mark.skipif(rlimits.unavailable() is not None, reason=str(rlimits.unavailable()))
NOTEBOOK = Path(__file__).parent / "testdata" / "notebook.py"


def spec(**more: object) -> ClusterSpec:
    return ClusterSpec(system=f"{NOTEBOOK}:Careful", nodes=1, links=False, **more)  # type: ignore[arg-type]


@pytest.mark.full
@pytest.mark.parametrize(("share", "period_ms"), [(0.05, 20), (0.2, 100), (0.5, 500)])
def test_a_node_stands_still_for_the_rest_of_its_share_and_runs_afterwards(share: float, period_ms: float) -> None:
    async def run() -> None:
        async with spawn_cluster(spec()) as cluster:
            loop = asyncio.get_running_loop()
            delays_s = []

            async def timed(step: Callable[[Any], Awaitable[None]], argument: float) -> None:
                before = loop.time()
                await step(argument)
                delays_s.append(loop.time() - before)

            cluster.pause = partial(timed, cluster.pause)  # type: ignore[method-assign,assignment]
            began = loop.time()
            async with injected(Cpu(share=share, period_ms=period_ms), cluster, [1], Rng(1)) as injection:
                while (ending := loop.time()) < began + 2:
                    await timed(asyncio.sleep, 0.01)
            ended = loop.time()
            stopped = injection.evidence["stopped_ms"] / 1000 / (ended - began)
            # The fault cannot compensate for a late stall of the harness or the node, so allow for the longest one.
            stalled = max(*delays_s, ended - ending) / (ended - began)
            assert 1 - share - 0.3 - stalled < stopped < 1 - share + 0.15 + stalled
            assert cluster.running() == (1,)
            assert cluster.process_state(1) != "stopped"

    asyncio.run(run())


@pytest.mark.full
def test_a_node_that_is_killed_and_started_meanwhile_gets_as_little() -> None:
    async def run() -> None:
        async with spawn_cluster(spec()) as cluster:
            async with injected(Cpu(share=0.2, period_ms=50), cluster, [1], Rng(1)):
                await asyncio.sleep(0.2)
                await cluster.kill(1)
                await asyncio.sleep(0.2)
                await cluster.start(1)
                await stopped_again(cluster)
            assert cluster.running() == (1,)

    asyncio.run(run())


async def stopped_again(cluster: ProcessCluster) -> None:
    async with asyncio.timeout(10):
        while cluster.process_state(1) != "stopped":
            await asyncio.sleep(0.001)


async def put(cluster: ProcessCluster, megabytes: int = 0) -> None:
    """Write so much to the node, on a connection of its own.  Raises httpx.HTTPError where that fails."""
    async with httpx.AsyncClient(trust_env=False, timeout=10) as http:
        answer = await http.put(f"http://{cluster.addresses(1).peer}/x", content=b"1" * (megabytes << 20 or 1))
        answer.raise_for_status()


@pytest.mark.full
@limited
def test_a_node_without_open_files_left_takes_no_connection_until_it_has_some() -> None:
    async def run() -> None:
        async with spawn_cluster(spec()) as cluster:
            await put(cluster)
            # Wait until the handler has closed its connection. Otherwise that frees a descriptor below the limit.
            await eventually(lambda: psutil.Process(cluster.node_state(1).pid).num_threads() == 1, 30)
            async with cluster.machines.limited(1, "files", Counter()):
                waiting = asyncio.ensure_future(put(cluster))
                await asyncio.sleep(1)
                assert not waiting.done()
            await waiting

    asyncio.run(run())


@pytest.mark.full
@limited
@pytest.mark.parametrize("needs_restart", [False, True])
def test_a_node_is_restarted_after_a_lack_of_files_only_if_its_driver_says_so(needs_restart):
    async def run():
        async with spawn_cluster(spec()) as cluster:
            cluster.driver.restart_after_disk_errors = needs_restart
            before = cluster.node_state(1).pid
            async with injected(OpenFiles(), cluster, [1], Rng(1)):
                pass
            assert (cluster.node_state(1).pid != before) is needs_restart
            await put(cluster)

    asyncio.run(run())


@pytest.mark.full
@limited
def test_a_node_without_memory_left_fails_at_what_takes_more() -> None:
    async def run() -> None:
        async with spawn_cluster(spec()) as cluster:
            await put(cluster, megabytes=1)
            pid = cluster.node_state(1).pid
            before = psutil.Process(pid).rlimit(psutil.RLIMIT_DATA)
            async with cluster.machines.limited(1, "memory", Counter()):
                with pytest.raises(httpx.HTTPError):
                    await put(cluster, megabytes=30)
            assert psutil.Process(pid).rlimit(psutil.RLIMIT_DATA) == before

    asyncio.run(run())


def test_a_share_that_makes_no_sense_is_refused() -> None:
    async def run() -> None:
        async with spawn_cluster(spec()) as cluster:
            with pytest.raises(ClusterError, match="share between 0 and 1"):
                async with injected(Cpu(share=20), cluster, [1], Rng(1)):
                    pass

    asyncio.run(run())
