"""A node starts although a library's fork handler crashes the process that starts it."""

import subprocess
import sys

import pytest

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


@pytest.mark.slow
@pytest.mark.parametrize(("crashes", "output"), [(2, "exited with 0"), (3, "that starts it ended with status 9")])
def test_a_crashed_fork_is_repeated(tmp_path, crashes, output):
    done = subprocess.run([sys.executable, "-c", PROGRAM, str(crashes)], cwd=tmp_path, capture_output=True, text=True)
    assert output in done.stdout + done.stderr
