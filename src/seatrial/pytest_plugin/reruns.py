"""What pytest-rerunfailures was asked for: `--reruns=2`, `@pytest.mark.flaky(reruns=2)`, and which errors count.

That plugin runs the tests itself that it reruns, and cannot run those that have a cluster.  So its settings hold here,
and it tells of the reruns as of its own.
Rule: a rerun has the next seed, for in the simulator the same one would fail again.
"""

from __future__ import annotations

import contextlib
import re
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final

import pytest

RAISED: Final = "seatrial_raised"  # of a report that failed: "KeyError: 'x'"


@dataclass(slots=True, kw_only=True)
class Reruns:
    """Of one test.  only, never: regular expressions, or classes, of errors."""

    left: int = 0
    delay_s: float = 0.0
    only: Sequence[str | type] = ()
    never: Sequence[str | type] = ()

    def again(self, reports: Iterable[pytest.TestReport]) -> bool:
        """Whether the test is to run once more; its failures are reported as reruns then."""
        failed = [report for report in reports if report.failed]
        if self.left == 0 or not failed or not all(self._counts(vars(report).get(RAISED, "")) for report in failed):
            return False
        for report in failed:
            report.outcome = "rerun"  # type: ignore[assignment]  # the plugin's own, which it prints
        self.left -= 1
        time.sleep(self.delay_s)
        return True

    def _counts(self, raised: str) -> bool:
        return (not self.only or _is_one_of(raised, self.only)) and not _is_one_of(raised, self.never)


def reruns_of(item: pytest.Item) -> Reruns:
    """None where the plugin is not installed, or was not asked."""
    plugin: Any = item.config.pluginmanager.get_plugin("rerunfailures")
    count = None if plugin is None else plugin.get_reruns_count(item)
    # It makes these in the report of a set-up, and wants them in every other: what was before may be torn down first.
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
