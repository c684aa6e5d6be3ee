"""The loop of a test changes threads, and what was started on it lives on."""

import asyncio
import os
import signal
import subprocess
import threading

import pytest

from seatrial.harness.environments.local.process import die_with_parent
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


def test_a_ctrl_c_that_does_not_wake_the_loop_still_ends_the_test():
    """pytest once hung until the test's time limit, because nothing else woke the idle loop."""
    slept = []

    def interrupt():
        signal.pthread_kill(threading.get_ident(), signal.SIGINT)

    async def sleep():
        began = asyncio.get_running_loop().time()
        threading.Timer(0.05, interrupt).start()
        try:
            await asyncio.sleep(60)
        finally:
            slept.append(asyncio.get_running_loop().time() - began)

    loop = TestLoop()
    try:
        with pytest.raises(KeyboardInterrupt):
            loop.run(sleep())
    finally:
        loop.close()
    assert slept[0] < 60
