"""For each fault and each shape of node, the probe's own reports must agree with the fault's evidence."""

from __future__ import annotations

import asyncio
import errno
import os
import shutil
import socket
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from seatrial.env import Rng
from seatrial.harness.cluster.errors import ClusterError, DeadlineExceeded, NodeExited
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.environments.local import subreaper
from seatrial.harness.environments.local.machine_faults import machine_lacks, needed_at_start
from seatrial.harness.environments.local.process_tree import unless_gone
from seatrial.harness.environments.spawn import spawn_cluster
from seatrial.harness.faults.base import Effect, Fault, injected
from seatrial.harness.faults.machine import (
    BitFlip,
    ClockJump,
    ClockSkew,
    DelayCall,
    DiskError,
    DiskFull,
    Ext4PowerFailure,
    FailCall,
    Memory,
    OpenFiles,
    PowerFailure,
    SlowDisk,
    StallOutput,
    Truncate,
)
from seatrial.harness.faults.process import Cpu, Kill, Pause, Restart, Terminate

pytestmark = pytest.mark.slow
TESTDATA = Path(__file__).parent / "testdata"
# For each shape: the number of workers, and the number of processes.
SHAPES = {"single": (1, 1), "threads": (3, 1), "workers": (3, 3), "daemon": (1, 1), "shell": (1, 2), "go": (1, 1)}
HOUR_S = 3600


def spec_of(driver="Probe", *, nodes=1, needs=(), **options):
    return ClusterSpec(system=f"{TESTDATA / 'probe.py'}:{driver}", nodes=nodes, needs=needs, options=options)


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
    """The requests to the workers of node 1's current incarnation, and their reports."""

    def __init__(self, cluster, shape):
        self.data = cluster.data_directory(1)
        self.directory = self.data.parent
        self.workers, self.processes = SHAPES[shape]
        self.names = []
        self.pids = set()
        self._cluster = cluster
        self._requests = 0

    async def attach(self):
        def names():
            found = [path.name.removeprefix("report-") for path in self.directory.glob("report-*")]
            return [name for name in found if is_alive(int(name.partition("-")[0]))]

        await eventually(lambda: len(names()) == self.workers)
        self.names = names()
        self.pids = {int(name.partition("-")[0]) for name in self.names}

    async def settle(self):
        """Attach, and wait for the launcher of a daemon, which exits some time after the daemon has started."""
        await self.attach()
        await eventually(lambda: len(self._cluster._process(1).members()) == self.processes)
        await eventually(lambda: is_alive(self._cluster.node_state(1).pid))

    def reports(self):
        return [(self.directory / f"report-{name}").read_text().split("\n")[:-1] for name in self.names]

    def request(self, action):
        self._requests += 1
        with (self.directory / "request").open("r+b", buffering=0) as file:
            file.write(f"{self._requests} {action}".ljust(64).encode())

    def results(self):
        """Return the results of the last request, from the workers that have finished it."""
        lines = [line.split() for report in self.reports() for line in report]
        return sorted(float(line[1]) for line in lines if line[0] == str(self._requests))

    async def ask(self, action):
        self.request(action)
        await eventually(lambda: len(self.results()) == self.workers)
        return self.results()

    def all(self, result):
        return [result] * self.workers

    async def clock_offsets(self):
        return [offset - (time.time() - time.monotonic()) for offset in await self.ask("clock")]


def inject(fault, cluster):
    return injected(fault, cluster, [1], Rng(1))


async def check_pause(cluster, records):
    async with inject(Pause(), cluster) as pause:
        before = records.reports()
        await asyncio.sleep(0.1)
        assert records.reports() == before
        assert not cluster.still_serving(1)
    assert pause.bit and pause.evidence["process_states"] == {"1": "stopped"}
    await records.ask("nothing")


async def check_cpu(cluster, records):
    async with inject(Cpu(share=0.01, period_ms=600_000), cluster) as cpu:
        await eventually(lambda: cluster.process_state(1) == "stopped")
        before = records.reports()
        await asyncio.sleep(0.1)
        assert records.reports() == before
    assert cpu.evidence["stopped_ms"] >= 100
    await records.ask("nothing")


async def check_clocks(cluster, records):
    async with inject(ClockSkew(offset_ms=HOUR_S * 1000), cluster) as skew:
        assert await records.clock_offsets() == records.all(pytest.approx(HOUR_S, abs=60))
    assert skew.bit
    assert skew.evidence == {"wall_clock_off_us": HOUR_S * 1_000_000, "clock_readers": len(records.pids)}
    async with (
        inject(ClockJump(offset_ms=1000 * HOUR_S * 1000, every_ms=600_000), cluster) as jump,
        asyncio.timeout(60),
    ):
        while min(map(abs, await records.clock_offsets())) < 60:
            pass
    assert jump.bit and jump.evidence == {"clock_jumps": 1}
    assert await records.clock_offsets() == records.all(pytest.approx(0, abs=60))


