"""A node's processes start and stop whatever they, or the harness, do around a fork."""

import asyncio
import os
import subprocess
import sys
from contextlib import nullcontext

import pytest

from seatrial.harness.environments.local import process_tree
from seatrial.harness.environments.local.node_tree import spawn_tree
from seatrial.harness.environments.local.process import Processes
from seatrial.harness.environments.local.subreaper import HAS_CHILDREN_FILES

PROGRAM = """
import asyncio, os, sys
from pathlib import Path
from seatrial.harness.environments.local.node_tree import spawn_tree
from seatrial.harness.environments.local.process import Processes

async def main():
    processes, forks = Processes(lambda process: None), []
    crash = lambda: len(forks) <= int(sys.argv[1]) and os._exit(9)
    os.register_at_fork(before=lambda: forks.append(1), after_in_child=crash)
    try:
        tree = spawn_tree(processes, "node 1", ["/bin/true"], environment={}, logs=Path(), inherited=(), namespace=())
        print("exited with", await tree.wait())
    finally:
        await processes.close()

asyncio.run(main())
"""
# Its first child is an ordinary fork. The thread waits in `vfork` until something opens the pipe for writing.
SPAWNS_FROM_A_THREAD = """
import os, threading, time
if not os.fork():
    time.sleep(600)
opening = [(os.POSIX_SPAWN_OPEN, 0, "pipe", os.O_RDONLY, 0)]
spawn = lambda: os.posix_spawn("/bin/sleep", ["sleep", "600"], {}, file_actions=opening)
threading.Thread(target=spawn).start()
time.sleep(600)
"""


@pytest.mark.slow
@pytest.mark.parametrize(("crashes", "output"), [(2, "exited with 0"), (3, "that starts it ended with status 9")])
def test_a_crashed_fork_is_repeated(tmp_path, crashes, output):
    done = subprocess.run([sys.executable, "-c", PROGRAM, str(crashes)], cwd=tmp_path, capture_output=True, text=True)
    assert output in done.stdout + done.stderr


async def until(is_true):
    async with asyncio.timeout(60):
        while not is_true():
            await asyncio.sleep(0.001)


@pytest.mark.slow
@pytest.mark.skipif(not HAS_CHILDREN_FILES, reason="needs the children of each thread in /proc")
@pytest.mark.parametrize("does_child_go_on", [True, False])
def test_a_pause_waits_only_for_a_child_that_blocks_a_thread_of_its_parent(tmp_path, monkeypatch, does_child_go_on):
    monkeypatch.setattr(process_tree, "STOP_S", 60 if does_child_go_on else 0.1)
    os.mkfifo(tmp_path / "pipe")

    async def run():
        processes, argv = Processes(lambda process: None), [sys.executable, "-c", SPAWNS_FROM_A_THREAD]
        try:
            tree = spawn_tree(processes, "node 1", argv, environment={}, logs=tmp_path, inherited=(), namespace=())
            await until(lambda: len(tree.members()) == 3)
            tree.stop_next()
            await until(lambda: tree.members()[0].state == "stopped")
            tree.stop_next()
            await until(lambda: tree.members()[1].state == "stopped")
            with (tmp_path / "pipe").open("r+b", buffering=0) if does_child_go_on else nullcontext():
                await until(tree.stop_next)
            await until(lambda: process_tree.has_stopped(tree.pid) == does_child_go_on)
        finally:
            await processes.close()

    asyncio.run(run())
