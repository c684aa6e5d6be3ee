"""The settings that all tests share, and the options that select samples and shards of them."""

from __future__ import annotations

import atexit
import functools
import gc
import math
import os
import random
import signal
import subprocess
import zlib
from collections import Counter, defaultdict
from pathlib import Path

import pytest
from hypothesis import settings
from hypothesis.internal.conjecture import providers

# Nodes are forked from this process, and gRPC's handlers for that can hang in the child before it becomes a node.
os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")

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
VARIANTS_PER_CHOSEN = 4


def pytest_configure(config):
    """Give each worker a session, because Linux shares the CPU equally between sessions.

    Each node has its own. In one session, all workers and their harnesses together would get the share of one node.
    """
    if hasattr(config, "workerinput") and os.getpgrp() != os.getpid():
        os.setsid()
    if config.getoption("resume") and not hasattr(config, "workerinput"):
        config.pluginmanager.register(_PassedTests(config.getoption("resume")))


class _PassedTests:
    """Appends each test to a file as soon as it has passed, so that an interrupted run loses nothing."""

    def __init__(self, path):
        self._path = path
        self._not_passed = set()

    def pytest_runtest_logreport(self, report):
        if not report.passed:
            self._not_passed.add(report.nodeid)
        elif report.when == "teardown" and report.nodeid not in self._not_passed:
            with self._path.open("a") as file:
                print(report.nodeid, file=file)


def pytest_addoption(parser):
    parser.addoption("--record-skipped", type=Path, metavar="FILE", help="write the ids of the skipped tests to FILE")
    parser.addoption(
        "--remainder",
        type=Path,
        metavar="FILE",
        help="run the tests that `make test` omits, and those that it skipped and recorded in FILE",
    )
    parser.addoption("--resume", type=Path, metavar="FILE", help="omit the tests in FILE, and add each that passes")
    parser.addoption("--shard", type=_shard, metavar="K/N", help="keep the Kth of N disjoint parts of the tests")
    parser.addoption("--sample", type=int, metavar="N", help="keep one in N of the `sampled` tests, or of a flake hunt")


def _shard(text):
    number, count = map(int, text.split("/"))
    if not 1 <= number <= count:
        raise ValueError(text)
    return number, count


def _of_shard(items, number, count):
    """Deal the cases of each test to the shards in turn. Its name decides where it starts, so other tests do not."""
    dealt = Counter()
    for item in items:
        test = item.nodeid.partition("[")[0]
        dealt[test] += 1
        if (zlib.crc32(test.encode()) + dealt[test]) % count == number - 1:
            yield item


def _is_in(item, ids):
    return not ids.isdisjoint((item.nodeid, item.nodeid.partition("[")[0], item.nodeid.partition("::")[0]))


@functools.cache
def _seed_of_the_sample():
    """Return SEATRIAL_SAMPLE_SEED, or else the commit. Each commit thus runs another sample, which can be repeated."""
    if seed := os.environ.get("SEATRIAL_SAMPLE_SEED"):
        return seed
    try:
        commit = subprocess.run(["git", "rev-parse", "HEAD"], cwd=TESTS, capture_output=True, text=True).stdout
    except FileNotFoundError:
        commit = ""
    return commit[:12] or "no-commit"


def _omitted_variants(items, seed):
    """Return all but one in VARIANTS_PER_CHOSEN of each group of variants. At least one of a group is kept."""
    groups = defaultdict(list)
    for item in items:
        if (mark := item.get_closest_marker("variant")) and not item.get_closest_marker("nightly"):
            groups[item.nodeid.partition("[")[0], mark.args].append(item)
    omitted = set()
    for group in groups.values():
        group.sort(key=lambda item: random.Random(seed + item.nodeid).random())
        omitted.update(group[math.ceil(len(group) / VARIANTS_PER_CHOSEN) :])
    return omitted


def _sample(items, config):
    """Omit most variants, and most `sampled` tests. Each of those is drawn on its own, regardless of other tests."""
    seed, share = _seed_of_the_sample(), config.getoption("sample")
    is_flake_hunt = config.getoption("flake_hunt", None)
    omitted = _omitted_variants(items, seed)
    for item in items:
        if item in omitted:
            continue
        is_optional = is_flake_hunt or item.get_closest_marker("sampled")
        if not is_optional or random.Random(seed + item.nodeid).randrange(share) == 0:
            yield item


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector):
    """Let each worker begin with another directory. In a new checkout, they then share the compiling of the tests."""
    report = yield
    if collector.path == TESTS and (worker := getattr(collector.config, "workerinput", None)):
        first = len(report.result) * int(worker["workerid"].removeprefix("gw")) // worker["workercount"]
        report.result = [*report.result[first:], *report.result[:first]]
    return report


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config, items):
    """Mark `sampled` tests and variants as `full`, before `-m` selects by mark. Then apply the options above."""
    items.sort(key=lambda item: item.nodeid.partition("::")[0].split("/")[:2])  # All workers need the same order.
    for item in items:
        if item.get_closest_marker("sampled") or item.get_closest_marker("variant"):
            item.add_marker("full")
    kept = list(items)
    if shard := config.getoption("shard"):
        kept = list(_of_shard(kept, *shard))
    if record := config.getoption("remainder"):
        skipped = set(record.read_text().splitlines()) if record.exists() else set()
        kept = [
            item
            for item in kept
            if item.get_closest_marker("full") or item.get_closest_marker("external") or _is_in(item, skipped)
        ]
    if (record := config.getoption("resume")) and record.exists():
        passed = set(record.read_text().splitlines())
        kept = [item for item in kept if item.nodeid not in passed]
    if config.getoption("sample"):
        kept = list(_sample(kept, config))
    config.hook.pytest_deselected(items=list(set(items) - set(kept)))
    items[:] = kept


def pytest_terminal_summary(terminalreporter, config):
    """Print the seed of the sample, and record the skipped tests."""
    if config.getoption("sample"):
        terminalreporter.write_line(f"to repeat this sample, set SEATRIAL_SAMPLE_SEED={_seed_of_the_sample()}")
    if record := config.getoption("record_skipped"):
        # A test's parameters may differ once the missing program is installed.
        skipped = {report.nodeid.partition("[")[0] for report in terminalreporter.stats.get("skipped", ())}
        record.write_text("".join(f"{test}\n" for test in sorted(skipped)))


def pytest_collection_finish() -> None:
    gc.enable()
    gc.collect()
    gc.freeze()


@pytest.fixture(autouse=True, scope="module")
def _collect_clients():
    """Finalize a module's unreferenced clients. Otherwise they keep reconnecting, and log between later tests."""
    yield
    gc.collect()


@pytest.fixture(scope="session")
def engine():
    """The path of the exact engine. The test is skipped if this host cannot run it."""
    from seatrial.harness.environments.exact.availability import unavailable
    from seatrial.harness.environments.exact.build import built

    if reason := unavailable():
        pytest.skip(reason)
    return built()


def _of_the_process():
    handlers = {number.name: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)}
    return {**handlers, "blocked signals": signal.pthread_sigmask(signal.SIG_BLOCK, []), "directory": Path.cwd()}


@pytest.fixture(autouse=True)
def _process_is_left_as_found():
    """Else another test fails, and only when it happens to come later in the same worker."""
    before = _of_the_process()
    yield
    assert _of_the_process() == before, "this test changed its process: run what does so in one of its own"
