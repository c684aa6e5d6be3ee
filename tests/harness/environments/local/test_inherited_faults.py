"""A process that starts during a fault inherits it, and must be restored when the fault ends."""

import asyncio
import contextlib
import os
import resource
import socket
import subprocess
import sys
from collections import Counter

import pytest

from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.environments.local.linux import output_stall, ptrace, rlimits

pytestmark = pytest.mark.slow
PROGRAM = """
import mmap, os, socket, sys
channel = socket.socket(fileno=0)
channel.send(b".")
channel.recv(1)
if os.fork() == 0:
    if sys.argv[1] == "exec":
        os.execv("/bin/sh", ["sh", "-c", "printf . >&0; read line; echo restored"])
    channel.send(b".")
    channel.recv(1)
    mmap.mmap(-1, 1 << 28, flags=mmap.MAP_PRIVATE)
    os.write(1, b"restored\\n")
    os._exit(0)
sys.exit(os.wait()[1] != 0)
"""


@pytest.mark.parametrize(("fault", "start"), [("memory", "fork"), ("output", "fork"), ("output", "exec")])
def test_a_child_that_starts_during_a_fault_is_restored(fault, start, tmp_path):
    if reason := rlimits.unavailable() if fault == "memory" else ptrace.unavailable():
        pytest.skip(reason)
    ours, theirs = socket.socketpair()
    ours.settimeout(60)

    async def run(pid):
        ours.recv(1)
        counted = Counter()
        context = (
            rlimits.limited(pid, fault, counted) if fault == "memory" else output_stall.stalled(pid, counted, tmp_path)
        )
        async with context:
            ours.send(b".")
            ours.recv(1)
        ours.send(b"\n")

    command = [sys.executable, "-I", "-S", "-c", PROGRAM, start]
    with (
        (tmp_path / "log").open("ab") as log,
        theirs,
        subprocess.Popen(command, stdin=theirs, stdout=log, stderr=log) as node,
        ours,
    ):
        asyncio.run(run(node.pid))
        assert node.wait(60) == 0
    assert (tmp_path / "log").read_text() == "restored\n"


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can start a process that changes its user")
def test_a_limit_that_cannot_be_restored_is_an_error():
    program = "import os; print(flush=True); input(); os.setuid(1); print(flush=True); input()"

    async def run(node):
        node.stdout.readline()
        async with rlimits.limited(node.pid, "files", Counter()):
            node.stdin.write(b"\n")
            node.stdout.readline()
            with contextlib.suppress(PermissionError):
                resource.prlimit(node.pid, resource.RLIMIT_NOFILE)
                pytest.skip("this user may change the limits of every process")

    with subprocess.Popen([sys.executable, "-I", "-S", "-c", program], stdin=-1, stdout=-1, bufsize=0) as node:
        try:
            with pytest.raises(ClusterError, match=f"cannot restore the limits of process {node.pid}"):
                asyncio.run(run(node))
        finally:
            node.kill()
