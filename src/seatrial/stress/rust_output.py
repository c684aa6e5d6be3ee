"""Reads the output of a Rust test program: the tests that have passed, and the cause of each failure."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from seatrial.stress.failures import Failure
from seatrial.stress.result import Place

START: Final = re.compile(r"running \d+ tests?\n")
SUMMARY: Final = re.compile(r"^test result: ", re.MULTILINE)
TEST_LINE: Final = re.compile(r"test (\S+)(?: - should panic)? \.\.\. (ok|ignored|)")
FAILED_NAMES: Final = re.compile(r"^failures:\n((?: {4}.+\n)+)\ntest result: ", re.MULTILINE)
REPORT_HEADING: Final = re.compile(r"^---- (.+) stdout ----$", re.MULTILINE)
PANIC: Final = re.compile(
    r"thread '(?P<thread>.*)'(?: \(\d+\))? panicked at (?P<file>\S+):(?P<line>\d+):\d+:\n"
    r"(?P<text>(?:(?!note: |stack backtrace|thread '|Error: |FAILED$).+\n?)*)",
    re.MULTILINE,
)
# A panic with one of these texts is the effect of an earlier panic of another thread, if there is one.
RELAYED_PANIC: Final = re.compile(
    r"Any \{ \.\. \}|scoped thread panicked|Poison|JoinError|RecvError|SendError|Disconnected|value: (Timeout|Closed)"
)
RETURNED_ERROR: Final = re.compile(
    r"(?:^|\.\.\. )(Error: .*(?:\n(?!Error: |test \S+ \.\.\. |FAILED$|failures:$|Stack backtrace).*)*)", re.MULTILINE
)
MISSING_PANIC: Final = re.compile(r"^note: ((?:test did not panic|panic did not contain).*(?:\n +.*)*)", re.MULTILINE)


def passed_tests(output: str) -> list[str] | None:
    """Return the names of the tests that have passed, or None if the output is not one that names them."""
    if not START.search(output):
        return None
    results = TEST_LINE.findall(output)
    if not SUMMARY.search(output):
        return [name for name, result in results if result == "ok"]
    # With --nocapture, the output of a test comes between its name and its result.
    failed = set(_failed_names(output))
    return [name for name, result in results if result != "ignored" and name not in failed] if results else None


def failed_tests(output: str) -> Iterator[Failure]:
    _, *parts = REPORT_HEADING.split(output)
    reports = dict(zip(parts[::2], parts[1::2], strict=True))
    names = list(dict.fromkeys([*reports, *_failed_names(output)]))
    for name in names:
        if name in reports or len(names) == 1:
            cause = cause_in(reports.get(name, output), name)
        else:  # The output of all tests is mixed, so only the name of a thread tells whose panic it is.
            own_panics = [panic[0] for panic in PANIC.finditer(output) if panic["thread"] == name]
            cause = cause_in("\n".join(own_panics), name)
        yield replace(cause or Failure(message="the test failed"), test=name)


def _failed_names(output: str) -> list[str]:
    return [line.strip() for names in FAILED_NAMES.findall(output) for line in names.splitlines()]


def cause_in(report: str, test: str = "") -> Failure | None:
    """Return what has ended a test. Earlier panics and errors may be ones that it expects."""
    if missing := MISSING_PANIC.search(report):
        return Failure(message=missing[1])
    panics = list(PANIC.finditer(report))
    own_panics = [panic for panic in panics if panic["thread"] in (test, "main")]
    last_own_end = own_panics[-1].end() if own_panics else 0
    if errors := RETURNED_ERROR.findall(report, last_own_end):
        return Failure(message=errors[-1].strip())
    earlier = [panic for panic in panics if not own_panics or panic.end() <= last_own_end]
    causes = [panic for panic in earlier if not RELAYED_PANIC.search(panic["text"])] or earlier
    if not causes:
        return None
    location = Place(causes[-1]["file"], int(causes[-1]["line"]))
    return Failure(message=f"{location.describe()}: {causes[-1]['text']}", location=location)
