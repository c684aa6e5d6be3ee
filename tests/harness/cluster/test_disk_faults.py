"""Disks of real processes that are full, slow or failing: for one node alone, for as long as it lasts."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import httpx
import pytest
from tests import warm

from seatrial.env import Rng
from seatrial.harness.cluster.errors import CannotRunHere, ClusterError, NodeExited
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.environments.local.linux import ptrace as held
from seatrial.harness.environments.local.linux import seccomp_attach
from seatrial.harness.environments.local.linux.disk_faults import NAME, cannot_attach, unavailable
from seatrial.harness.environments.local.linux.host import call_libc
from seatrial.harness.environments.local.linux.seccomp_exec import SYNCS, WRITES
from seatrial.harness.environments.local.machine_faults import needed_at_start
from seatrial.harness.environments.spawn import spawn_cluster
from seatrial.harness.faults.base import injected
from seatrial.harness.faults.machine import DelayCall, DiskFull, FailCall, ShortWrite
from seatrial.harness.scripted.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.skipif(unavailable() is not None, reason=str(unavailable()))]
NOTEBOOK = Path(__file__).parent / "testdata" / "notebook.py"


def with_nodes(scenario: Callable[[ProcessCluster], Awaitable[None]], nodes: int = 1) -> None:
    async def run() -> None:
        needs = needed_at_start(["disks"])
        spec = ClusterSpec(system=f"{NOTEBOOK}:Careful", nodes=nodes, links=False, needs=needs)
        async with spawn_cluster(spec) as cluster:
            await scenario(cluster)

    asyncio.run(run())


async def put(cluster: ProcessCluster, node: int = 1) -> str:
    """Write to the node; the name of the error that its disk gave it, or nothing."""
    at = cluster.addresses(node)
    assert at is not None
    async with httpx.AsyncClient(trust_env=False, timeout=20) as http:
        return (await http.put(f"http://{at.address('peer')}/x", content=b"1")).text


async def held_put(cluster: ProcessCluster, calls: set[int]) -> asyncio.Future[str]:
    """Start a write to node 1, and return it half a second after the active fault has held one of these calls."""

    def is_in_the_call() -> bool:
        for thread in Path(f"/proc/{cluster.node_state(1).pid}/task").iterdir():
            with suppress(FileNotFoundError, ProcessLookupError):  # it has ended
                if (thread / "syscall").read_text().split()[0] in map(str, calls):
                    return True
        return False

    async def is_counted() -> bool:  # The thread blocks before the supervisor has received its call.
        disks = cluster.disk_calls()
        (rule,) = disks._hit
        return bool((await disks.ask(1, "hits", rule=rule))["hit"])

    begun = asyncio.ensure_future(put(cluster))
    await eventually(is_counted, 15)
    await eventually(is_in_the_call, 15)
    await asyncio.sleep(0.5)
    return begun


@pytest.mark.full
def test_a_full_disk_refuses_writes_of_its_node_alone_until_it_ends() -> None:
    async def scenario(cluster: ProcessCluster) -> None:
        refused: Counter[str] = Counter()
        async with cluster.machines.full_disk(1, refused):
            assert [await put(cluster), await put(cluster), await put(cluster, 2)] == ["ENOSPC", "ENOSPC", ""]
            await cluster.restart(1)
            assert await put(cluster) == "ENOSPC", "another process has the same disk"
        assert refused == {"writes_refused": 3}
        assert await put(cluster) == ""

    with_nodes(scenario, nodes=2)


@pytest.mark.full
def test_a_slow_disk_delays_syncs_and_lets_them_go_at_its_end() -> None:
    async def scenario(cluster: ProcessCluster) -> None:
        slowed: Counter[str] = Counter()
        began = time.monotonic()
        async with cluster.machines.slow_disk(1, 300, slowed):
            assert await put(cluster) == ""
            assert time.monotonic() - began >= 0.3
        began = time.monotonic()
        async with cluster.machines.slow_disk(1, 60_000, slowed):
            held = await held_put(cluster, set(SYNCS.values()))
            assert not held.done()
        assert await held == ""
        assert time.monotonic() - began < 30
        assert slowed == {"syncs_slowed": 2}

    with_nodes(scenario)


@pytest.mark.full
def test_a_failing_disk_fails_once() -> None:
    async def scenario(cluster: ProcessCluster) -> None:
        failed: Counter[str] = Counter()
        for on in ("sync", "write"):
            async with cluster.machines.failing_disk(1, on, failed):  # type: ignore[arg-type]
                assert [await put(cluster), await put(cluster)] == ["EIO", ""]
        assert failed == {"calls_failed": 2}

    with_nodes(scenario)


@pytest.mark.full
@pytest.mark.skipif(cannot_attach() is not None, reason=str(cannot_attach()))
def test_a_fault_needs_no_ptrace_once_it_can_harm_the_node() -> None:
    """A node that exits at the fault's first error refuses ptrace, like one that has another tracer."""

    async def scenario(cluster: ProcessCluster) -> None:
        async with cluster.machines.slow_disk(1, 1, Counter()):
            pass
        failed: Counter[str] = Counter()
        with ThreadPoolExecutor(1) as tracer:  # Its thread detaches when it ends.
            tracer.submit(call_libc, "ptrace", held.SEIZE, cluster.node_state(1).pid, 0, 0).result()
            async with cluster.machines.failing_disk(1, "sync", failed):
                assert await put(cluster) == "EIO"
        assert failed == {"calls_failed": 1}

    with_nodes(scenario)


