"""For each process fault and each shape of node, the probe's own records must agree with the fault's evidence."""

from __future__ import annotations

import asyncio
import socket
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from seatrial.env import Rng
from seatrial.harness.cluster.errors import DeadlineExceeded
from seatrial.harness.cluster.ports import split_address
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


@pytest.mark.parametrize(("driver", "noticed"), [("Watched", True), ("Probe", False)])
def test_the_exit_of_a_second_process_is_a_crash_if_it_is_critical(driver, noticed):
    async def run():
        async with spawn_cluster(spec_of(driver, shape="sidecar")) as cluster:
            records = Records(cluster, "single")
            await records.attach()
            (records.directory / "crash").touch()
            await eventually(lambda: not is_alive(records.pids[0]))
            if noticed:
                (crash,) = await eventually(cluster.crashes)
                assert f"(pid {records.pids[0]}), which exited with status 3" in crash.summary
            else:
                await asyncio.sleep(0.2)
            assert cluster.node_state(1).state == ("down" if noticed else "running")

    asyncio.run(run())


def test_a_critical_process_that_never_appears_is_reported():
    async def run():
        async with spawn_cluster(spec_of("Misspelt")):
            pass

    with pytest.raises(DeadlineExceeded, match=r"critical process 'probe-node' is not running; .* are: sleep"):
        asyncio.run(run())


def test_a_process_that_ignores_sigterm_is_killed_at_the_timeout():
    async def run():
        async with spawn_cluster(spec_of(shape="sidecar")) as cluster:
            records = Records(cluster, "single")
            await records.attach()
            await eventually(lambda: psutil.Process(cluster.node_state(1).pid).name() == "sleep")
            psutil.Process(records.pids[0]).suspend()
            await eventually(lambda: psutil.Process(records.pids[0]).status() == psutil.STATUS_STOPPED)
            report = await cluster.terminate(1, timeout=2)
            assert (report.processes, report.forced) == (2, 1)
            assert not is_alive(records.pids[0])

    asyncio.run(run())


def test_no_detached_process_survives_a_harness_that_is_killed(tmp_path):
    command = [sys.executable, TESTDATA / "probe.py", tmp_path]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as harness:
        try:
            assert harness.stdout.readline() == "ready\n"
            below = psutil.Process(harness.pid).children(recursive=True)
        finally:
            harness.kill()
    assert len(below) >= 5, "three workers, their subreaper and the reaper"
    asyncio.run(eventually(lambda: not any(is_alive(process.pid) for process in below)))


def test_the_proxy_of_a_dead_node_refuses_connections():
    async def run():
        async with spawn_cluster(spec_of(nodes=2, shape="single")) as cluster:
            to_one, to_two = split_address(cluster.places[1].peers[1]), split_address(cluster.places[0].peers[2])
            await cluster.kill(1)
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection(to_one, 30)
            socket.create_connection(to_two, 30).close()
            await cluster.start(1)
            socket.create_connection(to_one, 30).close()

    asyncio.run(run())


def test_a_server_outside_the_node_is_noticed():
    async def run():
        async with spawn_cluster(spec_of(shape="single")) as cluster:
            await cluster.kill(1)
            with socket.create_server(split_address(cluster.places[0].listen["peer"])):
                assert cluster.still_serving(1)

    asyncio.run(run())


@pytest.mark.parametrize("children_files", {False, subreaper.HAS_CHILDREN_FILES})
def test_descendants_are_found_on_any_kernel(children_files, monkeypatch):
    monkeypatch.setattr(subreaper, "HAS_CHILDREN_FILES", children_files)
    with subprocess.Popen(["sh", "-c", "exec 3<&0; cat <&3 & echo $!; wait"], stdin=-1, stdout=-1) as shell:
        child = int(shell.stdout.readline())
        assert subreaper.descendants(shell.pid) == [child]
