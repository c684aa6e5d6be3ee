"""Turns the reports of sanitizers, and of Go's race detector, in the nodes' logs into a verdict."""

from __future__ import annotations

import mmap
import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

from seatrial.checkers.base import Anomaly, Validity, Verdict
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.run_record import EnvironmentRecord

SANITIZERS: Final = "sanitizers"
LOGS: Final = ("stderr.log", "stdout.log")
# A line that begins a report contains one of these. A regular expression is too slow for a whole log.
REPORT_MARKERS: Final = (b"Sanitizer: ", b"WARNING: DATA RACE", b": runtime error: ")
FIRST_LINE: Final = re.compile(
    r"(?:==\d+==)? ?(?:ERROR|WARNING): (?P<what>\w+Sanitizer: .*?|DATA RACE)(?: on .*| at pc .*| \(pid=\d+\))?\s*"
    r"|(?P<place>\S+:\d+):\d+: runtime error: (?P<undefined>.*)"
)
LAST_LINE: Final = re.compile(r"^(SUMMARY: .*|={18})$", re.MULTILINE)
# The first line of a stack in Go, and any line of one in other languages.
FRAME: Final = re.compile(
    r"^  (?P<go_function>\S+)\(\)\n +(?P<go_place>\S+:\d+)"
    r"|^ +#\d+ (?:0x[0-9a-f]+ in )?(?P<function>.+?) (?P<place>\S+:\d+)",
    re.MULTILINE,
)
RUNTIME_FRAME: Final = re.compile(r"sanitizer|compiler-rt|/src/(runtime|internal)/|^/rustc/|^/usr/include/")
OUT_OF_MEMORY: Final = re.compile(r"out.of.memory|rss.limit")  # A fault or the host may be the cause.
REPORT_BYTES: Final = 8000
REPORTS_READ: Final = 1000


class _Report(NamedTuple):
    description: str  # one line
    text: str


def with_sanitizers(environment: EnvironmentRecord, run: RunDirectory, nodes: Sequence[int]) -> EnvironmentRecord:
    return replace(environment, verdicts=[*environment.verdicts, *verdicts_of_sanitizers(run, nodes)])


def verdicts_of_sanitizers(run: RunDirectory, nodes: Sequence[int]) -> list[Verdict]:
    """Return a single INVALID verdict with an anomaly for each distinct report, or nothing if there is no report."""
    found: dict[str, Anomaly] = {}
    for node in nodes:
        reports = [report for name in LOGS for report in _reports_in(run.node(node) / name)]
        for report in reports:
            message = f"node {node} reported {report.description}"
            anomaly = Anomaly(name="sanitizer-report", message=message, node=node, detail={"log_tail": report.text})
            found.setdefault(report.description, anomaly)
    if not found:
        return []
    return [Verdict(checker=SANITIZERS, validity=Validity.INVALID, anomalies=tuple(found.values()))]


def _reports_in(log: Path) -> Iterator[_Report]:
    """Yield the sanitizers' reports in a log. Lack of memory is skipped, since a fault may cause it."""
    if not log.is_file() or not log.stat().st_size:  # An empty file cannot be mapped.
        return
    with log.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
        starts = {start for marker in REPORT_MARKERS for start in _lines_with(marker, content)}
        for start in sorted(starts):
            text = content[start : start + REPORT_BYTES].decode(errors="replace")
            first_line, _, _ = text.partition("\n")
            heading = FIRST_LINE.fullmatch(first_line)
            if heading is None or OUT_OF_MEMORY.search(first_line):
                continue
            yield _parse_undefined_behavior(heading, text) if heading["undefined"] else _parse_report(heading, text)


def _lines_with(hint: bytes, content: mmap.mmap) -> Iterator[int]:
    """Yield the offset of the start of each line that contains `hint`, for a limited number of them."""
    at = -1
    for _ in range(REPORTS_READ):
        at = content.find(hint, at + 1)
        if at < 0:
            return
        yield content.rfind(b"\n", 0, at) + 1


def _parse_undefined_behavior(heading: re.Match[str], text: str) -> _Report:
    """Parse a report of undefined behavior. Its first line, which `heading` matches, has the place and the message."""
    stack = re.findall(r"\A.*\n((?: +#\d+ .*\n)+)", text)  # the frames right after the first line, if any
    description = f"undefined behavior at {Path(heading['place']).name}: {heading['undefined']}"
    return _Report(description, "\n".join([heading.group(), *stack]))


def _parse_report(heading: re.Match[str], text: str) -> _Report:
    """Parse the report with which `text` begins, and name its first frame in the system's own code."""
    last_line = LAST_LINE.search(text)
    if last_line:
        text = text[: last_line.end()]
    what = "a data race" if heading["what"] == "DATA RACE" else heading["what"]
    for frame in FRAME.finditer(text):
        function = frame["go_function"] or frame["function"]
        place = frame["go_place"] or frame["place"]
        if not RUNTIME_FRAME.search(place):
            return _Report(f"{what} in {function} ({Path(place).name})", text)
    return _Report(what, text)
