"""Reads the deaths of threads from a log of Python, Java or Rust."""

from __future__ import annotations

import mmap
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from itertools import islice, pairwise
from pathlib import Path
from typing import Final, NamedTuple

from seatrial.frames import Frame
from seatrial.harness.cluster.fatal_errors import TRACE_LINE_MAX
from seatrial.harness.cluster.stack_traces import PYTHON_FRAME, frame_of, frame_of_error
from seatrial.harness.cluster.traces.panics import rust_traces
from seatrial.harness.cluster.traces.python import python_traces
from seatrial.harness.cluster.traces.thrown import JAVA_CAUSE, thrown_traces
from seatrial.harness.cluster.traces.trace import headline_of
from seatrial.text.terminal import without_colors

LOGS: Final = ("stderr.log", "stdout.log")
# The line that announces a death contains one of these. A regular expression is too slow for a whole log.
MARKERS: Final = (b"Exception in thread ", b" panicked at ", b"Task exception was never retrieved")
TRACE_BYTES_MAX: Final = 32 << 10
EXCERPTS_CACHED: Final = 512
TRACEBACK_WITHIN_LINES: Final = 4
TRACEBACK_LINES_MAX: Final = 60

_JAVA: Final = re.compile(r'Exception in thread "(?P<thread>.*?)" (?:[a-z]\w*\.)*(?P<error>[A-Z][\w$]*(?::.*)?)$')
_RUST: Final = re.compile(r"thread '(?P<thread>.*?)'(?: \(\d+\))? panicked at (?:'(?P<error>.*)', )?.+:\d+:\d+:?$")
_PYTHON: Final = re.compile(r'Exception in thread (?!").*:$|Task exception was never retrieved$')
_PYTHON_THREAD: Final = re.compile(r'Exception in thread(?: (?!")|$)')
_TRACEBACK_PIECE: Final = re.compile(r'Traceback \(most|  File "|\^|    |Thread-\d|Error')
_PYTHON_ERROR: Final = re.compile(r"[A-Za-z_][\w.<>]*(?:: .*|:)?")
# The name of an exception in the output of several threads. In a line of source code, a bracket follows it.
_TYPE_NAME: Final = re.compile(r"([A-Z][A-Za-z]{0,40}?(?:Error|Exception))(?![(),])")


@dataclass(frozen=True, slots=True, kw_only=True)
class Death:
    """An error that a thread has not caught.

    Attributes:
        offset: Its position in the log.
        errors: The first line of the error, and those of its causes.
        frame: The place of its root cause.
        wrapper: The place of the error itself.
        stack: All frames in a traceback of Python.
        is_mixed: Whether its traceback may be mixed with another, so that only its type is certain.
    """

    offset: int
    headline: str
    errors: Sequence[str]
    frame: Frame | None = None
    wrapper: Frame | None = None
    stack: Sequence[Frame] = ()
    is_main: bool = False
    is_mixed: bool = False


class _Excerpt(NamedTuple):
    """The lines from one announcement of a death to the next, and that death if they can be parsed."""

    offset: int
    lines: list[str]
    death: Death | None


def deaths_in(log: Path, start: int = 0) -> Iterator[Death]:
    """Yield the deaths in a log from an offset on.

    Python prints a traceback in pieces, without a lock. Of one that was interrupted, only the type can be recovered.
    """
    unfinished = 0  # the number of Python's tracebacks that still lack their last line
    for excerpt in _excerpts(log, start):
        death, rest = excerpt.death, excerpt.lines
        threads = _python_threads_in(rest)
        is_mixed = threads > 0 and unfinished > 0
        if death is None or (is_mixed and not _TYPE_NAME.fullmatch(type_of(death.errors[0]))):
            unfinished += threads
        else:
            yield replace(death, is_mixed=is_mixed)
            rest = [rest[0], *_lines_after(death.errors[0], rest)] if threads else []
        lines_max = unfinished * TRACEBACK_LINES_MAX
        found = list(islice(_types_in(rest[:lines_max], excerpt.offset), unfinished))
        yield from found
        unfinished = 0 if len(rest) > lines_max else unfinished - len(found)


def _python_threads_in(lines: Sequence[str]) -> int:
    """Return the number of deaths that the first line announces. A line of the program may only resemble that."""
    start = "\n".join(lines[:TRACEBACK_WITHIN_LINES])
    is_among_tracebacks = len(lines) == 1 or _TRACEBACK_PIECE.search(start)
    return len(_PYTHON_THREAD.findall(lines[0])) if is_among_tracebacks else 0


