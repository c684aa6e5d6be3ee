"""Parses the stack traces of Java and Node.js, in which each error is followed by lines that begin with "at"."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import Final, NamedTuple

from seatrial.frames import Frame
from seatrial.harness.cluster.stack_traces import JAVA_FRAME, frame_of
from seatrial.harness.cluster.traces.trace import MESSAGE_LINES_MAX, Trace, headline_of, own_frame

JAVA_CAUSE: Final = "Caused by: "
NODE_CAUSE: Final = "[cause]: "
_STACK_LINE: Final = re.compile(r"\s+(?:at \S|\.\.\. \d+ (?:more|common frames|lines matching))")
_SHARED_FRAMES: Final = re.compile(r"\s+\.\.\. (\d{1,6}) (?:more|common frames)")
_ERROR: Final = re.compile(
    r'^\s*(?:Caused by|Suppressed|\[cause\]): |Exception in thread "|(?:Exception|Error|Throwable)(?: \[\w+\])?(?::|$)'
)
_NODE_FRAME: Final = re.compile(
    r"\s+at (?:async |new )?(?:(?P<function>\S+)(?: \[as \S+\])? \()?(?P<file>.+):(?P<line>\d+):\d+\)?(?: \{|,)?$"
)
_RUST_FUNCTION: Final = re.compile(r" +\d+: ")  # Rust also prints "at", below each function.
_NAMELESS: Final = ("<anonymous>", "<computed>", "._onTimeout", "._onImmediate")
_NODE_EXIT: Final = re.compile(r"Node\.js v\d")
_NODE_SOURCE: Final = re.compile(r"(?P<function>)(?P<file>(?:file:)?/.+):(?P<line>\d+)$")


class _Thrown(NamedTuple):
    """One error. `shared` is the number of outer frames that Java omits, because the enclosing error has them too."""

    lines: range
    error: str
    indent: int
    frames: Sequence[Frame]
    shared: int
    is_java: bool


def thrown_traces(lines: Sequence[str]) -> Iterator[Trace]:
    """Yield each error together with those that are nested in it."""
    nested: list[_Thrown] = []
    for thrown in _errors_in(lines):
        if nested and not _continues(nested[-1], thrown, lines):
            yield _trace_of(nested, lines)
            nested = []
        nested.append(thrown)
    if nested:
        yield _trace_of(nested, lines)
    yield from _thrown_value(lines)


def _errors_in(lines: Sequence[str]) -> Iterator[_Thrown]:
    heading = None
    for is_stack, group in groupby(range(len(lines)), key=lambda number: bool(_STACK_LINE.match(lines[number]))):
        numbers = list(group)
        if not is_stack:
            heading = _heading_among(numbers[-MESSAGE_LINES_MAX:], lines)
        elif heading is not None:
            stack = [lines[number] for number in numbers]
            shared = _SHARED_FRAMES.match(stack[-1])
            error = lines[heading].lstrip()
            yield _Thrown(
                lines=range(heading, numbers[-1] + 1),
                error=error.removeprefix(NODE_CAUSE),
                indent=len(lines[heading]) - len(error),
                frames=list(filter(None, map(_frame_in, stack))),
                shared=int(shared[1]) if shared else 0,
                is_java=any(map(JAVA_FRAME.match, stack)),
            )


def _heading_among(numbers: Sequence[int], lines: Sequence[str]) -> int | None:
    """Return the first line of the error above a stack. A further line of its message may look like an error too."""
    if _RUST_FUNCTION.match(lines[numbers[-1]]):
        return None
    if lines[numbers[0]].lstrip().startswith((JAVA_CAUSE, NODE_CAUSE)):
        return numbers[0]
    return next((number for number in reversed(numbers) if _ERROR.search(lines[number])), None)


def _frame_in(line: str) -> Frame | None:
    if found := JAVA_FRAME.match(line):
        return frame_of(found)
    if found := _NODE_FRAME.match(line):
        function = found["function"] or ""
        return Frame("" if function.endswith(_NAMELESS) else function, found["file"], found["line"])
    return None


def _continues(previous: _Thrown, thrown: _Thrown, lines: Sequence[str]) -> bool:
    up_to_heading = lines[previous.lines.stop : thrown.lines.start + 1]
    return all(line.startswith((" ", "\t", JAVA_CAUSE)) for line in up_to_heading)


def _trace_of(nested: Sequence[_Thrown], lines: Sequence[str]) -> Trace:
    chain = _chain_among(nested)
    outermost, root = chain[0], chain[-1]
    frames: Sequence[Frame] = ()
    frame = None
    for thrown in chain:
        frames = [*thrown.frames, *frames[-thrown.shared :]] if thrown.shared else thrown.frames
        frame = own_frame(frames) or frame
    end = nested[-1].lines.stop
    exit_line = None if outermost.is_java else _node_exit_after(end, lines)
    return Trace(
        lines=range(outermost.lines.start, end if exit_line is None else exit_line + 1),
        error_line=outermost.lines.start,
        headline=root.error if outermost.is_java else headline_of(outermost.error, root.error),
        errors=tuple(thrown.error for thrown in chain),
        frame=frame,
        may_end_process=any(one.function.endswith(".main") for one in outermost.frames[-1:]),
        wrapper=own_frame(outermost.frames),
        ends_process=exit_line is not None or outermost.error.startswith('Exception in thread "main" '),
    )


def _chain_among(nested: Sequence[_Thrown]) -> list[_Thrown]:
    """Return the outermost error and its causes. Java indents the errors that are no causes, and Node.js the causes."""
    if nested[0].is_java:
        return [thrown for thrown in nested if thrown.indent == nested[0].indent]
    chain = [nested[0]]
    for thrown in nested[1:]:
        if thrown.indent <= chain[-1].indent:  # It is a later member of a group.
            break
        chain.append(thrown)
    return chain


def _node_exit_after(end: int, lines: Sequence[str]) -> int | None:
    """Return the number of the last line of Node.js, if only the error's properties precede it."""
    for number in range(end, len(lines)):
        if lines[number] and not lines[number].startswith((" ", "}", "Emitted 'error' event")):
            return number if _NODE_EXIT.match(lines[number]) else None
    return None


def _thrown_value(lines: Sequence[str]) -> Iterator[Trace]:
    """Yield the exit of Node.js for a value without a stack. It prints the place, the source, a caret and the value."""
    if not lines or not _NODE_EXIT.match(lines[-1]):
        return
    for number in reversed(range(len(lines))):
        if _STACK_LINE.match(lines[number]):
            return
        place = _NODE_SOURCE.match(lines[number])
        if place and number + 3 < len(lines):
            value = lines[number + 3]
            yield Trace(
                lines=range(number, len(lines)),
                error_line=number + 3,
                headline=value,
                errors=(value,),
                frame=frame_of(place),
                ends_process=True,
            )
            return