async def check_limits(cluster, records):
    for fault, action, error in [(OpenFiles(), "open", errno.EMFILE), (Memory(), "allocate", errno.ENOMEM)]:
        async with inject(fault, cluster) as limit:
            assert await records.ask(action) == records.all(error)
        assert limit.bit and limit.evidence["limits_set"] >= records.processes
        assert await records.ask(action) == records.all(0)


async def check_output(cluster, records):
    log = records.directory / "stdout.log"
    async with inject(StallOutput(), cluster) as stall:
        records.request("print")
        await eventually(lambda: not any(map(is_free_to_print, records.pids)))
        assert records.results() == [] and log.stat().st_size == 0
    assert stall.bit and stall.evidence == {"outputs_unread": records.processes, "bytes_unread": 4096}
    await eventually(lambda: len(records.results()) == records.workers)
    assert await records.ask("print") == records.all(0)
    assert log.stat().st_size >= 8192 * records.workers


def is_free_to_print(pid):
    """Return whether no thread of the process waits in a write to its standard output."""
    return not any(call.read_text().startswith("1 0x1 ") for call in Path(f"/proc/{pid}/task").glob("*/syscall"))


async def check_disks(cluster, records):
    workers = records.workers
    for fault, action, errors, counter in [
        (DiskFull(), "write", records.all(errno.ENOSPC), "writes_refused"),
        (DiskError(on="sync"), "sync", [errno.EIO], "calls_failed"),
        (FailCall(on="write", error="EROFS", times=0), "write", records.all(errno.EROFS), "calls_failed"),
    ]:
        async with inject(fault, cluster) as injection:
            assert await records.ask(action) == [0] * (workers - len(errors)) + errors
        assert injection.bit and injection.evidence == {counter: len(errors)}
        assert await records.ask(action) == records.all(0)
    for fault, counter in [
        (SlowDisk(delay_ms=50), "syncs_slowed"),
        (DelayCall(on="sync", delay_ms=50), "calls_delayed"),
    ]:
        async with inject(fault, cluster) as injection:
            assert min(await records.ask("timed-sync")) >= 0.05
        assert injection.bit and injection.evidence == {counter: workers}


async def check_power_failure(cluster, records, fault):
    """Every worker writes one byte that it syncs and one that it does not. Return the evidence."""
    await cluster.restart(1)
    await records.settle()
    for action in ("write", "sync", "write"):
        assert await records.ask(action) == records.all(0)
    async with inject(fault, cluster) as injection:
        assert not any(map(is_alive, records.pids))
        contents = [(records.data / f"data-{name}").read_bytes() for name in records.names]
    assert injection.bit
    await records.settle()
    return contents, injection.evidence


async def check_exit(cluster, records, fault, *, graceful):
    async with inject(fault, cluster) as injection:
        assert not any(map(is_alive, records.pids)) and not cluster.still_serving(1)
        assert {(records.directory / f"terminated-{pid}").exists() for pid in records.pids} == {graceful}
    assert injection.bit
    await records.settle()
    return injection.evidence


@pytest.fixture(scope="module")
def go_probe(tmp_path_factory):
    if shutil.which("go") is None:
        pytest.skip("the static probe requires Go")
    directory = tmp_path_factory.mktemp("go")
    environment = {**os.environ, "CGO_ENABLED": "0"}
    if not os.access(Path.home(), os.W_OK):
        environment["GOCACHE"] = str(directory / "cache")
    subprocess.run(
        ["go", "build", "-o", "probe", TESTDATA / "probe_node.go"], cwd=directory, env=environment, check=True
    )
    return directory / "probe"


@pytest.fixture(params=[pytest.param(name, marks=pytest.mark.external) if name == "go" else name for name in SHAPES])
def shape(request):
    """The options of the probe's driver."""
    return {"shape": request.param} | (
        {"binary": str(request.getfixturevalue("go_probe"))} if request.param == "go" else {}
    )


def run_checks(check, shape, needs=()):
    async def run():
        async with spawn_cluster(spec_of(needs=needs, **shape)) as cluster:
            records = Records(cluster, shape["shape"])
            await records.settle()
            await check(cluster, records)

    asyncio.run(run())


def requires(need):
    return pytest.mark.skipif(machine_lacks(need) is not None, reason=str(machine_lacks(need)))


