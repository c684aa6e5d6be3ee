"""The plugin through which pytest lists, selects and reports its tests. A test's name is its node ID.

PYTEST_DONT_REWRITE
"""

from __future__ import annotations

import os
import sys
from collections.abc import Generator
from typing import Any

from pluggy import HookimplMarker
from seatrial_events import Channel, await_selection, describe, selection

USAGE_ERRORS = ("UsageError", "ConftestImportFailure")
USAGE_ERROR_STATUS = 4
RETRYING_PLUGINS = ("rerunfailures", "flaky", "pytest-retry")
hook = HookimplMarker("pytest")


def attach(config_module: Any) -> None:
    """A default plugin is loaded even if the user has switched off the loading of installed ones."""
    config_module.default_plugins += (__name__,)


def pytest_addhooks(pluginmanager: Any) -> None:
    if not Channel.is_open:
        channel = Channel()
        pluginmanager.register(Reporter(channel), "seatrial-reporter")
        if channel.lists or channel.selects:
            pluginmanager.register(Selector(channel), "seatrial-selector")


class Selector:
    """Lists the tests or runs one of them, after all other plugins have collected, filtered and ordered them."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel

    @hook(hookwrapper=True, tryfirst=True)
    def pytest_load_initial_conftests(self, early_config: Any) -> Generator[None, Any, None]:
        options = early_config.known_args_namespace
        if self._channel.lists and (getattr(options, "cov_source", None) or _runs_below_coverage()):
            self._channel.send("covers")
        options.capture = "no"  # The captured output of a test that hangs would be lost.
        options.no_cov = True  # One test alone would fail a threshold of pytest-cov.
        yield

    @hook(hookwrapper=True, tryfirst=True)
    def pytest_cmdline_main(self, config: Any) -> Generator[None, Any, None]:
        """Switch pytest-xdist off. It keeps its fixtures, but other plugins would start threads if they found it."""
        if config.pluginmanager.hasplugin("xdist"):
            config.option.numprocesses, config.option.dist = 0, "no"
            plugins = config.pluginmanager._name2plugin
            plugins["unused-xdist"] = plugins.pop("xdist")
        yield

    def pytest_sessionstart(self, session: Any) -> None:
        """A run that is no copy of a template collects only the file of its test."""
        file = selection().partition("::")[0] if self._channel.selects else ""
        if os.path.isfile(file):
            session.config.args = [file]

    def pytest_internalerror(self, excinfo: Any) -> None:
        if self._channel.lists:
            self._channel.send("failed", message=f"an internal error of pytest: {excinfo.exconly()}")

    @hook(tryfirst=True)
    def pytest_runtestloop(self, session: Any) -> bool | None:
        config = session.config
        if config.option.collectonly or (session.testsfailed and not config.option.continue_on_collection_errors):
            return None
        names = [_name_of(item.nodeid, config) for item in session.items]
        if self._channel.lists:
            for name in names:
                self._channel.send("listed", name)
            return True
        _switch_off_retries(config.pluginmanager)
        wanted = await_selection()
        if wanted not in names:  # The names of its parameters differ between runs, so all of them run.
            wanted, names = wanted.partition("[")[0], [name.partition("[")[0] for name in names]
        session.items[:] = [item for item, name in zip(session.items, names) if name == wanted]
        session.testscollected = len(session.items)
        if not session.items:
            self._channel.reject_missing(wanted)
            sys.modules["pytest"].exit("no such test", USAGE_ERROR_STATUS)
        return None


def _name_of(nodeid: str, config: Any) -> str:
    """Return a node ID as the user would type it. The argument of pytest's own method differs between its versions."""
    file, separator, rest = nodeid.partition("::")
    if not file:
        return nodeid
    path: str = os.path.relpath(config.rootpath / file, config.invocation_params.dir)
    return path + separator + rest


def _switch_off_retries(plugins: Any) -> None:
    """A second attempt would hide the failure of a schedule. The plugins have already added their options and marks."""
    for name in filter(plugins.hasplugin, RETRYING_PLUGINS):
        plugins.unregister(name=name)


