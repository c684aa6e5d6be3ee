"""Parses the panics of Go and Rust, and the uncaught exceptions of C++."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import pairwise
from typing import Final

from seatrial.frames import Frame
from seatrial.harness.cluster.logs import COMPLAINT
from seatrial.harness.cluster.stack_traces import GO_FRAME, RUST_FRAME, RUST_PANIC, frame_of
from seatrial.harness.cluster.traces.trace import MESSAGE_LINES_MAX, Trace, end_of_message, own_frame

_GO_PANIC: Final = re.compile(r"(?:panic|fatal error): ")
_GOROUTINE: Final = re.compile(r"goroutine [1-9]\d* .*:$")
_RECOVERED: Final = re.compile(r" \[recovered(?:, repanicked)?\]$")
_RUST_STACK: Final = re.compile(r"stack backtrace:$|note: .*RUST_BACKTRACE|thread .*aborting\.$")
_SECOND_PANIC: Final = re.compile(r"panic in a destructor during cleanup|thread panicked while panicking")
# The messages of panics that only pass on an earlier one.
_CONSEQUENCE: Final = re.compile(
    r"PoisonError|\bpoisoned\b|: Any \{ \.\. \}|JoinError::Panic|a scoped thread panicked|\b(?:Recv|Send)Error\b"
    r"|panic in a (?:destructor during cleanup|function that cannot unwind)"
)


def go_traces(lines: Sequence[str]) -> Iterator[Trace]:
    """Yield each panic. If deferred functions have panicked again, it has the message and the place of the first."""
    for section in _sections(lines, [number for number, line in enumerate(lines) if _GO_PANIC.match(line)]):
        goroutine = next((number for number in section[:MESSAGE_LINES_MAX] if _GOROUTINE.match(lines[number])), None)
        if goroutine is None:
            continue
        end = next((number for number in range(goroutine, section.stop) if not lines[number]), section.stop)
        frames = _frames_in(lines[goroutine:end], GO_FRAME)
        error = _RECOVERED.sub("", lines[section.start])
        yield Trace(
            lines=range(section.start, end),
            error_line=section.start,
            headline=error,
            errors=(error,),
            frame=_below_first_panic(frames) or own_frame(frames),
            ends_process=True,
        )


def recovered_go_traces(lines: Sequence[str]) -> Iterator[Trace]:
    """Yield each stack that a deferred function has printed with `debug.Stack`, after it has recovered a panic."""
    for goroutine, (heading, innermost) in enumerate(pairwise(lines)):
        if not (innermost == "runtime/debug.Stack()" and _GOROUTINE.search(heading)):
            continue
        end = goroutine + 1
        while end + 1 < len(lines) and lines[end + 1].startswith("\t"):
            end += 2
        if frame := _below_first_panic(_frames_in(lines[goroutine:end], GO_FRAME)):
            has_message = goroutine > 0 and bool(COMPLAINT.search(lines[goroutine - 1]))
            first = goroutine - has_message
            error = lines[first] if has_message else "a recovered panic"
            yield Trace(
                lines=range(first, end),
                error_line=first,
                headline=error,
                errors=(error,),
                frame=frame,
                ends_process=True,
            )


def _below_first_panic(frames: Sequence[Frame]) -> Frame | None:
    panics = [depth for depth, frame in enumerate(frames) if frame.function == "panic"]
    return own_frame(frames[panics[-1] :]) if panics else None


def rust_traces(lines: Sequence[str]) -> Iterator[Trace]:
    """Yield each panic. One that follows from an earlier panic has the message and the place of that one."""
    sections = _sections(lines, [number for number, line in enumerate(lines) if RUST_PANIC.search(line)])
    previous = None
    for section in sections:
        panic = _rust_panic(lines, section)
        # Rust reports only afterwards that the thread was already unwinding, in newer versions as a third panic.
        was_unwinding = any(map(_SECOND_PANIC.match, lines[section.start : section.stop + 2]))
        if previous is not None and (was_unwinding or _CONSEQUENCE.search(panic.errors[0])):
            both = range(previous.lines.start, panic.lines.stop)
            panic = replace(previous, lines=both, ends_process=panic.ends_process or was_unwinding)
        previous = panic
        yield panic


def _rust_panic(lines: Sequence[str], section: range) -> Trace:
    heading = lines[section.start]
    place = RUST_PANIC.search(heading)
    assert place is not None
    has_message_below = heading.endswith(":") and len(section) > 1
    message_line = section.start + has_message_below
    is_main = "thread 'main'" in heading
    message_end = min(end_of_message(lines, message_line), section.stop)
    stacks = (number for number in range(message_line + 1, message_end) if _RUST_STACK.match(lines[number]))
    end = next(stacks, message_end if is_main else message_line + 1)
    while end < section.stop and (lines[end].startswith(" ") or _RUST_STACK.match(lines[end])):
        end += 1
    frames = _frames_in(lines[message_line:end], RUST_FRAME)  # There are none unless RUST_BACKTRACE is set.
    return Trace(
        lines=range(section.start, end),
        error_line=section.start,
        headline=" ".join(lines[section.start : message_line + 1]),
        errors=(lines[message_line],),
        frame=own_frame([*frames, Frame("", place["file"], place["line"])]),
        ends_process=is_main,
    )


def cpp_traces(lines: Sequence[str]) -> Iterator[Trace]:
    """Yield each exception that has ended a program. Its type and its message are on two lines, without a place."""
    for number, (heading, message) in enumerate(pairwise(lines)):
        if heading.startswith("terminate called after throwing ") and message.startswith("  what():"):
            error = f"{heading}: {message.removeprefix('  what():').strip()}"
            extent = range(number, end_of_message(lines, number + 1))
            yield Trace(lines=extent, error_line=number, headline=error, errors=(error,), ends_process=True)


def _sections(lines: Sequence[str], starts: Sequence[int]) -> list[range]:
    return [range(start, end) for start, end in pairwise([*starts, len(lines)])]


def _frames_in(lines: Sequence[str], pattern: re.Pattern[str]) -> list[Frame]:
    """Return the frames that consist of a line with the function and a line with its place."""
    matches = (pattern.match(f"{function}\n{place}") for function, place in pairwise(lines))
    return [frame_of(found) for found in matches if found]
