"""Parses Python's tracebacks, including chains and groups of exceptions."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from seatrial.frames import Frame
from seatrial.harness.cluster.stack_traces import PYTHON_FRAME, TRACEBACK, TRACEBACK_LINKS, frame_of
from seatrial.harness.cluster.traces.trace import MESSAGE_LINES_MAX, Trace, end_of_message, headline_of, own_frame

HEADINGS: Final = (TRACEBACK, f"Exception Group {TRACEBACK}")
DIRECT_CAUSE: Final = TRACEBACK_LINKS[0]
FIRST_MEMBER: Final = "-+---------------- 1 ----------------"
TOP_LEVEL: Final = ("<module>", "_run_module_as_main")
COMPREHENSIONS: Final = ("<listcomp>", "<dictcomp>", "<setcomp>")  # Python 3.12 prints no frames for these.
_MARGIN: Final = re.compile(r"((?:  ){1,12})(?:\|(?: |$)|\+ (?=Exception Group)|\+(?=-))")
_RAISE: Final = re.compile(r"\s+(?:.*[:;] *)?(?:raise|assert)\b")


@dataclass(frozen=True, slots=True, kw_only=True)
class _Raised:
    """An exception. `root` and `frame` are those of its root cause, and `end` is the number of the next line."""

    error_line: int
    end: int
    errors: tuple[str, ...]
    root: str
    frame: Frame | None
    own_place: Frame | None
    is_deliberate: bool  # whether a `raise` or `assert` statement has raised it
    is_top_level: bool

    def caused_by(self, cause: _Raised) -> _Raised:
        return replace(self.mentioning(cause), root=cause.root, frame=cause.frame or self.frame)

    def mentioning(self, other: _Raised) -> _Raised:
        return replace(self, errors=(*self.errors, *other.errors))


def python_traces(lines: Sequence[str]) -> Iterator[Trace]:
    """Yield each chain of tracebacks."""
    log, end = _Log(lines), 0
    for first, text in enumerate(log.texts):
        if first < end or text not in HEADINGS:
            continue
        raised = log.chain_at(first)
        if raised is None:
            return
        end = raised.end
        last = end_of_message(log.texts, end - 1) if raised.is_top_level else end
        yield Trace(
            lines=range(first, last),
            error_line=raised.error_line,
            headline=headline_of(raised.errors[0], raised.root),
            errors=raised.errors,
            frame=raised.frame,
            wrapper=raised.own_place,
            ends_process=raised.is_top_level,
        )


class _Log:
    """The lines of a log without the margins of exception groups, and the number of groups around each."""

    def __init__(self, lines: Sequence[str]) -> None:
        self.texts: list[str] = []
        self._depths: list[int] = []
        for line in lines:
            margin = _MARGIN.match(line)
            self.texts.append(line[margin.end() :] if margin else line)
            self._depths.append(len(margin[1]) // 2 - 1 if margin else 0)
        if self.texts:  # The end of a log is stored without its leading space.
            self.texts[0] = self.texts[0].removeprefix("+ ")

    def chain_at(self, first: int) -> _Raised | None:
        """Return the last exception of a chain, or None if the log ends within it."""
        raised = self._exception_at(first)
        while raised is not None:
            link = self._find(TRACEBACK_LINKS, raised.end, self._depths[first])
            later = None if link is None else self._exception_at(link + 2)
            if link is None or later is None:
                break
            # An exception that a handler has not meant to raise is a bug of its own.
            is_wrapper = self.texts[link] == DIRECT_CAUSE or later.is_deliberate
            raised = later.caused_by(raised) if is_wrapper else later.mentioning(raised)
        return raised

    def _exception_at(self, first: int) -> _Raised | None:
        numbers = range(first, len(self.texts))
        error_line = next((number for number in numbers if not self._is_of_stack(number, first)), None)
        if error_line is None:
            return None
        stack, error = self.texts[first:error_line], self.texts[error_line]
        calls = [number for number, text in enumerate(stack) if PYTHON_FRAME.match(text)]
        frames = [frame_of(found) for found in map(PYTHON_FRAME.match, stack) if found]
        innermost_source = stack[calls[-1] + 1 :] if calls else []
        raised = _Raised(
            error_line=error_line,
            end=error_line + 1,
            errors=(error,),
            root=error,
            frame=_place_among(frames),
            own_place=_place_among(frames),
            is_deliberate=any(map(_RAISE.match, innermost_source)),
            is_top_level=bool(frames) and frames[0].function in TOP_LEVEL,
        )
        return self._with_first_member(raised)

    def _is_of_stack(self, number: int, first: int) -> bool:
        return self.texts[number] in HEADINGS if number == first else self.texts[number].startswith(" ")

    def _with_first_member(self, group: _Raised) -> _Raised:
        """If the exception is a group, take its first member as its cause, and skip the others."""
        depth = self._depths[group.error_line]
        separator = self._find([FIRST_MEMBER], group.end, depth)
        if separator is None:
            return group
        end = separator + 1
        while end < len(self.texts) and self._depths[end] > depth:
            end += 1
        member = self.chain_at(separator + 1) if end > separator + 1 else None
        return replace(group.caused_by(member) if member else group, end=end)

    def _find(self, wanted: Sequence[str], start: int, depth: int) -> int | None:
        """Return the number of one of these lines, if only the rest of a message precedes it."""
        for number in range(start, min(len(self.texts), start + MESSAGE_LINES_MAX)):
            text = self.texts[number]
            if self._depths[number] != depth or text in HEADINGS:
                return None
            if text in wanted:
                return number
        return None


def _place_among(frames: Sequence[Frame]) -> Frame | None:
    frame = own_frame(frame for frame in reversed(frames) if frame.function not in COMPREHENSIONS)
    return frame._replace(function="") if frame and frame.function == "<lambda>" else frame
