"""The settings and fixtures that all tests share."""

from __future__ import annotations

import atexit
import gc
import os
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

import pytest
from hypothesis import settings
from hypothesis.internal.conjecture import providers

# Nodes are forked from this process, and gRPC's handlers for that can hang in the child before it becomes a node.
os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")

# On GitHub, the findings of these tests are not those of the job.
os.environ.pop("GITHUB_ACTIONS", None)

# The private state of the tests, and of the commands that they start, is not the user's.
STATE = os.environ["XDG_STATE_HOME"] = tempfile.mkdtemp(prefix="seatrial-test-state-")

# Where these tests run in the background of a script, Ctrl-C is ignored, also by all that they start: and it is tested.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

# Each test gets the same examples every time. Hypothesis would also draw the constants of all imported modules, which
# depend on the tests that the worker has run before. It has no setting for that.
settings.register_profile("seatrial", deadline=None, print_blob=True, derandomize=True)
settings.load_profile("seatrial")
providers._get_local_constants = lambda: providers._local_constants

# What is imported and collected stays: to look through it takes a seventh of collecting, and a tenth of the tests.
gc.disable()
atexit.register(gc.freeze)


TESTS = Path(__file__).parent


def pytest_configure(config):
    """Give each worker a session, because Linux shares the CPU equally between sessions.

    Each node has its own. In one session, all workers and their harnesses together would get the share of one node.
    """
    if hasattr(config, "workerinput") and os.getpgrp() != os.getpid():
        os.setsid()


def pytest_unconfigure():
    shutil.rmtree(STATE, ignore_errors=True)


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector):
    """Let each worker begin with another directory. In a new checkout, they then share the compiling of the tests."""
    report = yield
    if collector.path == TESTS and (worker := getattr(collector.config, "workerinput", None)):
        first = len(report.result) * int(worker["workerid"].removeprefix("gw")) // worker["workercount"]
        report.result = [*report.result[first:], *report.result[:first]]
    return report


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    """Restore the order of the directories, because all workers need the same one."""
    items.sort(key=lambda item: item.nodeid.partition("::")[0].split("/")[:2])


def pytest_collection_finish() -> None:
    gc.enable()
    gc.collect()
    gc.freeze()
    gc.set_threshold(50_000, 20, 50)  # Like the `seatrial` command, the tests spend less time if they collect rarely.


@pytest.fixture(autouse=True, scope="module")
def _collect_clients():
    """Finalize a module's unreferenced clients. Otherwise they keep reconnecting, and log between later tests."""
    yield
    gc.collect()


@pytest.fixture(scope="session")
def engine():
    """The path of the exact engine. The test is skipped if this host cannot run it."""
    from seatrial.engine.availability import unavailable
    from seatrial.engine.build import built

    if reason := unavailable():
        pytest.skip(reason)
    return built()


@pytest.fixture(scope="session")
def fixed_addresses():
    """Skip the test if this host does not let a process switch off address randomization."""
    status, output = subprocess.getstatusoutput("setarch --addr-no-randomize true")
    if status:
        pytest.skip(output)


def _of_the_process():
    handlers = {number.name: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)}
    return {**handlers, "blocked signals": signal.pthread_sigmask(signal.SIG_BLOCK, []), "directory": Path.cwd()}


@pytest.fixture(autouse=True)
def _process_is_left_as_found():
    """Else another test fails, and only when it happens to come later in the same worker."""
    before = _of_the_process()
    yield
    assert _of_the_process() == before, "this test changed its process: run what does so in one of its own"