def _runs_below_coverage() -> bool:
    coverage = getattr(sys.modules.get("coverage"), "Coverage", None)
    return coverage is not None and coverage.current() is not None


class Reporter:
    """Sends the outcome of each test when its teardown has ended, and a failure at once."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._config: Any = None
        self._outcomes: dict[str, str] = {}

    @hook(hookwrapper=True)
    def pytest_cmdline_parse(self) -> Generator[None, Any, None]:
        self._note_usage_error((yield))

    @hook(hookwrapper=True)
    def pytest_cmdline_main(self, config: Any) -> Generator[None, Any, None]:
        self._config = config
        self._note_usage_error((yield))
        self._channel.close()

    def _note_usage_error(self, outcome: Any) -> None:
        if outcome.excinfo and outcome.excinfo[0].__name__ in USAGE_ERRORS:
            lines = str(outcome.excinfo[1]).strip().splitlines() or ["a usage error"]
            self._channel.send("rejected", message=next((line for line in lines if ": error: " in line), lines[0]))

    def pytest_sessionstart(self) -> None:
        self._channel.send("began")

    def pytest_collectreport(self, report: Any) -> None:
        if report.skipped and not self._channel.selects:
            self._send("skipped", report.nodeid)
        elif report.failed:
            last_line = report.longreprtext.strip().rpartition("\n")[2].lstrip("E ")
            self._channel.send("failed", message=f"cannot collect {report.nodeid}: {last_line}")

    @hook(hookwrapper=True)
    def pytest_runtest_makereport(self, call: Any) -> Generator[None, Any, None]:
        outcome = yield
        if call.excinfo and not outcome.excinfo and outcome.get_result().failed:
            outcome.get_result().seatrial_failure = describe(call.excinfo.value)

    def pytest_runtest_logstart(self, nodeid: str) -> None:
        self._outcomes[nodeid] = "passed"
        self._send("started", nodeid)

    def pytest_runtest_logreport(self, report: Any) -> None:
        test, subtest = report.nodeid, _subtest_of(report)
        if report.failed:
            only_sums_up_subtests = self._outcomes.get(test) == "failed" and isinstance(report.longrepr, str)
            self._outcomes[test] = "failed"
            if not only_sums_up_subtests:
                self._send("failed", test, subtest=subtest, **_failure_in(report))
        elif subtest:
            self._send("skipped" if report.skipped else "passed", test, subtest=subtest)
        elif self._outcomes.get(test) == "passed" and hasattr(report, "wasxfail"):
            self._outcomes[test] = "expected"
        elif self._outcomes.get(test) == "passed" and report.skipped:
            self._outcomes[test] = "skipped"

    def pytest_runtest_logfinish(self, nodeid: str) -> None:
        outcome = self._outcomes.pop(nodeid, "failed")
        self._send("ended" if outcome == "failed" else outcome, nodeid)

    def _send(self, event: str, nodeid: str, **fields: object) -> None:
        self._channel.send(event, _name_of(nodeid, self._config), **fields)


def _subtest_of(report: Any) -> str:
    context = getattr(report, "context", None)
    if not hasattr(context, "kwargs"):
        return ""
    parts = [context.msg, *(f"{name}={value}" for name, value in context.kwargs.items())]  # type: ignore[union-attr]
    return " ".join(str(part) for part in parts if part) or "subtest"


def _failure_in(report: Any) -> dict[str, object]:
    """A report from a worker of pytest-xdist has only pytest's own description."""
    if hasattr(report, "seatrial_failure"):
        return dict(report.seatrial_failure)
    crash = getattr(report.longrepr, "reprcrash", None)
    if crash is None:
        return {"message": report.longreprtext.strip().rpartition("\n")[2]}
    return {"message": crash.message.partition("\n")[0], "file": os.fspath(crash.path), "line": crash.lineno}
