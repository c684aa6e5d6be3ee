"""Turns the reports of sanitizers, and of Go's race detector, in the nodes' logs and files into a verdict.

Invariant: a report counts whatever colors it has and whatever precedes its lines. It is recognized by the details that
only a sanitizer prints, such as its process id or the exact wording of its message.
"""

from __future__ import annotations

import mmap
import os
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path, PurePosixPath
from typing import Final, NamedTuple

from seatrial.checkers.base import Anomaly, Validity, Verdict
from seatrial.frames import Frame
from seatrial.harness.cluster.stack_traces import error_template
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.run_record import EnvironmentRecord
from seatrial.harness.trial.judge.thread_logs import LOGS, lines_with
from seatrial.text.terminal import without_colors

SANITIZERS: Final = "sanitizers"
# With `log_path`, a process writes to PATH.PID. The options `log_exe_name` and `log_suffix` add further parts.
REPORT_FILE: Final = re.compile(r".+\.\d+(?:\D.*)?")
REPORT_FILE_BYTES: Final = 4 << 20
TEXT_PROBE_BYTES: Final = 512
REPORT_BYTES: Final = 8000
# A line that begins a report contains one of these. A regular expression is too slow for a whole log.
REPORT_MARKERS: Final = (b"Sanitizer: ", b"WARNING: DATA RACE", b" runtime error: ", b"ubsan: ")

_TOOLS: Final = "(?:HW)?Address|Leak|Memory|Thread|UndefinedBehavior|Realtime|Type"
HEADING: Final = re.compile(
    rf"==\d+== ?(?:ERROR|WARNING(?=: MemorySanitizer)): (?P<error>(?:{_TOOLS})Sanitizer: .*)"
    r"|WARNING: (?P<threads>ThreadSanitizer: .*) \(pid=\d+\)\s*$"
    r"|WARNING: (?P<go>DATA RACE)\s*$"
    r"|\bubsan: (?P<minimal>[a-z-]+) by 0x[0-9a-f]+\s*$"
)
AFTER_KIND: Final = re.compile(r" on (?:unknown |address|0x|thread).*| at pc .*| \(0x.*| 0x.*|(?<!Sanitizer): .*")
GO_ACCESS: Final = re.compile(r" at 0x[0-9a-f]+ by (?:main )?goroutine")
OUT_OF_MEMORY: Final = re.compile(r"out.of.memory|rss.limit|failed to (?:allocate|mmap)")  # A fault may be the cause.
LAST_LINE: Final = re.compile(r"SUMMARY: \w+Sanitizer.*|={18}$", re.MULTILINE)

# A place is FILE:LINE:COLUMN, FILE(LINE,COLUMN) with `symbolize_vs_style`, or else an address.
UNDEFINED: Final = re.compile(
    r"(?:(?P<file>[^\s/]+?)[:(](?P<line>\d+)(?:[:,]\d+)?\)?|<unknown>|\+0x[0-9a-f]+\)): runtime error: (?P<message>.*)"
)
# Interpreters print lines of the same form. These messages are UndefinedBehaviorSanitizer's.
UNDEFINED_MESSAGE: Final = re.compile(
    r".*(?:cannot be represented in|out of bounds for|representable values of|not a valid value for) type '"
    r"|shift exponent -?\w+ is (?:negative$|too large for \d+-bit type)|left shift of negative value -\d+$"
    r"|.* (?:null pointer of type '|misaligned address 0x|address 0x[0-9a-f]+ (?:with insufficient space|which does))"
    r"|execution reached (?:an unreachable program point|the end of a value-returning function)"
    r"|variable length array bound evaluates to |implicit conversion from type '|passing zero to \w+\("
    r"|null pointer (?:passed as argument \d+, which|returned from function declared)"
    r"|applying (?:non-)?zero offset .*(?:pointer|null)|(?:addition|subtraction) of unsigned offset .* 0x"
    r"|pointer index expression with base |call to function .* through pointer to incorrect function type '"
    r"|control flow integrity check for type '|assumption (?:of \d+ byte alignment|is violated during execution)"
)
DIVISION_BY_ZERO: Final = "division by zero"  # This one counts only in the source of a compiled language.
COMPILED_SOURCE: Final = re.compile(
    r"[^.]*|.*\.(?:[ch](?:c|h|pp|xx|\+\+)?|mm?|cu|in[cl]|[it]pp|tcc|def|[ly]{1,2})", re.I
)
UNDEFINED_SUMMARY: Final = "SUMMARY: UndefinedBehaviorSanitizer"