def type_of(error: str) -> str:
    """Return the name of the class in the first line of an error, without its module."""
    return error.partition(":")[0].rpartition(".")[2]


def _lines_after(error: str, lines: list[str]) -> list[str]:
    """Return what follows the type of an error. Another thread may have written into the same line."""
    for number, line in enumerate(lines):
        if line.endswith(error):
            return [error.partition(":")[2], *lines[number + 1 :]]
    return []


def _types_in(lines: Sequence[str], offset: int) -> Iterator[Death]:
    for line in lines:
        _, *parts = _TYPE_NAME.split(_PYTHON_THREAD.sub(" ", line))
        for name, message in zip(parts[::2], parts[1::2], strict=True):
            yield Death(offset=offset, headline=name, errors=[name, message], is_mixed=True)


def _excerpts(log: Path, first: int) -> Iterator[_Excerpt]:
    if not log.is_file() or not log.stat().st_size:  # An empty file cannot be mapped.
        return
    with log.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
        starts = sorted({start for marker in MARKERS for start in lines_with(marker, content, first)})
        for start, end in pairwise([*starts, len(content)]):
            lines, death = _parsed(content[start : min(end, start + TRACE_BYTES_MAX)])
            yield _Excerpt(start, lines, death and replace(death, offset=start))


@lru_cache(EXCERPTS_CACHED)
def _parsed(excerpt: bytes) -> tuple[list[str], Death | None]:
    """A task that dies at each request prints the same trace thousands of times, and a log is read repeatedly."""
    text = without_colors(excerpt.decode(errors="replace"))
    lines = [line[:TRACE_LINE_MAX].rstrip() for line in text.splitlines()]
    return lines, _parse(0, lines)


def lines_with(marker: bytes, content: bytes | mmap.mmap, first: int = 0) -> Iterator[int]:
    """Yield the offset of the start of each line that contains `marker` after the offset `first`."""
    at = content.find(marker, first)
    while at >= 0:
        yield content.rfind(b"\n", 0, at) + 1
        at = content.find(marker, at + 1)


def _parse(offset: int, lines: Sequence[str]) -> Death | None:
    """Parse the death that the first line announces. A prefix that all lines share, such as a time, is removed."""
    header = _JAVA.search(lines[0]) or _RUST.search(lines[0]) or _PYTHON.search(lines[0])
    if header is None:
        return None
    prefix = re.compile("^" + re.sub(r"\d+", r"\\d+", re.escape(lines[0][: header.start()])))
    lines = [prefix.sub("", f"{line} ").rstrip() for line in lines]  # A blank line has lost its prefix's space.
    if header.re is _PYTHON:
        return _parse_python(offset, lines)
    return _parse_rust(offset, header, lines) if header.re is _RUST else _parse_java(offset, header, lines)


def _parse_rust(offset: int, header: re.Match[str], lines: Sequence[str]) -> Death | None:
    if header["thread"] == "main":  # That ends the process, whose exit is judged instead.
        return None
    error = header["error"] or " ".join(lines[1:2])
    frame = next(rust_traces(lines)).frame
    return Death(offset=offset, headline=error, errors=[error], frame=frame)


def _parse_java(offset: int, header: re.Match[str], lines: Sequence[str]) -> Death:
    errors = [header["error"]]
    frame = nearest_frame = frame_of_error(lines, 0)
    trace = next(thrown_traces(lines), None)
    if trace is not None and (trace.error_line == 0 or nearest_frame):
        errors += [cause.removeprefix(JAVA_CAUSE) for cause in trace.errors[1:]]
        frame = trace.frame
    return Death(
        offset=offset,
        headline=headline_of(errors[0], errors[-1]),
        errors=errors,
        frame=frame,
        wrapper=nearest_frame,
        is_main=header["thread"] == "main",
    )


def _parse_python(offset: int, lines: Sequence[str]) -> Death | None:
    """Return None if the traceback is missing, is cut short, or is mixed with other output."""
    trace = next(python_traces(lines), None)
    if trace is None or trace.lines.start >= TRACEBACK_WITHIN_LINES or len(_PYTHON_THREAD.findall(lines[0])) > 1:
        return None
    if not _PYTHON_ERROR.fullmatch(trace.errors[0]) or len(_TYPE_NAME.findall(type_of(trace.errors[0]))) > 1:
        return None
    return Death(
        offset=offset,
        headline=trace.headline,
        errors=trace.errors,
        frame=trace.frame,
        stack=[frame_of(found) for found in map(PYTHON_FRAME.match, lines[: trace.lines.stop]) if found],
        wrapper=trace.wrapper,
    )
