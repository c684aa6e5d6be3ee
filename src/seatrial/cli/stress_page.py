"""Writes the HTML report of `seatrial stress`, which has the design of the other reports."""

from __future__ import annotations

import shlex
from pathlib import Path

from seatrial.harness.output.report.html import render_template
from seatrial.stress.directories import REPORT
from seatrial.stress.present import wording
from seatrial.stress.result import State, StressResult
from seatrial.text.terminal import without_colors


def write_page(result: StressResult) -> None:
    """Write the page into the result's directory."""
    page = render_template(
        "stress.html.j2",
        result=result,
        command=shlex.join(result.command),
        cases=[case for state in State for case in result.cases_in(state)],
        wording=wording,
        without_colors=without_colors,
    )
    Path(result.directory, REPORT).write_text(page, encoding="utf-8", errors="replace")
