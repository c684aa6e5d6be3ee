"""Apply pytest-rerunfailures' settings (`--reruns=2`, `@pytest.mark.flaky(reruns=2)` and its error filters).

pytest-rerunfailures has its own test loop, which cannot run cluster tests. This module therefore does the rerunning,
and pytest-rerunfailures only reports the reruns. A rerun uses the next seed, because the same seed would fail again in
the simulator.
"""

from __future__ import annotations

import contextlib
import re
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final

import pytest

RAISED: Final = "seatrial_raised"  # an attribute of a failed report, such as "KeyError: 'x'"


@dataclass(slots=True, kw_only=True)
class Reruns:
    """The pytest-rerunfailures settings of one test. `left` is the number of reruns that remain.

    If `only` is not empty, an error must match one of its items to cause a rerun. An error that matches an item of
    `never` causes no rerun. Each item is a regular expression or an exception class.
    """

    left: int = 0
    delay_s: float = 0.0
    only: Sequence[str | type] = ()
    never: Sequence[str | type] = ()

    def again(self, reports: Iterable[pytest.TestReport]) -> bool:
        """Return whether to rerun the test, and if so relabel its failed reports as reruns."""
        failed = [report for report in reports if report.failed]
        if self.left == 0 or not failed or not all(self._counts(vars(report).get(RAISED, "")) for report in failed):
            return False
        for report in failed:
            report.outcome = "rerun"  # type: ignore[assignment]  # the outcome that pytest-rerunfailures prints
        self.left -= 1
        time.sleep(self.delay_s)
        return True

    def _counts(self, raised: str) -> bool:
        return (not self.only or _is_one_of(raised, self.only)) and not _is_one_of(raised, self.never)


def reruns_of(item: pytest.Item) -> Reruns:
    """Return the test's rerun settings, which allow no reruns if the plugin is absent or not enabled."""
    plugin: Any = item.config.pluginmanager.get_plugin("rerunfailures")
    count = None if plugin is None else plugin.get_reruns_count(item)
    # pytest-rerunfailures creates these attributes during setup and expects them in every later phase. Here a teardown
    # can be reported first.
    for name in ("_terminal_errors", "_test_xfailed", "_rerun_condition_excinfos", "_rerun_condition_results"):
        vars(item).setdefault(name, {})
    if not count or not plugin.get_reruns_condition(item):
        return Reruns()
    return Reruns(
        left=count,
        delay_s=plugin.get_reruns_delay(item),
        only=_errors(item, "only_rerun"),
        never=_errors(item, "rerun_except"),
    )


def _errors(item: pytest.Item, name: str) -> Sequence[str | type]:
    mark = item.get_closest_marker("flaky")
    given = mark.kwargs.get(name) if mark is not None else None
    given = given or item.config.getoption(name, None) or ()
    if not given:
        with contextlib.suppress(ValueError):  # older versions have no such setting
            given = item.config.getini(name)
    return [given] if isinstance(given, str | type) else given


def _is_one_of(raised: str, errors: Iterable[str | type]) -> bool:
    return any(
        raised.startswith(f"{error.__name__}:") if isinstance(error, type) else re.search(error, raised)
        for error in errors
    )
