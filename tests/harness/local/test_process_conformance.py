"""For each process fault and each shape of node, the probe's own records must agree with the fault's evidence."""

from __future__ import annotations

import asyncio
import subprocess
import time
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from seatrial.env import Rng
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.faults.base import injected
from seatrial.harness.faults.machine import ClockSkew, OpenFiles
from seatrial.harness.faults.process import Cpu, Kill, Pause, Terminate
from seatrial.harness.local import subreaper
from seatrial.harness.local.linux import clock_patch
from seatrial.harness.local.spawn import spawn_cluster

pytestmark = pytest.mark.slow
TESTDATA = Path(__file__).parent / "testdata"
# For each shape: the number of processes that record beats, and the number of all processes.
SHAPES = {"single": (1, 1), "threads": (1, 1), "workers": (3, 3), "daemon": (1, 1), "shell": (1, 2)}
HOUR_S = 3600


def spec_of(driver="Probe", *, nodes=1, **options):
    return ClusterSpec(system=f"{TESTDATA / 'probe.py'}:{driver}", nodes=nodes, options=options)


def is_alive(pid):
    with suppress(psutil.NoSuchProcess):
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    return False


async def eventually(condition):
    async with asyncio.timeout(60):
        while not (found := condition()):
            await asyncio.sleep(0.01)
    return found


class Records:
    """The records of the processes of node 1's current incarnation."""

    def __init__(self, cluster, shape):
        self.directory = cluster.data_directory(1)
        self.workers, self.processes = SHAPES[shape]
        self.pids = []

    async def attach(self):
        def pids():
            found = [int(path.name.partition("-")[2]) for path in self.directory.glob("beats-*")]
            return [pid for pid in found if is_alive(pid)]

        await eventually(lambda: len(pids()) == self.workers)
        self.pids = pids()

    def beats(self, pid):
        lines = (self.directory / f"beats-{pid}").read_text().split("\n")[:-1]
        return [tuple(map(float, line.split())) for line in lines]

    def counts(self):
        return [len(self.beats(pid)) for pid in self.pids]

    async def next_offsets(self):
        """Return how far each worker's wall clock is from ours, at a beat that begins after this call."""
        before = self.counts()
        await eventually(lambda: all(now > then + 1 for now, then in zip(self.counts(), before, strict=True)))
        ours = time.time() - time.monotonic()
        return [wall - monotonic - ours for monotonic, wall in (self.beats(pid)[-1] for pid in self.pids)]


async def check_pause(cluster, records):
    async with injected(Pause(), cluster, [1], Rng(1)) as pause:
        before = records.counts()
        await asyncio.sleep(0.1)
        assert records.counts() == before
        assert not cluster.still_serving(1)
    assert pause.bit and pause.evidence["process_states"] == {"1": "stopped"}
    await records.next_offsets()


async def check_cpu(cluster, records):
    async with injected(Cpu(share=0.01, period_ms=600_000), cluster, [1], Rng(1)) as cpu:
        await eventually(lambda: cluster.process_state(1) == "stopped")
        before = records.counts()
        await asyncio.sleep(0.1)
        assert records.counts() == before
    assert cpu.evidence["stopped_ms"] >= 100
    await records.next_offsets()


async def check_clock(cluster, records):
    async with injected(ClockSkew(offset_ms=HOUR_S * 1000), cluster, [1], Rng(1)) as skew:
        assert await records.next_offsets() == [pytest.approx(HOUR_S, abs=60)] * records.workers
    assert skew.evidence == {"wall_clock_off_us": HOUR_S * 1_000_000}
    assert await records.next_offsets() == [pytest.approx(0, abs=60)] * records.workers


async def check_limits(cluster, records):
    def limits():
        return [psutil.Process(pid).rlimit(psutil.RLIMIT_NOFILE)[0] for pid in records.pids]

    before = limits()
    async with injected(OpenFiles(), cluster, [1], Rng(1)) as limit:
        assert max(limits()) < 20
    assert limit.evidence["limits_set"] >= records.processes and limits() == before


async def check_exit(cluster, records, fault, *, graceful):
    async with injected(fault, cluster, [1], Rng(1)) as injection:
        assert not any(map(is_alive, records.pids)) and not cluster.still_serving(1)
        assert [(records.directory / f"terminated-{pid}").exists() for pid in records.pids] == [
            graceful
        ] * records.workers
    assert injection.bit and injection.evidence["processes_signalled"] == records.processes
    await records.attach()


async def check_all(shape):
    async with spawn_cluster(spec_of(shape=shape)) as cluster:
        records = Records(cluster, shape)
        await records.attach()

        async def settled():  # The launcher of a daemon exits some time after the daemon has started.
            await eventually(lambda: len(cluster._process(1).members()) == records.processes)
            await eventually(lambda: is_alive(cluster.node_state(1).pid))

        await settled()
        await check_pause(cluster, records)
        await check_cpu(cluster, records)
        if clock_patch.unavailable() is None:
            await check_clock(cluster, records)
        await check_limits(cluster, records)
        await check_exit(cluster, records, Terminate(), graceful=True)
        await settled()
        await check_exit(cluster, records, Kill(), graceful=False)
        await settled()
        assert cluster.unexpected_exits == []
        (records.directory / "crash").touch()
        (crash,) = await eventually(cluster.crashes)
        assert crash.summary == "node 1 exited with status 3: the probe was told to crash"
        assert not any(map(is_alive, records.pids))


@pytest.mark.parametrize("shape", ["single", "threads", "workers", "daemon", "shell"])
def test_every_fault_reaches_every_process(shape):
    asyncio.run(check_all(shape))


@pytest.mark.parametrize("children_files", {False, subreaper.HAS_CHILDREN_FILES})
def test_descendants_are_found_on_any_kernel(children_files, monkeypatch):
    monkeypatch.setattr(subreaper, "HAS_CHILDREN_FILES", children_files)
    with subprocess.Popen(["sh", "-c", "exec 3<&0; cat <&3 & echo $!; wait"], stdin=-1, stdout=-1) as shell:
        assert subreaper.descendants(shell.pid) == [int(shell.stdout.readline())]
