"""The loop of a test changes threads, and what was started on it lives on."""

import os
import subprocess

from seatrial.harness.local.process import die_with_parent
from seatrial.pytest_plugin.sync_bridge import TestLoop


def test_a_node_that_an_ordinary_function_started_outlives_that_function():
    async def start():
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        return subprocess.Popen(  # noqa: ASYNC220 (as nodes are started)
            ["sh", "-c", "read go; sleep 0.1; echo alive"], **pipes, preexec_fn=die_with_parent(os.getpid())
        )

    async def ask(process):
        return process.communicate(b"\n", timeout=60)[0]

    loop = TestLoop()
    try:
        assert loop.run(ask(loop.call(start()))) == b"alive\n"
    finally:
        loop.close()
