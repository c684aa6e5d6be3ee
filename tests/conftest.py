"""What all tests share: Hypothesis without a time limit an example, because this machine may be busy, gRPC that leaves
forks alone, a garbage collector that does not look through thousands of tests again and again, and a process that is
the same for each."""

from __future__ import annotations

import atexit
import gc
import os
import signal
from pathlib import Path

import pytest
from hypothesis import settings

# Nodes are forked from this process, and gRPC's handlers for that can hang in the child before it becomes a node.
os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")

# Where these tests run in the background of a script, Ctrl-C is ignored, also by all that they start: and it is tested.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

# In CI the same examples every time: a red build is then about the change, and a seed found elsewhere becomes a test.
settings.register_profile("seatrial", deadline=None, print_blob=True, derandomize=bool(os.environ.get("CI")))
settings.load_profile("seatrial")

# What is imported and collected stays: to look through it takes a seventh of collecting, and a tenth of the tests.
gc.disable()
atexit.register(gc.freeze)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    """Mark the tests that full_tier.txt lists as `full`, before `-m` selects by mark."""
    lines = Path(__file__).with_name("full_tier.txt").read_text().splitlines()
    listed = {line.split(maxsplit=1)[1] for line in lines if line and not line.startswith("#")}
    for item in items:
        if item.nodeid in listed or item.nodeid.partition("[")[0] in listed:
            item.add_marker(pytest.mark.full)


def pytest_collection_finish() -> None:
    gc.enable()
    gc.collect()
    gc.freeze()


@pytest.fixture(autouse=True, scope="module")
def _collect_clients():
    """Finalize a module's unreferenced clients. Otherwise they keep reconnecting, and log between later tests."""
    yield
    gc.collect()


def _of_the_process():
    handlers = {number.name: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)}
    return {**handlers, "blocked signals": signal.pthread_sigmask(signal.SIG_BLOCK, []), "directory": Path.cwd()}


@pytest.fixture(autouse=True)
def _process_is_left_as_found():
    """Else another test fails, and only when it happens to come later in the same worker."""
    before = _of_the_process()
    yield
    assert _of_the_process() == before, "this test changed its process: run what does so in one of its own"