FRAME: Final = re.compile(r"(?:^|\s)#\d+ +(?:0x[0-9a-f]+ +)?(?:in )?(?P<rest>.*)")
MODULE: Final = re.compile(r" ?\((?P<module>[^()]*)\+0x[0-9a-f]+\)(?: \(BuildId: \w+\))?\s*$")
# A function has spaces only within C++'s parameters or Rust's generic types.
FUNCTION_AND_SOURCE: Final = re.compile(r"(.*\)(?: const)?|.*>\S*|\S+) (.*[:(]\d+(?:,\d+)?\)?)")
SOURCE: Final = re.compile(r"(?P<file>.*?)(?:[:(](?P<line>\d+)(?:[:,]\d+)?\)?)?")
GO_FRAME: Final = re.compile(r"(?P<function>\S+)\(\)\n.*? {6}(?P<file>.+):(?P<line>\d+)(?: \+0x[0-9a-f]+)?$", re.M)
RUNTIME_FILE: Final = re.compile(
    r"libsanitizer/|compiler-rt/|/src/(?:runtime|internal)/|^/rustc/|^/usr/include/|/include/c\+\+/|sysdeps/"
    r"|\blib(?:[altm]san|ubsan|hwasan|clang_rt|c|pthread|stdc\+\+)\b[^/]*\.so"
)
RUNTIME_FUNCTION: Final = re.compile(r"_+(?:interceptor|[altm]san|ubsan|sanitizer)|operator (?:new|delete)")
SECOND_ACCESS: Final = re.compile(r"Previous (?:atomic )?(?:read|write) ")


class _Report(NamedTuple):
    """One report. `error` is its kind, without addresses or values, and `frame` the program's innermost one."""

    error: str
    frame: Frame | None
    description: str  # one line
    text: str


def with_sanitizers(environment: EnvironmentRecord, run: RunDirectory, nodes: Sequence[int]) -> EnvironmentRecord:
    return replace(environment, verdicts=[*environment.verdicts, *verdicts_of_sanitizers(run, nodes)])


def verdicts_of_sanitizers(run: RunDirectory, nodes: Sequence[int]) -> list[Verdict]:
    """Return a single INVALID verdict with an anomaly for each distinct report, or nothing if there is no report."""
    found: dict[tuple[str, Frame | None], Anomaly] = {}
    for node in nodes:
        for report in _reports_of(run.node(node)):
            found.setdefault((report.error, report.frame), _anomaly_of(report, node))
    if not found:
        return []
    return [Verdict(checker=SANITIZERS, validity=Validity.INVALID, anomalies=tuple(found.values()))]


def _anomaly_of(report: _Report, node: int) -> Anomaly:
    detail = {"log_tail": report.text, "error": report.error}
    if report.frame is not None:
        detail |= {"place": report.frame.place, "location": report.frame.location}
    message = f"node {node} reported {report.description}"
    return Anomaly(name="sanitizer-report", message=message, node=node, detail=detail)


def _reports_of(home: Path) -> Iterator[_Report]:
    """Yield the reports in a node's output, and in the files that `log_path` has put below its directory."""
    for log in (home / name for name in LOGS):
        if log.is_file() and log.stat().st_size:  # An empty file cannot be mapped.
            with log.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
                yield from _reports_in(content)
    files = sorted(Path(parent, name) for parent, _, names in os.walk(home) for name in names)
    for path in files:
        if REPORT_FILE.fullmatch(path.name):
            yield from _reports_in(_text_of(path))


def _text_of(path: Path) -> bytes:
    """Return the start of a text file, or nothing for the node's other files, which it may also remove or protect."""
    if path.is_symlink() or not path.is_file():
        return b""
    with suppress(FileNotFoundError, PermissionError), path.open("rb") as file:
        start = file.read(TEXT_PROBE_BYTES)
        if b"\0" not in start:
            return start + file.read(REPORT_FILE_BYTES)
    return b""