@pytest.mark.full
def test_process_faults_reach_every_process(shape):
    async def check(cluster, records):
        await check_pause(cluster, records)
        await check_cpu(cluster, records)
        for fault in (Terminate(), Restart(), Kill()):
            evidence = await check_exit(cluster, records, fault, graceful=isinstance(fault, Terminate))
            assert evidence["processes_signalled"] == records.processes
        assert cluster.unexpected_exits == []
        records.request("crash")
        (crash,) = await eventually(cluster.crashes)
        assert crash.summary == "node 1 exited with status 3: the probe was told to crash"
        assert not any(map(is_alive, records.pids))

    run_checks(check, shape)


@pytest.mark.full
def test_host_faults_reach_every_process(shape):
    checks = {"limits": check_limits, "clocks": check_clocks, "output": check_output, "disks": check_disks}

    async def check(cluster, records):
        for need, check_one in checks.items():
            if machine_lacks(need) is None:
                await check_one(cluster, records)
        await records.ask("write")
        for fault in (BitFlip(), Truncate()):
            before = {file: file.read_bytes() for file in records.data.iterdir()}
            evidence = await check_exit(cluster, records, fault, graceful=False)
            assert [file.name for file in before if file.read_bytes() != before[file]] == [evidence["files"]["1"]]
            await records.ask("write")
        assert cluster.unexpected_exits == []

    run_checks(check, shape, needed_at_start(["disks"]))
    if missing := [reason for reason in map(machine_lacks, checks) if reason]:
        pytest.skip(f"only some faults were checked: {missing[0]}")


@pytest.mark.full
@requires("power")
def test_a_power_failure_loses_the_unsynced_write_of_every_worker(shape):
    async def check(cluster, records):
        contents, evidence = await check_power_failure(cluster, records, PowerFailure(written_back_s=600))
        assert contents == records.all(b"x")
        assert (evidence["writes_seen"], evidence["writes_lost"]) == (2 * records.workers, records.workers)

    run_checks(check, shape, ["power"])


@pytest.mark.full
@requires("images")
def test_a_power_failure_on_ext4_keeps_the_synced_write_of_every_worker(shape):
    async def check(cluster, records):
        contents, evidence = await check_power_failure(cluster, records, Ext4PowerFailure())
        assert set(contents) <= {b"x", b"xx"}, "the kernel may have written the second byte back"
        assert evidence["files_changed"] >= contents.count(b"x")

    run_checks(check, shape, ["images"])


@pytest.mark.parametrize(
    ("fault", "note"),
    [
        pytest.param(ClockSkew(offset_ms=HOUR_S * 1000), "no process read the wall clock", marks=requires("clocks")),
        pytest.param(StallOutput(), "no process wrote", marks=requires("output")),
    ],
)
def test_a_fault_that_no_process_experiences_has_no_effect(fault, note):
    async def check(cluster, records):
        async with inject(fault, cluster) as injection:
            await records.ask("nothing")
        assert injection.bit is False and note in injection.evidence["note"]

    run_checks(check, {"shape": "single"})


@pytest.mark.full
@pytest.mark.parametrize(("driver", "noticed"), [("Watched", True), ("Probe", False)])
def test_the_exit_of_a_second_process_is_a_crash_if_it_is_critical(driver, noticed):
    async def run():
        async with spawn_cluster(spec_of(driver, shape="sidecar")) as cluster:
            records = Records(cluster, "single")
            await records.attach()
            records.request("crash")
            await eventually(lambda: not is_alive(min(records.pids)))
            if noticed:
                (crash,) = await eventually(cluster.crashes)
                assert f"(pid {min(records.pids)}), which exited with status 3" in crash.summary
            else:
                await asyncio.sleep(0.2)
            assert cluster.node_state(1).state == ("down" if noticed else "running")

    asyncio.run(run())


@pytest.mark.full
def test_a_critical_process_that_never_appears_is_reported():
    async def run():
        async with spawn_cluster(spec_of("Misspelt")):
            pass

    with pytest.raises(DeadlineExceeded, match=r"critical process 'probe-node' is not running; .* are: sleep"):
        asyncio.run(run())


@pytest.mark.full
def test_a_process_that_ignores_sigterm_is_killed_at_the_timeout():
    async def run():
        async with spawn_cluster(spec_of(shape="sidecar")) as cluster:
            records = Records(cluster, "single")
            await records.attach()
            await eventually(lambda: psutil.Process(cluster.node_state(1).pid).name() == "sleep")
            psutil.Process(min(records.pids)).suspend()
            await eventually(lambda: psutil.Process(min(records.pids)).status() == psutil.STATUS_STOPPED)
            report = await cluster.terminate(1, timeout=2)
            assert (report.processes, report.forced) == (2, 1)
            assert not is_alive(min(records.pids))

    asyncio.run(run())


