"""A power failure reports what it observed, is rejected if it cannot observe, and works on restricted hosts."""

import asyncio
import json
import os
import signal
import subprocess
import sys
from collections import Counter
from contextlib import suppress
from pathlib import Path

import pytest

from seatrial.env import Rng
from seatrial.harness.cluster.errors import CannotRunHere, NodeExited
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.environments.local.linux import disk_faults, ptrace
from seatrial.harness.environments.local.linux.disk_faults import cannot_attach, unavailable
from seatrial.harness.environments.local.machine_faults import needed_at_start
from seatrial.harness.environments.spawn import spawn_cluster
from seatrial.harness.faults.base import injected
from seatrial.harness.faults.machine import PowerFailure
from seatrial.harness.scripted.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.skipif(unavailable() is not None, reason=str(unavailable()))]
LIKE_DOCKER = Path(__file__).parent / "testdata" / "like_docker.py"
DRIVER = """
import sys
from seatrial.api import Driver

class Once(Driver):
    ports = {{"peer": 7000}}

    def start(self, node):
        at = node.address("peer")
        return [sys.executable, "-I", "-S", "-c", {program!r}, node.directory, at.host, at.port]
"""
PROGRAM = """
import ctypes, mmap, os, socket, sys
os.chdir(sys.argv[1])
{action}
with socket.create_server((sys.argv[2], int(sys.argv[3]))) as server:
    while True:
        server.accept()[0].close()
"""
WRITE = "os.write(os.open('log', os.O_WRONLY | os.O_CREAT), b'unsynced')"


def spec_of(directory, action, needs):
    """Return the spec of one node that runs this code and then listens."""
    (directory / "once.py").write_text(DRIVER.format(program=PROGRAM.format(action=action)))
    return ClusterSpec(system=f"{directory}/once.py:Once", nodes=1, links=False, needs=needs)


async def cut_power(spec):
    async with spawn_cluster(spec) as cluster:
        async with injected(PowerFailure(written_back_s=600), cluster, [1], Rng(1)) as injection:
            pass
        return injection


@pytest.mark.full
def test_a_power_failure_that_saw_a_write_took_effect(tmp_path):
    injection = asyncio.run(cut_power(spec_of(tmp_path, WRITE, ["power"])))
    assert injection.bit
    assert injection.evidence == {"calls_unexamined": 0, "writes_seen": 1, "writes_lost": 1, "nodes_lost_power": 1}


def test_the_evidence_is_kept_if_the_node_does_not_restart(tmp_path):
    async def run():
        async with spawn_cluster(spec_of(tmp_path, f"assert not os.path.exists('log'); {WRITE}", ["power"])) as cluster:
            with pytest.raises(NodeExited):
                async with injected(PowerFailure(written_back_s=600), cluster, [1], Rng(1)) as injection:
                    pass
            assert injection.bit and injection.evidence["writes_lost"] == 1

    asyncio.run(run())


@pytest.mark.full
def test_a_power_failure_that_saw_no_write_had_no_effect_and_names_the_likely_causes(tmp_path):
    mapping = "f = os.open('db', os.O_RDWR | os.O_CREAT); os.ftruncate(f, 9); m = mmap.mmap(f, 9); m[0] = 1"
    injection = asyncio.run(cut_power(spec_of(tmp_path, f"{mapping}; {WRITE.replace('log', '../log')}", ["power"])))
    assert injection.bit is False
    assert "no write of node 1 was observed" in injection.evidence["note"]
    assert "node 1 maps db for writing" in injection.evidence["note"]


@pytest.mark.full
@pytest.mark.parametrize(
    ("interface", "setup"),
    [("io_uring", "425, 1, ctypes.create_string_buffer(120)")],
)
def test_a_power_failure_is_rejected_for_asynchronous_io(tmp_path, interface, setup):
    action = f"assert ctypes.CDLL(None).syscall({setup}) >= 0"
    if subprocess.run([sys.executable, "-c", f"import ctypes; {action}"], capture_output=True).returncode:
        pytest.skip(f"this host does not allow {interface}")

    async def run():
        async with spawn_cluster(spec_of(tmp_path, action, needed_at_start(["power"]))) as cluster:
            with pytest.raises(CannotRunHere, match=f"uses {interface}.* ext4-power-failure"):
                await cluster.machines.power_off([1])
            assert cluster.running() == (1,)

    asyncio.run(run())


@pytest.mark.full
def test_nodes_start_under_the_filter_with_the_default_profile_of_docker(tmp_path):
    command = [sys.executable, LIKE_DOCKER, sys.executable, __file__, tmp_path]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    reason, evidence = json.loads(done.stdout)
    assert reason is not None
    assert evidence["writes_lost"] == 1


