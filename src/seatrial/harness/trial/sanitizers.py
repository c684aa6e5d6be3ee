"""Turns the reports of sanitizers, and of Go's race detector, in the nodes' logs into a verdict."""

from __future__ import annotations

import mmap
import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from seatrial.checkers.base import Anomaly, Validity, Verdict
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.run_record import EnvironmentRecord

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
FRAME: Final = re.compile(r"^  (\S+)\(\)\n +(\S+:\d+)|^ +#\d+ (?:0x[0-9a-f]+ in )?(.+?) (\S+:\d+)", re.MULTILINE)
RUNTIME_FRAME: Final = re.compile(r"sanitizer|compiler-rt|/src/(runtime|internal)/|^/rustc/|^/usr/include/")
OUT_OF_MEMORY: Final = re.compile(r"out.of.memory|rss.limit")  # A fault or the host may be the cause.
REPORT_BYTES: Final = 8000
REPORTS_READ: Final = 1000


def with_sanitizers(environment: EnvironmentRecord, run: RunDirectory, nodes: Sequence[int]) -> EnvironmentRecord:
    return replace(environment, verdicts=[*environment.verdicts, *verdicts_of_sanitizers(run, nodes)])


def verdicts_of_sanitizers(run: RunDirectory, nodes: Sequence[int]) -> list[Verdict]:
    """Return a single INVALID verdict with an anomaly for each distinct report, or nothing if there is no report."""
    found: dict[str, Anomaly] = {}
    for node in nodes:
        for description, report in (entry for name in LOGS for entry in _reports_in(run.node(node) / name)):
            message = f"node {node} reported {description}"
            anomaly = Anomaly(name="sanitizer-report", message=message, node=node, detail={"log_tail": report})
            found.setdefault(description, anomaly)
    if not found:
        return []
    return [Verdict(checker=SANITIZERS, validity=Validity.INVALID, anomalies=tuple(found.values()))]


def _reports_in(log: Path) -> Iterator[tuple[str, str]]:
    """Yield the description and the text of each report. Lack of memory is skipped, since a fault may cause it."""
    if not log.is_file() or not log.stat().st_size:  # An empty file cannot be mapped.
        return
    with log.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
        for start in sorted({start for marker in REPORT_MARKERS for start in _lines_with(marker, content)}):
            text = content[start : start + REPORT_BYTES].decode(errors="replace")
            first = FIRST_LINE.fullmatch(text.partition("\n")[0])
            if first is not None and not OUT_OF_MEMORY.search(first[0]):
                yield _describe(first, text)


def _lines_with(hint: bytes, content: mmap.mmap) -> Iterator[int]:
    """Yield the offset of the start of each line that contains `hint`, for a limited number of them."""
    at = -1
    for _ in range(REPORTS_READ):
        at = content.find(hint, at + 1)
        if at < 0:
            return
        yield content.rfind(b"\n", 0, at) + 1


def _describe(first: re.Match[str], text: str) -> tuple[str, str]:
    """Return a one-line description and the text of a report. `first` matches the first line of `text`."""
    if first["undefined"]:  # A report of undefined behavior has its place and message in the first line.
        stack = re.findall(r"\A.*\n((?: +#\d+ .*\n)+)", text)  # the frames right after the first line, if any
        report = "\n".join([first[0], *stack])
        return f"undefined behavior at {Path(first['place']).name}: {first['undefined']}", report
    last = LAST_LINE.search(text)
    report = text[: last.end()] if last else text
    what = "a data race" if first["what"] == "DATA RACE" else first["what"]
    for frame in FRAME.finditer(report):  # Name the first frame that is in the system's own code.
        function, place = filter(None, frame.groups())  # FRAME has two alternatives, each with these two groups.
        if not RUNTIME_FRAME.search(place):
            return f"{what} in {function} ({Path(place).name})", report
    return what, report