@pytest.mark.full
def test_calls_are_chosen_by_kind_file_and_number() -> None:
    async def scenario(cluster: ProcessCluster) -> None:
        answers = []
        failed: Counter[str] = Counter()
        for on, files, nth, times in (
            ("write", "notes", 2, 1),
            ("fsync", "no*", 1, 2),
            ("fdatasync", "*", 1, 0),
            ("sync", "*.log", 1, 0),
        ):
            fault = FailCall(on=on, files=files, nth=nth, times=times, error="EROFS")  # type: ignore[arg-type]
            async with injected(fault, cluster, [1], Rng(1)) as injection:
                answers.append([await put(cluster) for _ in range(3)])
            failed[f"{on} {injection.bit}"] += injection.evidence.get("calls_failed", 0)
        assert answers == [["", "EROFS", ""], ["EROFS", "EROFS", ""], ["", "", ""], ["", "", ""]]
        assert failed == {"write True": 1, "fsync True": 2, "fdatasync False": 0, "sync False": 0}

    with_nodes(scenario)


@pytest.mark.full
def test_a_short_write_leaves_half_of_its_data_and_ends_with_its_fault() -> None:
    async def scenario(cluster: ProcessCluster) -> None:
        notes = cluster.data_directory(1) / "notes"
        async with injected(ShortWrite(files="*.log"), cluster, [1], Rng(1)) as elsewhere:
            assert await put(cluster) == ""
        async with injected(ShortWrite(), cluster, [1], Rng(1)) as injection:
            answers = [await put(cluster) for _ in range(3)]
        assert answers.count("ENOSPC") == 1 and notes.read_text().startswith("x=1\nx=x=1\n")
        assert (elsewhere.bit, injection.bit, injection.evidence) == (False, True, {"writes_cut_short": 1})
        async with injected(ShortWrite(), cluster, [1], Rng(1)):
            await put(cluster)
        assert await put(cluster) == ""

    with_nodes(scenario)


@pytest.mark.full
def test_a_write_that_waits_is_lost_with_its_process() -> None:
    async def scenario(cluster: ProcessCluster) -> None:
        notes = cluster.data_directory(1) / "notes"
        assert await put(cluster) == ""
        async with injected(DelayCall(delay_ms=60_000), cluster, [1], Rng(1)) as injection:
            waiting = await held_put(cluster, {WRITES["write"]})
            await cluster.restart(1)
            with pytest.raises(httpx.HTTPError):
                await waiting
            assert notes.read_text() == "x=1\n"
        assert injection.evidence == {"calls_delayed": 1}
        assert await put(cluster) == ""
        assert notes.read_text() == "x=1\nx=1\n"

    with_nodes(scenario)


