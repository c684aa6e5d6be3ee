"""Reads the stack traces of Python, Java, Go, Rust and Node.js, and C's failed assertions, in the nodes' logs."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from itertools import takewhile
from typing import Final, NamedTuple

from seatrial.frames import Frame
from seatrial.harness.cluster.logs import LINE_MAX, message_of

ERROR_WORDS_MAX: Final = 30
LINES_BEFORE_FRAMES_MAX: Final = 6  # between an error and its first frame
TRACEBACK: Final = "Traceback (most recent call last):"
TRACEBACK_LINKS: Final = (
    "The above exception was the direct cause of the following exception:",
    "During handling of the above exception, another exception occurred:",
)
_WORD: Final = re.compile(r"\b[A-Za-z]{2,}\b")
_ABSOLUTE_PATH: Final = re.compile(r"(?<![\w.])/[^\s:'\"]*/")  # without its last part

# The errors that no failure of the network or a disk should cause, whatever their messages contain.
PROGRAMMING_ERROR: Final = re.compile(
    r"\b(?:(?:NullPointer|(?:Array|String)?IndexOutOfBounds|ConcurrentModification|ClassCast|NoSuchElement)Exception"
    r"|(?:Assertion|Attribute|Index|Key|Name|Type|UnboundLocal|ZeroDivision)Error)\b(?=:|$)|\bruntime error(?=: )"
    r"|^(?:index out of bounds|called `Option::unwrap\(\)` on a `None` value|attempt to \w+ with overflow)"
)

PYTHON_FRAME: Final = re.compile(r'\s+File "(?P<file>.*)", line (?P<line>\d+), in (?P<function>.+)')
JAVA_FRAME: Final = re.compile(r"\s+at (?:\S*/)?(?P<function>[\w.$<>]+)\((?P<file>[^:()]*):?(?P<line>\d*)\)")
_NODE_FRAME: Final = re.compile(r"\s+at (?:async |new )?(?P<function>\S+) \((?P<file>.+):(?P<line>\d+):\d+\)")
# Go and Rust print a function on one line, and its place on the next.
GO_FRAME: Final = re.compile(r"(?P<function>\S+)\([^()\n]*\)\n\s+(?P<file>.+\.(?:go|s)):(?P<line>\d+)")
RUST_FRAME: Final = re.compile(
    r"\s+\d+: (?:\s*0x\w+ - )?(?P<function>.+?)(?:::h\w{16})?\n\s+at (?P<file>.+?):(?P<line>\d+)"
)
RUST_PANIC: Final = re.compile(r"panicked at (?:'.*', )?(?P<file>.+?):(?P<line>\d+):\d+")
_C_ASSERTION: Final = re.compile(r"(?P<file>\S+):(?P<line>\d+): (?P<function>.+): Assertion [`'].*' failed")


class CrashSite(NamedTuple):
    """When a node's process ended with an error, and the innermost frame of its own code if a signal ended it.

    `root_frame` replaces `frame` after a call through a bad pointer, and in a static build.
    """

    node: int
    exit_status: int
    frame: Frame | None
    time_ns: int | None = None
    root_frame: Frame | None = None


def error_template(message: str) -> str:
    """Return the words of an error message, without the numbers and directories in which its occurrences differ."""
    return " ".join(_WORD.findall(_ABSOLUTE_PATH.sub("", message[:LINE_MAX]))[:ERROR_WORDS_MAX])


def frame_of_message(log: str, message: str) -> Frame | None:
    """Return the program's innermost frame in the stack trace of the last line of a log that begins this message."""
    lines = log.splitlines()
    index = line_of_message(lines, message)
    return None if index is None else frame_of_error(lines, index)


def line_of_message(lines: Sequence[str], message: str) -> int | None:
    """Return the number of the last line that begins this message."""
    for index in reversed(range(len(lines))):
        text = message_of(lines[index])[:LINE_MAX]
        if text and message.startswith(text):
            return index
    return None


def frame_of_error(lines: Sequence[str], index: int) -> Frame | None:
    """Return the program's innermost frame next to the error in `lines[index]`, without following its causes."""
    if assertion := _C_ASSERTION.search(lines[index]):
        return frame_of(assertion)
    frames = [*_frames_before(lines, index)] or [*_frames_after(lines, index)]
    if panic := RUST_PANIC.search(lines[index]):  # Rust prints no frames unless RUST_BACKTRACE is set.
        frames.append(Frame("", panic["file"], panic["line"]))
    return next((frame for frame in frames if not frame.is_of_runtime), None)


def _frames_before(lines: Sequence[str], index: int) -> Iterator[Frame]:
    """Yield the frames of Python's traceback above an error, the innermost first."""
    for line in takewhile(lambda line: line.startswith(" "), reversed(lines[:index])):
        if found := PYTHON_FRAME.match(line):
            yield frame_of(found)


def _frames_after(lines: Sequence[str], index: int) -> Iterator[Frame]:
    """Yield the frames of the first stack trace below an error, the innermost first."""
    has_begun = False
    for number in range(index + 1, len(lines)):
        two_lines = "\n".join(lines[number : number + 2])
        matches = (pattern.match(two_lines) for pattern in (_NODE_FRAME, JAVA_FRAME, GO_FRAME, RUST_FRAME))
        if found := next(filter(None, matches), None):
            has_begun = True
            yield frame_of(found)
        elif (has_begun and not lines[number].startswith((" ", "\t"))) or (
            not has_begun and number - index >= LINES_BEFORE_FRAMES_MAX
        ):
            return


def frame_of(found: re.Match[str]) -> Frame:
    return Frame(found["function"], found["file"], found["line"])
