"""The hooks through which unittest lists, selects and reports its tests. A test's name is its ID."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from typing import Any
from unittest.case import TestCase
from unittest.suite import BaseTestSuite

from seatrial_events import Channel, await_selection, describe

USAGE_ERROR_STATUS = 2


def attach(runner_module: Any) -> None:
    run = runner_module.TextTestRunner.run

    def run_with_hooks(runner: Any, suite: Any) -> Any:
        if Channel.is_open:
            return run(runner, suite)
        channel, make_result = Channel(), runner._makeResult
        runner._makeResult = lambda: Reporter(channel).attached_to(make_result())
        try:
            channel.send("began")
            _list_or_select(suite, channel)
            return run(runner, suite)
        finally:
            del runner._makeResult
            channel.close()

    runner_module.TextTestRunner.run = run_with_hooks


def _list_or_select(suite: Any, channel: Channel) -> None:
    if channel.lists:
        for test in _tests_in(suite):
            channel.send("listed", test.id())
        sys.exit(0)
    if channel.selects:
        wanted = await_selection()
        if not _keep_only(wanted, suite):
            channel.reject_missing(wanted)
            sys.exit(USAGE_ERROR_STATUS)


def _tests_in(suite: Any) -> Iterator[Any]:
    if isinstance(suite, BaseTestSuite):
        for member in suite:
            yield from _tests_in(member)
    else:
        yield suite


def _keep_only(wanted: str, suite: Any) -> bool:
    """Return whether a suite has the test. The suites around that test remain, because they may set it up."""
    if not isinstance(suite, BaseTestSuite):
        return bool(suite.id() == wanted)
    members: list[Any] = list(suite)
    suite._tests = [member for member in members if _keep_only(wanted, member)]
    return bool(suite._tests)


class Reporter:
    """Sends an event before each call of a `TestResult`."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._outcomes_of_subtests: set[str] = set()

    def attached_to(self, result: Any) -> Any:
        listeners: dict[str, Callable[..., None]] = {
            "startTest": lambda test: self._send("started", test),
            "stopTest": self._send_end,
            "addSuccess": lambda test: self._send("passed", test),
            "addSkip": lambda test, reason: self._send("skipped", test),
            "addExpectedFailure": lambda test, err: self._send("expected", test),
            "addUnexpectedSuccess": lambda test: self._send("failed", test, message="unexpected success"),
            "addFailure": self._send_failure,
            "addError": self._send_failure,
            "addSubTest": self._send_subtest,
        }
        for name, listener in listeners.items():
            setattr(result, name, _calling_first(listener, getattr(result, name)))
        return result

    def _send_end(self, test: Any) -> None:
        """If a subtest was skipped, unittest gives its test no outcome, although other subtests may have run."""
        outcomes, self._outcomes_of_subtests = self._outcomes_of_subtests, set()
        if "skipped" in outcomes:  # A test that has failed stays failed.
            self._send("passed" if "passed" in outcomes else "skipped", test)
        self._send("ended", test)

    def _send_subtest(self, test: Any, subtest: Any, err: Any) -> None:
        if err is None:
            self._send("passed", subtest)
        else:
            self._send_failure(subtest, err)

    def _send_failure(self, test: Any, err: Any) -> None:
        if isinstance(test, TestCase):
            self._send("failed", test, **describe(err[1]))
        else:  # The set-up or the teardown of a class or a module has failed.
            self._channel.send("failed", **describe(err[1]))

    def _send(self, event: str, test: Any, **fields: object) -> None:
        name = test.test_case.id() if type(test).__name__ == "_SubTest" else test.id()
        subtest = test.id()[len(name) :].strip()
        if subtest:
            self._outcomes_of_subtests.add(event)
        self._channel.send(event, name, subtest=subtest, **fields)


def _calling_first(listener: Callable[..., None], method: Callable[..., Any]) -> Callable[..., Any]:
    def call_both(*arguments: Any, **keywords: Any) -> Any:
        listener(*arguments, **keywords)
        return method(*arguments, **keywords)

    return call_both