@pytest.mark.full
def test_a_node_that_is_held_in_a_call_can_be_killed() -> None:
    async def scenario(cluster: ProcessCluster) -> None:
        async with cluster.machines.slow_disk(1, 60_000, Counter()):
            held = await held_put(cluster, set(SYNCS.values()))
            await cluster.kill(1)
            with pytest.raises(httpx.HTTPError):
                await held
        await cluster.start(1)
        assert await put(cluster) == ""

    with_nodes(scenario)


@pytest.mark.full
def test_when_the_process_that_answers_is_killed_it_is_told_and_no_node_is_blamed() -> None:
    async def scenario(cluster: ProcessCluster) -> None:
        async with cluster.machines.slow_disk(1, 1, Counter()):
            assert await put(cluster) == ""
        answers = next(process for process in cluster.processes.alive if process.name == NAME)
        os.kill(answers.pid, signal.SIGKILL)
        await answers.wait()
        assert await put(cluster) == "ENOSYS"
        os.kill(cluster.node_state(1).pid, signal.SIGABRT)  # as one that gives up for that
        while cluster.node_state(1).state != "down":
            await asyncio.sleep(0.01)
        assert [exited.who for exited in cluster.unexpected_exits] == [NAME, "node 1"]
        assert [exited.who for exited in cluster.crashes()] == [NAME], "the node did nothing wrong"
        with pytest.raises(ClusterError, match="the seccomp supervisor"):
            async with cluster.machines.full_disk(1, Counter()):
                pass

    with_nodes(scenario)


@pytest.mark.full
def test_where_running_processes_cannot_be_held_nodes_have_to_be_started_for_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(held, "unavailable", lambda: "not on this machine")

    async def run() -> None:
        spec = ClusterSpec(system=f"{NOTEBOOK}:Careful", nodes=1, links=False)
        async with spawn_cluster(spec) as cluster:
            assert "ClusterSpec(needs=" in str(cluster.unsupported_reason("disks"))
            with pytest.raises(CannotRunHere, match="started for it"):
                async with cluster.machines.full_disk(1, Counter()):
                    pass
        async with spawn_cluster(replace(spec, needs=["disks"])) as cluster, cluster.machines.full_disk(1, Counter()):
            assert await put(cluster) == "ENOSPC"

    asyncio.run(run())


@pytest.mark.full
@pytest.mark.skipif(held.unavailable() is not None, reason=str(held.unavailable()))
def test_a_node_is_as_it_was_after_it_was_held() -> None:
    """Again and again, at any moment of its work; each time it is watched already."""

    async def write(cluster: ProcessCluster) -> list[str]:
        return [await put(cluster) for _ in range(50)]

    async def scenario(cluster: ProcessCluster) -> None:
        pid = cluster.node_state(1).pid
        async with cluster.machines.slow_disk(1, 1, Counter()):
            working = asyncio.ensure_future(write(cluster))
            for _ in range(50):
                with pytest.raises(OSError, match="busy"):
                    await asyncio.to_thread(seccomp_attach.attach, pid)
            assert set(await working) == {""}
        status = Path(f"/proc/{pid}/status").read_text()
        assert "TracerPid:\t0\n" in status and "SigBlk:\t0000000000000000\n" in status

    with_nodes(scenario)


