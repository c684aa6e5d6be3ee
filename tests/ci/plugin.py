"""The pytest plugin of `.ci/run`. It selects the tests of a queue, and writes each result to the journal."""

import hashlib
import time
from collections import defaultdict
from pathlib import Path

import pytest
from tests.ci.cpu_clock import CpuClock
from tests.ci.journal import Journal, Outcome, Queue, Result
from tests.ci.long_runs import read_long_runs
from tests.ci.steps import MAIN_QUEUE

NOT_RUN = "[NOTRUN]"  # Pytest puts this before the reason of `xfail(run=False)`.


def pytest_addoption(parser):
    parser.addoption("--ci-journal", type=Path, metavar="DIRECTORY", help="record results, and omit finished tests")
    parser.addoption("--ci-queue", metavar="NAME", help=f"keep the tests of this long run, or of `{MAIN_QUEUE}`")
    parser.addoption("--ci-seed", type=int, metavar="N", help="draw the cases of sampled tests with this seed")


def pytest_configure(config):
    """Only the processes of xdist record. A simulated test starts another pytest, which gets the same options."""
    if hasattr(config, "workerinput"):
        config.pluginmanager.register(_Recorder(Journal(config.getoption("ci_journal"))))
    elif config.getoption("numprocesses", None):
        config.pluginmanager.register(_Controller(Journal(config.getoption("ci_journal"))))


def is_in_queue(item, queue, long_runs):
    """The quick tests of a long run also belong to the main queue."""
    if queue != MAIN_QUEUE:
        return long_runs[queue].has_test(item.nodeid)
    is_quick = not item.get_closest_marker("full") and not item.get_closest_marker("external")
    return is_quick or not any(run.has_test(item.nodeid) for run in long_runs.values())


def unsampled_cases(items, seed):
    """Return the cases that the seed omits, which are never all. A new case displaces at most one that was drawn."""
    cases_by_function = defaultdict(list)
    for item in items:
        if item.get_closest_marker("sampled"):
            cases_by_function[item.nodeid.partition("[")[0]].append(item)
    omitted = set()
    for cases in cases_by_function.values():
        cases.sort(key=lambda item: hashlib.sha256(f"{seed} {item.nodeid}".encode()).digest())
        (count,) = cases[0].get_closest_marker("sampled").args
        omitted.update(cases[max(count, 1) :])
    return omitted


def skip_reason_of(report):
    return report.longrepr[2].removeprefix("Skipped: ")


class _Controller:
    """The hooks of the process that starts the workers."""

    def __init__(self, journal):
        self._journal = journal
        # A skipped test runs again, because `make test` lacks programs that the main queue has.
        self._finished = [name for name, result in journal.results().items() if result.outcome != Outcome.SKIPPED]

    def pytest_configure_node(self, node):
        """Give every worker the same list, because one that replaces a crashed worker must collect the same tests."""
        node.workerinput["ci_finished"] = self._finished

    def pytest_handlecrashitem(self, crashitem):
        self._journal.append(Result(name=crashitem, outcome=Outcome.FAILED, cpu_s=0, wall_s=0))


class _Recorder:
    def __init__(self, journal):
        self._journal = journal
        self._clock = CpuClock()
        self._skipped_files = {}
        self._reports = []

    def pytest_collectreport(self, report):
        if report.skipped:
            self._skipped_files[report.nodeid] = skip_reason_of(report)

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, config, items):
        selected = self._select(config, items) if config.getoption("ci_queue") else items
        finished = set(config.workerinput["ci_finished"])
        remaining = [item for item in selected if item.nodeid not in finished]
        config.hook.pytest_deselected(items=list(set(items) - set(remaining)))
        items[:] = remaining

    def _select(self, config, items):
        name, seed = config.getoption("ci_queue"), config.getoption("ci_seed")
        long_runs = read_long_runs()
        members = [item for item in items if is_in_queue(item, name, long_runs)]
        omitted = set() if seed is None else unsampled_cases(members, seed)
        selected = [item for item in members if item not in omitted]
        if config.workerinput["workerid"] == "gw0":  # All workers collect the same.
            tests = [item.nodeid for item in selected]
            queue = Queue(tests=tests, unsampled_cases=len(omitted), skipped_files=self._skipped_files)
            self._journal.store_queue(name, queue)
        return selected

    def pytest_runtest_logreport(self, report):
        """Record each logged report, because those of a simulated test are made in another process."""
        self._reports.append(report)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item):
        self._reports = []
        cpu_before, began = self._clock.seconds(), time.monotonic()
        was_handled = yield
        cpu_s, wall_s = round(self._clock.seconds() - cpu_before, 3), round(time.monotonic() - began, 3)
        outcome, reason = self._outcome()
        self._journal.append(Result(name=item.nodeid, outcome=outcome, skip_reason=reason, cpu_s=cpu_s, wall_s=wall_s))
        return was_handled

    def _outcome(self):
        """Combine the reports of a test's set-up, call and teardown. An expected failure is a pass if it has run."""
        if any(report.failed for report in self._reports):
            return Outcome.FAILED, ""
        for report in self._reports:
            if getattr(report, "wasxfail", "").startswith(NOT_RUN):
                return Outcome.SKIPPED, report.wasxfail
            if report.skipped and not hasattr(report, "wasxfail"):
                return Outcome.SKIPPED, skip_reason_of(report)
        return Outcome.PASSED, ""
