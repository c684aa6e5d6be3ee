"""Reads the output of a verbose Go test program: its failures, and its dump of goroutines."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Final

from seatrial.stress.result import Place, StuckThreads

GO_MAIN: Final = "_testmain.go"  # Go generates this file, whose goroutine only waits for the tests.
HEADING: Final = re.compile(r"^=== (?:RUN|CONT|NAME) +([^/\s]*).*\n", re.MULTILINE)
ENTRY: Final = re.compile(r"^ {4,}(?P<file>[^\s:]+\.go):(?P<line>\d+): ?(?P<text>.*(?:\n {8}.*)*)", re.MULTILINE)
FAILING_CALL: Final = re.compile(r"\b(t|tb|b|f|T\(\))\.(Fatal|Error|Fail)|\b(require|assert|must)\.")
LOGGING_CALL: Final = re.compile(r"\.Logf?\(")
LOG_LINE: Final = re.compile(r"\d\d:\d\d:\d\d|\[(TRACE|DEBUG|INFO|WARN|ERR|ERROR)\]")
GOROUTINE: Final = re.compile(r"^goroutine \d+ [^\[\n]*\[([^\],]*).*\]:\n((?:.+\n?)*)", re.MULTILINE)
FRAME: Final = re.compile(r"^ *(?!created by )(\S+)\(.*\)\n\s+(.+\.(?:go|s)):(\d+)", re.MULTILINE)
STANDARD_LIBRARY: Final = re.compile(r"(?m)^\s+(.*?)(?:testing/testing|runtime/proc)\.go:\d+")
# A goroutine in one of these states is more likely to be the cause of a hang than one that waits for work.
SUSPECT_STATES: Final = re.compile(r"Mutex|semacquire|chan send|WaitGroup|Cond")


def logs_by_test(output: str) -> dict[str, str]:
    """Return the output of each top-level test, including that of its subtests."""
    _, *parts = HEADING.split(output)
    logs: dict[str, list[str]] = {}
    for name, text in zip(parts[::2], parts[1::2], strict=True):
        logs.setdefault(name, []).append(text)
    return {name: "".join(texts) for name, texts in logs.items()}


def failing_entry(log: str, source_of: Callable[[str, int], str]) -> tuple[str, str] | None:
    """Return the place and the text of the entry with which a test has probably failed.

    Go prints `t.Log` and `t.Error` alike, so the line of source decides.
    """
    entries = [(entry, source_of(entry["file"], int(entry["line"]))) for entry in ENTRY.finditer(log)]
    certain = [entry for entry, source in entries if FAILING_CALL.search(source) or "Error Trace:" in entry["text"]]
    likely = [entry for entry, source in entries if not (LOGGING_CALL.search(source) or LOG_LINE.search(entry["text"]))]
    chosen = next(iter([*certain, *reversed(likely), *(entry for entry, _ in reversed(entries))]), None)
    if chosen is None:
        return None
    text = re.sub(r"(?s)Error Trace:.*?Error:|\n\s*Test: +\t\S+", "", chosen["text"])  # Testify adds these.
    return f"{chosen['file']}:{chosen['line']}", text.strip()


def own_frames(trace: str, output: str) -> tuple[Place, ...]:
    """Return the frames of a trace that are outside the standard library, whose directory `output` shows."""
    return tuple(_own_frames(trace, _library_in(output)))


def _library_in(output: str) -> str:
    return match[1] if (match := STANDARD_LIBRARY.search(output)) else ""


def _own_frames(trace: str, library: str) -> Iterator[Place]:
    for function, file, line in FRAME.findall(trace):
        # With -trimpath, the standard library's paths begin with a name that has no dot.
        is_standard = file.startswith(library) if library else re.match(r"[a-z0-9]+/", file) is not None
        if not is_standard and not file.endswith(GO_MAIN):
            yield Place(file, int(line), function.rpartition("/")[2])


def stuck_goroutines(output: str) -> tuple[StuckThreads, ...]:
    """Group the goroutines of a dump. The tests' own goroutines are first, and those that wait for work last."""
    groups, library = Counter[tuple[int, str, tuple[Place, ...]]](), _library_in(output)
    for state, trace in GOROUTINE.findall(output):
        if frames := tuple(_own_frames(trace, library)):
            rank = 0 if "testing.tRunner(" in trace else 1 if SUSPECT_STATES.search(state) else 2
            groups[rank, state, frames] += 1
    return tuple(
        StuckThreads(count=count, waits_for=state, frames=frames)
        for (_, state, frames), count in sorted(groups.items())
    )