def _reports_in(content: bytes | mmap.mmap) -> Iterator[_Report]:
    """Yield the sanitizers' reports in a log. Lack of memory is skipped, since a fault may cause it."""
    for start in sorted({start for marker in REPORT_MARKERS for start in lines_with(marker, content)}):
        text = without_colors(content[start : start + REPORT_BYTES].decode(errors="replace")).replace("\r\n", "\n")
        first_line, _, _ = text.partition("\n")
        report = None
        if (heading := HEADING.search(first_line)) and not OUT_OF_MEMORY.search(first_line):
            report = _parse_report(heading, text)
        elif heading := UNDEFINED.search(first_line):
            report = _parse_undefined_behavior(heading, text)
        if report is not None:
            yield report


def _parse_report(heading: re.Match[str], text: str) -> _Report | None:
    """Parse the report with which `text` begins, and name its first frame in the system's own code."""
    if heading["minimal"]:
        error = f"undefined behavior: {heading['minimal']}"
        return _Report(error, None, error, heading.string)
    if last_line := LAST_LINE.search(text):
        text = text[: last_line.end()]
    if heading["go"] and not GO_ACCESS.search(text):
        return None
    kind = "a data race" if heading["go"] else AFTER_KIND.sub("", heading["error"] or heading["threads"]).strip()
    # Either of the two accesses of a race may come first, which must not make it two races.
    frames = [frame for stack in SECOND_ACCESS.split(text) if (frame := _innermost_frame(stack))]
    frame = min(frames, default=None)
    description = kind
    if frame is not None:
        description += f" in {frame.function}" + (f" ({frame.location})" if frame.line else "")
    return _Report(re.sub(r"0x[0-9a-f]+|\d+", "N", kind), frame, description, text)


def _parse_undefined_behavior(heading: re.Match[str], text: str) -> _Report | None:
    """Parse a report of undefined behavior. Its first line, which `heading` matches, has the place and the message."""
    first_line, *later_lines = text.splitlines()
    lines = [first_line]
    for line in later_lines:  # Notes and a dump of the memory may precede the stack.
        if " runtime error: " in line or (FRAME.search(lines[-1]) and not FRAME.search(line)):
            break
        lines.append(line)
    if not FRAME.search(lines[-1]):
        lines = [first_line]
    file, message = heading["file"] or "", heading["message"].strip()
    is_division = message == DIVISION_BY_ZERO and COMPILED_SOURCE.fullmatch(file)
    has_summary = any(UNDEFINED_SUMMARY in line and file in line for line in later_lines)
    if not (UNDEFINED_MESSAGE.match(message) or is_division or has_summary):
        return None
    text = "\n".join(lines)
    source = Frame("", file, heading["line"]) if file else None
    error = error_template(re.sub(r"'[^']*'|\b(?:inf|nan)\b", "", message))
    where = f" at {source.location}" if source else ""
    frame = _innermost_frame(text) or source
    return _Report(f"undefined behavior: {error}", frame, f"undefined behavior{where}: {message}", text)


def _innermost_frame(stack: str) -> Frame | None:
    """Return the first frame with a function of the program itself."""
    frames = [Frame(*found.group("function", "file", "line")) for found in GO_FRAME.finditer(stack)]
    frames += [_frame_of(found["rest"]) for found in FRAME.finditer(stack)]
    for frame in frames:
        is_of_runtime = RUNTIME_FILE.search(frame.file) or RUNTIME_FUNCTION.match(frame.function)
        if frame.function and not is_of_runtime:
            return frame._replace(file=PurePosixPath(frame.file).name)
    return None


def _frame_of(text: str) -> Frame:
    """Parse "FUNCTION FILE:LINE (MODULE+OFFSET)". Any part may be missing, and any may contain spaces."""
    module = MODULE.search(text)
    text = (text[: module.start()] if module else text).strip().removesuffix(" <null>")
    if path := re.search(r" (?=\.{0,2}/)", text):
        function, source = text[: path.start()], text[path.end() :]
    elif relative := FUNCTION_AND_SOURCE.fullmatch(text):
        function, source = relative.groups()
    else:
        function, source = text, module["module"] if module else ""
    place = SOURCE.fullmatch(source)
    assert place is not None
    return Frame(function.removeprefix("<null>"), place["file"], place["line"] or "")