@pytest.mark.full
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


@pytest.mark.full
def test_the_proxy_of_a_dead_node_refuses_connections():
    async def run():
        async with spawn_cluster(spec_of(nodes=2, shape="single")) as cluster:
            to_one, to_two = cluster.places[1].peers[1], cluster.places[0].peers[2]
            await cluster.kill(1)
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection(to_one, 30)
            socket.create_connection(to_two, 30).close()
            await cluster.start(1)
            socket.create_connection(to_one, 30).close()

    asyncio.run(run())


@pytest.mark.full
@pytest.mark.parametrize("driver", ["SelfDialling", "UniqueName"])
def test_a_restarted_node_finds_its_advertised_address_as_it_expects(driver):
    async def run():
        async with spawn_cluster(spec_of(driver, nodes=2)) as cluster:
            for _ in range(3):
                await cluster.kill(1)
                with pytest.raises(ConnectionRefusedError):
                    socket.create_connection(cluster.places[1].peers[1], 30)
                await cluster.start(1)
            assert not cluster.unexpected_exits

    asyncio.run(run())


def test_access_that_is_denied_is_ignored_only_if_the_process_is_exiting():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as cat:
        with pytest.raises(PermissionError), unless_gone(cat.pid):
            raise PermissionError
        cat.kill()
        os.waitid(os.P_PID, cat.pid, os.WEXITED | os.WNOWAIT)
        with unless_gone(cat.pid):
            raise PermissionError


def test_an_exit_that_a_fault_allows_is_not_a_crash_even_if_undoing_the_fault_fails():
    class Fatal(Fault):
        may_exit = True

        async def inject(self, cluster, nodes, rng):
            os.kill(cluster.node_state(1).pid, 9)
            await eventually(lambda: cluster.exits_of(1))
            yield None
            raise ClusterError("cannot undo")

    async def run():
        async with spawn_cluster(spec_of(shape="single")) as cluster:
            with pytest.raises(ClusterError, match="cannot undo"):
                async with injected(Fatal(), cluster, [1], Rng(1)):
                    pass
            assert (cluster.crashes(), cluster.running()) == ([], (1,))

    asyncio.run(run())


def test_an_exit_that_makes_the_undo_fail_stays_a_crash():
    class Replace(Fault):
        may_exit = True

        async def inject(self, cluster, nodes, rng):
            yield None
            os.kill(cluster.node_state(1).pid, 9)
            await eventually(lambda: cluster.exits_of(1))
            raise cluster.unexpected_exits[0]  # `cluster.start` raises this if the node exits before it is ready.

    async def run():
        async with spawn_cluster(spec_of(shape="single")) as cluster:
            with pytest.raises(NodeExited):
                async with injected(Replace(), cluster, [1], Rng(1)):
                    pass
            assert [crash.who for crash in cluster.crashes()] == ["node 1"]

    asyncio.run(run())


@pytest.mark.parametrize(
    ("driver", "distorted", "incarnation"), [("ClockSensitive", 1, 2), ("ClockSensitive", 0, 1), ("Probe", 1, 1)]
)
def test_a_node_with_distorted_deadlines_is_restarted_if_its_driver_asks(driver, distorted, incarnation):
    class Distort(Fault):
        async def inject(self, cluster, nodes, rng):
            yield Effect(details={"deadlines_distorted": distorted})

    async def run():
        async with spawn_cluster(spec_of(driver, shape="single")) as cluster:
            async with injected(Distort(), cluster, [1], Rng(1)):
                pass
            assert (cluster.node_state(1).incarnation, cluster.crashes()) == (incarnation, [])

    asyncio.run(run())


@pytest.mark.full
def test_a_server_outside_the_node_is_noticed():
    async def run():
        async with spawn_cluster(spec_of(shape="single")) as cluster:
            await cluster.kill(1)
            with socket.create_server(cluster.places[0].address()):
                assert cluster.still_serving(1)

    asyncio.run(run())


@pytest.mark.parametrize("children_files", {False, subreaper.HAS_CHILDREN_FILES})
def test_descendants_are_found_on_any_kernel(children_files, monkeypatch):
    monkeypatch.setattr(subreaper, "HAS_CHILDREN_FILES", children_files)
    with subprocess.Popen(["sh", "-c", "exec 3<&0; cat <&3 & echo $!; wait"], stdin=-1, stdout=-1) as shell:
        child = int(shell.stdout.readline())
        assert subreaper.descendants(shell.pid) == [child]
