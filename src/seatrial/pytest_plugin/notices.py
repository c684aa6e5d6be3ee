"""The lines at the end of pytest's output about checks that did not count, such as those of a later edition.

They travel on the reports, so they also arrive from the workers of xdist and from a test under the engine.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

import pytest

_ATTRIBUTE: Final = "seatrial_notices"


def attach(report: pytest.TestReport, notices: Iterable[str]) -> None:
    if all_notices := [*getattr(report, _ATTRIBUTE, ()), *notices]:
        setattr(report, _ATTRIBUTE, all_notices)


def show(terminal: Any) -> None:
    """Print each distinct notice of the session once."""
    reports = (report for of_outcome in terminal.stats.values() for report in of_outcome)
    notices = dict.fromkeys(notice for report in reports for notice in getattr(report, _ATTRIBUTE, ()))
    if notices:
        terminal.section("seatrial", yellow=True)
    for notice in notices:
        terminal.write_line(notice)
