"""Clocks of real processes that are wrong: of one node alone, as long as it lasts."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import subprocess
import sys
import time
from collections import Counter
from contextlib import AsyncExitStack
from pathlib import Path

import httpx
import pytest
from tests import warm

from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.environments.local.linux import clock_patch, deadlines
from seatrial.harness.environments.spawn import spawn_cluster

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(clock_patch.unavailable() is not None, reason=str(clock_patch.unavailable())),
]
NOTEBOOK = Path(__file__).parent / "testdata" / "notebook.py"
HOUR_S = 3600


async def read(cluster: ProcessCluster, node: int) -> tuple[float, float]:
    """Its wall clock and its monotonic clock, at one instant."""
    async with httpx.AsyncClient(trust_env=False, timeout=20) as http:
        answer = await http.get(f"http://{cluster.addresses(node).peer}/clock")
    wall, monotonic = map(float, answer.text.split())
    return wall, monotonic


async def clocks(cluster: ProcessCluster, node: int = 1) -> tuple[float, float]:
    """By how many seconds they are ahead of ours."""
    wall, monotonic = await read(cluster, node)
    return wall - time.time(), monotonic - time.monotonic()


@pytest.mark.full
def test_a_clock_is_off_for_its_node_alone_and_then_right_again() -> None:
    async def run() -> None:
        spec = ClusterSpec(system=f"{NOTEBOOK}:Careful", nodes=2, links=False)
        off: Counter[str] = Counter()
        async with spawn_cluster(spec) as cluster:
            async with cluster.machines.skewed_clock(1, off, offset_ms=HOUR_S * 1000, drift_ppm=0):
                assert await clocks(cluster) == (pytest.approx(HOUR_S, abs=30), pytest.approx(0, abs=30))
                assert await clocks(cluster, 2) == (pytest.approx(0, abs=30), pytest.approx(0, abs=30))
                await cluster.restart(1)
                async with asyncio.timeout(20):  # a process that begins meanwhile is reached within a moment
                    while (await clocks(cluster))[0] < HOUR_S - 30:
                        await asyncio.sleep(0.02)
            assert await clocks(cluster) == (pytest.approx(0, abs=30), pytest.approx(0, abs=30))
            # Reads are polled from a process's memory, so the first process may have been killed before the next poll.
            assert off.pop("clock_readers") in (1, 2)
            assert off == {"wall_clock_off_us": HOUR_S * 1_000_000}

    asyncio.run(run())


def test_the_newer_of_two_clock_faults_applies_and_each_reports_its_own_offset() -> None:
    async def run() -> None:
        older: Counter[str] = Counter()
        newer: Counter[str] = Counter()
        spec = ClusterSpec(system=f"{NOTEBOOK}:Careful", nodes=1, links=False)
        async with spawn_cluster(spec) as cluster, AsyncExitStack() as later:
            async with cluster.machines.skewed_clock(1, older, offset_ms=HOUR_S * 1000, drift_ppm=0):
                await later.enter_async_context(
                    cluster.machines.skewed_clock(1, newer, offset_ms=-HOUR_S * 1000, drift_ppm=0)
                )
                assert (await clocks(cluster))[0] == pytest.approx(-HOUR_S, abs=30)
            assert (await clocks(cluster))[0] == pytest.approx(-HOUR_S, abs=30)
            await later.aclose()
            assert (await clocks(cluster))[0] == pytest.approx(0, abs=30)
        assert older["wall_clock_off_us"] in (0, HOUR_S * 1_000_000)
        assert newer["wall_clock_off_us"] == -HOUR_S * 1_000_000

    asyncio.run(run())


@pytest.mark.full
def test_a_clock_that_drifts_runs_too_slow() -> None:
    async def run() -> None:
        async with (
            spawn_cluster(ClusterSpec(system=f"{NOTEBOOK}:Careful", nodes=1, links=False)) as cluster,
            cluster.machines.skewed_clock(1, Counter(), offset_ms=0, drift_ppm=-500_000),
        ):
            wall, monotonic = await read(cluster, 1)
            await asyncio.sleep(1)
            later, elapsed = await read(cluster, 1)
            assert (later - wall) / (elapsed - monotonic) == pytest.approx(0.5, abs=0.05)

    asyncio.run(run())


@pytest.mark.skipif(shutil.which("gcc") is None, reason="needs gcc")
def test_the_code_is_its_source_assembled(tmp_path: Path) -> None:
    source = Path(clock_patch.__file__).with_suffix(".S")
    subprocess.run(["gcc", "-c", source, "-o", "patch.o"], cwd=tmp_path, check=True)
    subprocess.run(["objcopy", "-O", "binary", "-j", ".text", "patch.o", "patch.bin"], cwd=tmp_path, check=True)
    assert (tmp_path / "patch.bin").read_bytes() == clock_patch.CODE


@pytest.mark.full
@pytest.mark.parametrize(
    "fault", ['"clock-skew"\nsettings = { offset_ms = -3_600_000 }', '"clock-jump"\nsettings = { every_ms = 50 }']
)
@pytest.mark.parametrize(("manner", "verdict"), [("Careful", "VALID"), ("Latest", "INVALID")])
@pytest.mark.sampled(2)
def test_who_trusts_the_clock_to_order_writes_is_caught(fault: str, manner: str, verdict: str, tmp_path: Path) -> None:
    plan = tmp_path / "plan.toml"
    plan.write_text(f"[[plan]]\ntarget = [1]\nat_us = 1_000_000\nduration_us = 2_000_000\nkind = {fault}\n")
    words = [*warm.SEATRIAL, "run", "--json", "--nodes", "1", "--duration", "4s", "--seed", "1", "--rate", "60"]
    words += ["--system", f"{NOTEBOOK}:{manner}", "--workload", "kv", "--client", f"{NOTEBOOK}:Notes"]
    words += ["--plan", str(plan), "--out", str(tmp_path / "run")]
    done = warm.run(words, timeout=120)
    assert json.loads(done.stdout)["validity"] == verdict, done.stderr


FORKS_AND_WAITS = """
import ctypes, os, sys, time
print(flush=True)
if sys.stdin.readline() == "fork\\n" and os.fork() == 0:
    print(flush=True)
    sys.stdin.readline()
    print(time.time(), flush=True)
    os._exit(0)
