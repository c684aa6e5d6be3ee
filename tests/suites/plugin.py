"""The pytest plugin that keeps only the tests of one suite, and records their times."""

import time
from pathlib import Path

import pytest
from tests.suites import table
from tests.suites.cpu_clock import CpuClock


def pytest_addoption(parser):
    parser.addoption("--suite", metavar="NAME", help="keep the tests of this suite, or with `ci` those of ci.txt")
    parser.addoption("--times", type=Path, metavar="FILE", help="append each test's CPU and wall seconds to FILE")


def pytest_configure(config):
    if path := config.getoption("times"):
        config.pluginmanager.register(_Times(path.resolve()))


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config, items):
    """Select the suite before `-m` and `-k` remove any test."""
    name = config.getoption("suite")
    if name is None:
        return
    selection = table.selection_of(name)
    _report_stale_patterns(config, selection, [_name_of(item) for item in items])
    kept = [item for item in items if table.look_up(_name_of(item), selection)]
    config.hook.pytest_deselected(items=list(set(items) - set(kept)))
    items[:] = kept


def _name_of(item):
    return item.nodeid.removeprefix("tests/")


def _report_stale_patterns(config, patterns, tests):
    """Fail the run for each pattern that matches no test. A file that was skipped as a whole is not judged."""
    files = set(map(table.path_of, tests))
    for pattern in patterns:
        if table.path_of(pattern) in files and not any(table.matches(pattern, test) for test in tests):
            report = pytest.CollectReport(pattern, "failed", f"no test matches {pattern}", [])
            config.hook.pytest_collectreport(report=report)


class _Times:
    """Appends a line as each test ends. A shared fixture counts toward the first test that uses it."""

    def __init__(self, path):
        self._path = path
        self._clock = CpuClock()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item):
        cpu_before, began = self._clock.seconds(), time.monotonic()
        result = yield
        cpu_s, wall_s = self._clock.seconds() - cpu_before, time.monotonic() - began
        with self._path.open("a") as file:
            file.write(f"{cpu_s:.3f}\t{wall_s:.3f}\t{item.nodeid}\n")
        return result
