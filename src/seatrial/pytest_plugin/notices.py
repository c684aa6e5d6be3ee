"""The lines at the end of pytest's output about a system's description and the start of its cluster.

They travel on the reports, so they also arrive from the workers of xdist and from a test under the engine.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import pytest

from seatrial.pytest_plugin.options import NOTICES


def attach(report: pytest.TestReport, notices: Iterable[str]) -> None:
    if all_notices := [*getattr(report, NOTICES, ()), *notices]:
        setattr(report, NOTICES, all_notices)


def show(terminal: Any, reports: Iterable[pytest.TestReport]) -> None:
    """Print each distinct notice of the session once."""
    terminal.section("seatrial", yellow=True)
    for notice in dict.fromkeys(notice for report in reports for notice in getattr(report, NOTICES)):
        terminal.write_line(notice)