if sys.argv[1] == "wait":
    deadline = (ctypes.c_long * 2)(int(time.time()) + 1, 0)
    ctypes.CDLL(None).sem_timedwait(ctypes.create_string_buffer(64), deadline)
os.wait()
"""


@pytest.mark.parametrize("action", ["fork", "wait"])
def test_a_forked_child_is_restored_and_a_distorted_deadline_is_counted(action: str) -> None:
    async def run(node: subprocess.Popen[str]) -> None:
        assert node.stdin and node.stdout
        node.stdout.readline()
        counted: Counter[str] = Counter()
        async with clock_patch.skewed(lambda: node.pid, counted, offset_ms=HOUR_S * 1000, drift_ppm=0):
            print(action, file=node.stdin, flush=True)
            if action == "fork":
                node.stdout.readline()  # This blocks the event loop, so the fault ends before it sees the child.
            async with asyncio.timeout(60):
                while action == "wait" and not deadlines.pending([node.pid]):
                    await asyncio.sleep(0.01)
        assert counted["deadlines_distorted"] == (action == "wait")
        if action == "fork":
            print(file=node.stdin, flush=True)
            assert float(node.stdout.readline()) == pytest.approx(time.time(), abs=60)

    command = [sys.executable, "-I", "-S", "-c", FORKS_AND_WAITS, action]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as node:
        try:
            asyncio.run(run(node))
        finally:
            node.kill()


DENIES_ACCESS = """
import ctypes, sys
print(flush=True)
ctypes.CDLL(None).prctl(4, int(sys.stdin.readline()))  # PR_SET_DUMPABLE
print(flush=True)
sys.stdin.readline()
"""
SKEWS = """
import asyncio, collections, subprocess, sys
from seatrial.harness.environments.local.linux import clock_patch

async def run(node):
    node.stdout.readline()
    async with clock_patch.skewed(lambda: node.pid, collections.Counter(), offset_ms=1000, drift_ppm=0):
        print(sys.argv[2], file=node.stdin, flush=True)
        node.stdout.readline()

with subprocess.Popen([sys.executable, "-c", sys.argv[1]], stdin=-1, stdout=-1, text=True) as node:
    asyncio.run(run(node))
"""


@pytest.mark.parametrize("dumpable", [1, pytest.param(0, marks=pytest.mark.full)])
def test_a_clock_that_cannot_be_restored_is_an_error(dumpable):
    without_ptrace = ["setpriv", "--bounding-set=-sys_ptrace"] if os.geteuid() == 0 else []
    if without_ptrace and not shutil.which("setpriv"):
        pytest.skip("root needs setpriv to give up its access to other processes")
    command = [*without_ptrace, sys.executable, "-c", SKEWS, DENIES_ACCESS, str(dumpable)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=100)
    assert (done.returncode == 0, "could not be restored" in done.stderr) == (bool(dumpable), not dumpable), done.stderr
