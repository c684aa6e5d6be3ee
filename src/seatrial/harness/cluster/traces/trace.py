"""The description of a stack trace that the parsers of all runtimes share."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from seatrial.frames import Frame
from seatrial.harness.cluster.stack_traces import error_template

MESSAGE_LINES_MAX: Final = 60
# A line that begins like this is not a further line of a message.
_NEW_STATEMENT: Final = re.compile(
    r"Traceback |Exception (?:in|ignored) |(?i:\[?(?:fatal|panic|error)\b)|.{0,30}\d\d:\d\d:\d\d"
    r"|.{0,60}\b(?:DEBUG|INFO|WARN|WARNING|ERROR|CRITICAL|FATAL)\b"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Trace:
    """The report of an error and its causes.

    Attributes:
        lines: The numbers of its lines in the log.
        error_line: The number of the first line of the outermost error.
        headline: One line that describes it, and includes its root cause.
        errors: The first line of each error that it mentions, the outermost first.
        frame: The program's innermost frame in the root cause, or else in the nearest error that has one.
        wrapper: The program's innermost frame in the outermost error, if that has wrapped the cause.
        ends_process: Whether the runtime prints it when it ends the process.
        may_end_process: Whether programs often print it before they exit, as for an error that `main` has caught.
    """

    lines: range
    error_line: int
    headline: str
    errors: tuple[str, ...]
    frame: Frame | None = None
    wrapper: Frame | None = None
    ends_process: bool = False
    may_end_process: bool = False


def own_frame(frames: Iterable[Frame]) -> Frame | None:
    """Return the first frame that does not belong to the runtime."""
    return next((frame for frame in frames if not frame.is_of_runtime), None)


def headline_of(error: str, root: str) -> str:
    """Describe an error and its root cause. Two bugs may share either of them."""
    return error if root in error else f"{error}, caused by {root}"


def error_of_signature(headline: str, frame: Frame | None, wrapper: Frame | None) -> str:
    """Return the words of an error, and the function that wrapped it. Two bugs may fail in the same helper."""
    words = error_template(headline)
    if frame is None or wrapper is None or wrapper.function in ("", frame.function):
        return words
    return f"{words} via {wrapper.function}"


def end_of_message(lines: Sequence[str], first: int) -> int:
    """Return the number of the line after a message whose end the runtime does not mark."""
    limit = min(len(lines), first + MESSAGE_LINES_MAX)
    return next((number for number in range(first + 1, limit) if _NEW_STATEMENT.match(lines[number])), limit)
