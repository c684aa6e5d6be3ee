"""However a harness ends, nothing that it started lives on: no process, no grandchild, no directory, no port."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import psutil
import pytest

from seatrial.harness.cluster.ports import split_address
from seatrial.harness.environments.local.linux.disk_faults import unavailable
from seatrial.harness.environments.local.linux.ext4_images import unavailable as without_images
from seatrial.harness.environments.local.netns.client import unavailable as without_namespaces

pytestmark = pytest.mark.slow
TESTDATA = Path(__file__).parent / "testdata"
DEADLINE_S = 10.0


def start_harness(
    request: pytest.FixtureRequest, system: Path, how: str, environment: str = "local"
) -> tuple[subprocess.Popen[str], dict[str, Any], list[psutil.Process]]:
    """The harness, what it printed, and every process below it."""
    harness = subprocess.Popen(
        [sys.executable, str(TESTDATA / "harness.py"), str(system), how, environment],
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        text=True,
        start_new_session=True,
    )
    request.addfinalizer(harness.kill)
    assert harness.stdout is not None
    printed = json.loads(harness.stdout.readline())
    try:
        below = psutil.Process(harness.pid).children(recursive=True)
    except psutil.NoSuchProcess:
        below = []
    known = {process.pid for process in below}
    for pid in printed["pids"]:
        if pid not in known:
            with contextlib.suppress(psutil.NoSuchProcess):
                below.append(psutil.Process(pid))
    return harness, printed, below


def poll(what: str, holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + DEADLINE_S
    while not holds():
        assert time.monotonic() < deadline, f"not within {DEADLINE_S} s: {what}"
        time.sleep(0.01)


def assert_nothing_left(printed: dict[str, Any], below: list[psutil.Process]) -> None:
    def is_alive(process: psutil.Process) -> bool:
        with contextlib.suppress(psutil.NoSuchProcess):  # The process can be reaped between the two calls.
            return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
        return False

    poll("every process has ended", lambda: not any(map(is_alive, below)))
    poll("the directory is gone", lambda: not Path(printed["root"]).exists())
    for address in printed["addresses"]:
        with socket.socket() as server:
            server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            server.bind(split_address(address))


@pytest.mark.full
def test_an_exception_leaves_nothing(request: pytest.FixtureRequest) -> None:
    harness, printed, below = start_harness(request, TESTDATA / "dummy.toml", "raise")
    assert harness.wait(DEADLINE_S) == 1
    assert_nothing_left(printed, below)


@pytest.mark.full
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGKILL])
def test_a_signal_leaves_nothing(request: pytest.FixtureRequest, number: signal.Signals) -> None:
    harness, printed, below = start_harness(request, TESTDATA / "dummy.toml", "wait")
    assert len(below) >= 5, "three nodes, the proxy and the guardian"
    harness.send_signal(number)
    assert harness.wait(DEADLINE_S) != 0
    assert_nothing_left(printed, below)


@pytest.mark.full
@pytest.mark.skipif(unavailable() is not None, reason=str(unavailable()))
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_a_call_that_is_held_ends_with_the_harness(request: pytest.FixtureRequest, number: signal.Signals) -> None:
    harness, printed, below = start_harness(request, Path(f"{TESTDATA / 'notebook.py'}:Careful"), "held")
    harness.send_signal(number)
    assert harness.wait(DEADLINE_S) != 0
    assert_nothing_left(printed, below)


@pytest.mark.full
@pytest.mark.skipif(without_namespaces() is not None, reason=str(without_namespaces()))
@pytest.mark.parametrize("how", ["down", "wait", "cut"])
def test_namespaces_end_with_the_harness(request: pytest.FixtureRequest, how: str) -> None:
    interfaces = {path.name for path in Path("/sys/class/net").iterdir()}
    harness, printed, below = start_harness(request, TESTDATA / "dummy.toml", how, "netns")
    networks = networks_now()
    own = {networks[process.pid] for process in below if process.pid in networks} - {networks[os.getpid()]}
    assert len(own) == (1 if how == "down" else 4), "the network between the nodes, and one for each that runs"
    # Keep the namespaces open. Otherwise the kernel can reuse their numbers for the namespaces of a concurrent test.
    for pid in {network: pid for pid, network in networks.items() if network in own}.values():
        request.addfinalizer(partial(os.close, os.open(f"/proc/{pid}/ns/net", os.O_RDONLY)))
    harness.kill()
    harness.wait(DEADLINE_S)
    assert_nothing_left(printed, below)
    assert not own & set(networks_now().values())
    assert {path.name for path in Path("/sys/class/net").iterdir()} == interfaces


@pytest.mark.full
@pytest.mark.skipif(without_images() is not None, reason=str(without_images()))
def test_images_end_with_the_harness(request: pytest.FixtureRequest) -> None:
    harness, printed, below = start_harness(request, TESTDATA / "dummy.toml", "mounted")

    def loop_devices() -> int:
        found = 0
        for file in Path("/sys/block").glob("loop*/loop/backing_file"):
            with contextlib.suppress(OSError):
                found += printed["root"] in file.read_text()
        return found

    assert loop_devices() == 3
    harness.kill()
    harness.wait(DEADLINE_S)
    assert_nothing_left(printed, below)
    poll("the loop devices are free", lambda: not loop_devices())


def networks_now() -> dict[int, str]:
    """The network namespace of each process."""
    found = {}
    for pid in psutil.pids():
        with contextlib.suppress(OSError):
            found[pid] = str(Path(f"/proc/{pid}/ns/net").readlink())
    return found


@pytest.mark.full
def test_a_group_that_is_interrupted_as_a_terminal_does_it_leaves_nothing(request: pytest.FixtureRequest) -> None:
    harness, printed, below = start_harness(request, TESTDATA / "dummy.toml", "wait")
    os.killpg(harness.pid, signal.SIGINT)
    assert harness.wait(DEADLINE_S) != 0
    assert_nothing_left(printed, below)


@pytest.mark.full
def test_grandchildren_end_even_when_the_harness_is_killed(request: pytest.FixtureRequest, tmp_path: Path) -> None:
    """A system that is started by a script: only the guardian can reach what the script has started."""
    description = (TESTDATA / "dummy.toml").read_text().replace("{here}", str(TESTDATA))
    system = tmp_path / "wrapped.toml"
    system.write_text(description.replace('["python3",', '["sh", "-c", \'"$@" & wait\', "sh", "python3",'))
    harness, printed, below = start_harness(request, system, "wait")
    assert len(below) >= 8, "three scripts, three nodes, the proxy and the guardian"
    harness.kill()
    harness.wait(DEADLINE_S)
    assert_nothing_left(printed, below)