def test_an_event_loop_gets_no_ring_on_a_kernel_that_hides_its_requests(tmp_path, monkeypatch):
    monkeypatch.setattr(disk_faults, "has_opaque_rings", lambda: True)
    action = f"assert ctypes.CDLL(None).syscall(425, 1, ctypes.create_string_buffer(120)) == -1; {WRITE}"
    assert asyncio.run(cut_power(spec_of(tmp_path, action, ["power"]))).evidence["writes_lost"] == 1

    async def start_without_tracking():
        async with spawn_cluster(spec_of(tmp_path, action, needed_at_start(["power"]))) as cluster:
            assert cluster.running() == (1,)

    asyncio.run(start_without_tracking())


@pytest.mark.skipif(cannot_attach() is not None, reason="a filter cannot be attached")
def test_the_filter_is_attached_if_the_vdso_has_no_room(tmp_path, monkeypatch):
    monkeypatch.setattr(ptrace, "unused", lambda: len(ptrace.image()))
    assert disk_faults._probe_attach.__wrapped__() is None


def io_uring_with(opcode):
    """Return code that sets up a ring as libuv does, and submits one request."""
    return f"""
libc, settings = ctypes.CDLL(None), ctypes.create_string_buffer(120)
ring = libc.syscall(425, 4, settings)
offsets = memoryview(settings.raw).cast('I')[10:17]
queue, entries = mmap.mmap(ring, offsets[6] + 16), mmap.mmap(ring, 256, offset=0x10000000)
entries[0] = {opcode}
entries[4:8] = bytes([255] * 4)
queue[offsets[1]] = 1
assert libc.syscall(426, ring, 1, 0, 0, 0, 0) == 1
"""


@pytest.mark.parametrize(("opcode", "accepted"), [(29, True), (3, False)], ids=["epoll_ctl", "fsync"])
def test_an_io_uring_is_accepted_only_if_it_serves_epoll(tmp_path, opcode, accepted):
    if subprocess.run(
        [sys.executable, "-c", f"import ctypes, mmap{io_uring_with(opcode)}"], capture_output=True
    ).returncode:
        pytest.skip("this host does not allow io_uring")
    spec = spec_of(tmp_path, io_uring_with(opcode) + WRITE, ["power"])
    if accepted:
        injection = asyncio.run(cut_power(spec))
        assert injection.bit and injection.evidence["writes_lost"] == 1
    else:
        with pytest.raises(CannotRunHere, match=r"uses io_uring.* ext4-power-failure"):
            asyncio.run(cut_power(spec))


@pytest.mark.full
@pytest.mark.parametrize(
    ("name", "restarts", "status", "cause"),
    [
        ("SIGALRM", False, 1, "timer signals"),
        ("SIGUSR1", False, 4, "status 4"),
        ("SIGUSR1", False, 1, None),
        ("SIGALRM", True, 4, None),
    ],
)
def test_a_silent_exit_is_blamed_on_the_filter_only_with_a_sign_of_eintr(tmp_path, name, restarts, status, cause):
    if restarts and ptrace.unavailable():
        pytest.skip(ptrace.unavailable())
    action = f"import signal; signal.signal(signal.{name}, lambda *_: os._exit({status}))"
    action += f"; signal.siginterrupt(signal.{name}, {not restarts}); socket.setdefaulttimeout(600)"

    async def run():
        async with spawn_cluster(spec_of(tmp_path, action, needed_at_start(["disks"]))) as cluster:
            async with cluster.machines.slow_disk(1, 1, Counter()):
                pass

            def has_exited():  # Python can miss a signal that arrives just before it blocks, so send it repeatedly.
                if not cluster.unexpected_exits:
                    with suppress(ProcessLookupError):
                        os.kill(cluster.node_state(1).pid, signal.Signals[name])
                return bool(cluster.unexpected_exits)

            await eventually(has_exited, 30)
            return cluster.unexpected_exits[0].cause

    found = asyncio.run(run())
    assert found is None if cause is None else cause in found


def test_a_cluster_without_disk_faults_has_no_filter_and_no_supervisor(tmp_path):
    def filters(pid):
        return Path(f"/proc/{pid}/status").read_text().partition("Seccomp_filters:")[2].split()[0]

    async def run():
        async with spawn_cluster(spec_of(tmp_path, WRITE, needed_at_start([]))) as cluster:
            assert filters(cluster.node_state(1).pid) == filters("self")
            assert [process.name for process in cluster.processes.alive] == ["node 1"]

    asyncio.run(run())


if __name__ == "__main__":  # The Docker test runs this under its profile.
    restricted = spec_of(Path(sys.argv[1]), WRITE, needed_at_start(["power"]))
    print(json.dumps([cannot_attach(), asyncio.run(cut_power(restricted)).evidence]))
