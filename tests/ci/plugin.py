"""The pytest plugin of `.ci/run`. It selects the tests of a queue, and writes each result to the journal."""

import time
from collections import Counter, defaultdict
from pathlib import Path

import pytest
from tests.ci.costs import UNKNOWN_S, read_costs
from tests.ci.cpu_clock import CpuClock
from tests.ci.drawing import in_turns, is_among, shuffled, within_budget
from tests.ci.journal import Journal, Outcome, Queue, Result
from tests.ci.long_runs import read_long_runs
from tests.ci.steps import BUDGET_CPU_S, MAIN_QUEUE

ALWAYS = ["tests/tidy/test_make_targets.py::test_the_target_passes[linters]", "tests/tidy/test_tidy.py"]
PLANTED_BUGS = ["tests/harness/planted"]
STORED_DATA = ["tests/released"]
NOT_RUN = "[NOTRUN]"  # Pytest puts this before the reason of `xfail(run=False)`.


def pytest_addoption(parser):
    parser.addoption("--ci-journal", type=Path, metavar="DIRECTORY", help="record results, and omit finished tests")
    parser.addoption("--ci-queue", metavar="NAME", help=f"keep the tests of this long run, or of `{MAIN_QUEUE}`")


def pytest_configure(config):
    """Only the processes of xdist record. A simulated test starts another pytest, which gets the same options."""
    if hasattr(config, "workerinput"):
        config.pluginmanager.register(_Recorder(Journal(config.getoption("ci_journal"))))
    elif config.getoption("numprocesses", None):
        config.pluginmanager.register(_Controller(Journal(config.getoption("ci_journal"))))


def is_costly(item):
    return bool(item.get_closest_marker("full") or item.get_closest_marker("external"))


def is_in_queue(item, queue, long_runs, settings):
    """The quick tests of a long run also belong to the main queue."""
    if queue != MAIN_QUEUE:
        return is_among(item.nodeid, long_runs[queue].tests)
    runs = [run for run in long_runs.values() if is_among(item.nodeid, run.tests)]
    is_wanted = not settings.has_budget or is_among(item.nodeid, [*settings.changed_tests, *settings.last_failures])
    return not is_costly(item) or all(run.joins_main_queue and is_wanted for run in runs)


def sampled(items, seed):
    """Return the items without the cases that the seed omits, which are never all of a function."""
    cases_by_function = defaultdict(dict)
    for item in items:
        if item.get_closest_marker("sampled"):
            cases_by_function[item.nodeid.partition("[")[0]][item.nodeid] = item
    omitted = set()
    for cases in cases_by_function.values():
        tests = shuffled(cases, seed)
        (count,) = cases[tests[0]].get_closest_marker("sampled").args
        omitted.update(tests[max(count, 1) :])
    return [item for item in items if item.nodeid not in omitted]


def drawn(items, settings):
    """Return the quick tests, and the costly ones that fit the budget. The costliest files come first."""
    cpu_s = defaultdict(lambda: UNKNOWN_S, read_costs())
    tests = shuffled((item.nodeid for item in items if is_costly(item)), settings.seed)
    first, *groups = (
        [test for test in tests if is_among(test, places)]
        for places in ([*settings.last_failures, *ALWAYS], PLANTED_BUGS, STORED_DATA, settings.changed_tests)
    )
    chosen = set(within_budget([*first, *in_turns(groups, cpu_s), *tests], BUDGET_CPU_S, cpu_s))
    cpu_s_by_file = Counter()
    for item in items:
        cpu_s_by_file[item.path] += cpu_s[item.nodeid] if item.nodeid in chosen else 0
    kept = [item for item in items if item.nodeid in chosen or not is_costly(item)]
    return sorted(kept, key=lambda item: -cpu_s_by_file[item.path])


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
        name, settings, long_runs = config.getoption("ci_queue"), self._journal.settings(), read_long_runs()
        selected = members = [item for item in items if is_in_queue(item, name, long_runs, settings)]
        if name == MAIN_QUEUE and settings.seed is not None:
            failed = {item for item in members if item.nodeid in settings.last_failures}
            wanted = failed.union(sampled(members, settings.seed))
            selected = [item for item in members if item in wanted]
        if settings.has_budget:
            selected = drawn(selected, settings)
        if config.workerinput["workerid"] == "gw0":  # All workers collect the same.
            queue = Queue(
                tests=[item.nodeid for item in selected],
                costly_tests=[item.nodeid for item in selected if is_costly(item)],
                left_out=len(items) - len(selected) if name == MAIN_QUEUE else 0,
                skipped_files=self._skipped_files,
            )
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