def test_a_full_disk_excuses_only_the_nodes_that_met_it_and_no_segfault() -> None:
    async def scenario(cluster: ProcessCluster) -> None:
        async with injected(DiskFull(), cluster, cluster.nodes, Rng(1)) as injection:
            assert await put(cluster, 1) and await put(cluster, 2)
            for node, number in zip(cluster.nodes, (signal.SIGUSR1, signal.SIGSEGV, signal.SIGUSR1), strict=True):
                os.kill(cluster.node_state(node).pid, number)
            await eventually(lambda: len(cluster.unexpected_exits) == 3, timeout=30)
        assert sorted(crash.node for crash in cluster.crashes()) == [2, 3]
        assert injection.evidence["unaffected_nodes"] == [3]

    with_nodes(scenario, nodes=3)


@pytest.mark.full
@pytest.mark.parametrize(("manner", "verdict"), [("Careful", "VALID"), ("Careless", "INVALID")])
def test_who_ignores_that_the_disk_is_full_is_caught(manner: str, verdict: str, tmp_path: Path) -> None:
    plan = tmp_path / "plan.toml"
    one = "[[plan]]\ntarget = [1]\nover_budget = true\n"
    # The bug shows only if a write is acknowledged between the two faults, so the gap must outlast a stall.
    plan.write_text(
        f'{one}at_us = 200_000\nduration_us = 3_300_000\nkind = "disk-full"\n'
        f'{one}at_us = 3_000_000\nduration_us = 100_000\nkind = "kill"\n'
    )
    words = [*warm.SEATRIAL, "run", "--json", "--nodes", "1", "--duration", "4s", "--seed", "1", "--rate", "60"]
    words += ["--system", f"{NOTEBOOK}:{manner}", "--workload", "kv", "--client", f"{NOTEBOOK}:Notes"]
    words += ["--plan", str(plan), "--out", str(tmp_path / "run")]
    done = warm.run(words, timeout=120)
    assert json.loads(done.stdout)["validity"] == verdict, done.stderr


@pytest.mark.full
def test_a_disk_fault_may_hit_a_node_that_is_just_starting_under_the_filter() -> None:
    if reason := cannot_attach():
        pytest.skip(reason)

    async def scenario(cluster: ProcessCluster) -> None:
        await cluster.machines.track_writes([1], 0)  # From now on, the node starts under the filter.
        for _ in range(3):
            await cluster.kill(1)
            starting = asyncio.ensure_future(cluster.start(1))
            while 1 not in cluster.running() and not starting.done():
                await asyncio.sleep(0)
            counted: Counter[str] = Counter()
            async with cluster.machines.slow_disk(1, 1, counted):
                await starting
                assert await put(cluster) == ""
            assert any(counted.values())

    with_nodes(scenario)


@pytest.mark.full
@pytest.mark.parametrize("is_program_missing", [True, False])
def test_a_failure_of_the_launcher_is_not_blamed_on_the_node(tmp_path: Path, is_program_missing: bool) -> None:
    program = tmp_path / "program"
    program.write_text(f'#!/bin/sh\nexec {sys.executable} -I -S {NOTEBOOK.with_name("notebook_node.py")} "$@"\n')
    program.chmod(0o755)
    system = tmp_path / "system.py"
    system.write_text(
        "from seatrial.api import Driver\n"
        "class System(Driver):\n"
        "    ports = {'peer': 7000}\n"
        "    def start(self, node):\n"
        "        at = node.address('peer')\n"
        f"        return [{str(program)!r}, node.directory, at.host, at.port, 'careful']\n"
    )

    async def exit_at_restart() -> NodeExited:
        spec = ClusterSpec(system=f"{system}:System", nodes=1, links=False, needs=["power"])
        async with spawn_cluster(spec) as cluster:
            await cluster.kill(1)
            program.write_text("#!/bin/sh\necho broken >&2; exit 125\n")
            if is_program_missing:
                program.unlink()
            with pytest.raises(NodeExited):
                await cluster.start(1)
            (exited,) = cluster.unexpected_exits
            return exited

    exited = asyncio.run(exit_at_restart())
    assert exited.exit_status == 125
    assert ("the harness could not start node 1" in (exited.cause or "")) == is_program_missing
