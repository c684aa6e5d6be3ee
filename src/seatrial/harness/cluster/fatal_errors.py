"""Decides which error in the log of a process has ended it. Other threads may log errors while the process exits.

Invariant: the stack trace of a warning never gives the place of a crash.
"""

from __future__ import annotations

import re
import signal
from collections.abc import Iterator, Sequence
from dataclasses import replace
from enum import IntEnum
from itertools import islice
from typing import Final, NamedTuple

from seatrial.frames import Frame
from seatrial.harness.cluster.logs import LINE_MAX, cause_in, complaint_in
from seatrial.harness.cluster.stack_traces import (
    TRACEBACK,
    TRACEBACK_LINKS,
    frame_of_error,
    frame_of_message,
    line_of_message,
)
from seatrial.harness.cluster.traces.panics import cpp_traces, go_traces, recovered_go_traces, rust_traces
from seatrial.harness.cluster.traces.python import python_traces
from seatrial.harness.cluster.traces.thrown import thrown_traces
from seatrial.harness.cluster.traces.trace import Trace

EARLIER_ERRORS_MAX: Final = 30
LEVEL_WITHIN_CHARACTERS: Final = 120
LAST_WORDS_MAX: Final = 20  # lines between an uncaught error and the exit
TRACE_LINE_MAX: Final = 1000
FATAL_SIGNALS: Final = (signal.SIGABRT, signal.SIGBUS, signal.SIGFPE, signal.SIGILL, signal.SIGSEGV, signal.SIGTRAP)
PARSERS: Final = (python_traces, rust_traces, go_traces, recovered_go_traces, cpp_traces, thrown_traces)


class Severity(IntEnum):
    """How likely an error is to have ended its process, as far as the log marks it."""

    MINOR = 0
    ERROR = 1  # An error without a mark counts as one.
    FATAL = 2


_NOTES: Final = ("TRACE", "DEBUG", "DBG", "INFO", "INF", "NOTICE", "I")
_WARNINGS: Final = ("WARNING", "WARN", "WRN", "W")
_LEVELS: Final = {
    **dict.fromkeys((*_NOTES, *_WARNINGS), Severity.MINOR),
    **dict.fromkeys(("ERROR", "ERR", "SEVERE", "E"), Severity.ERROR),
    **dict.fromkeys(("FATAL", "FTL", "CRITICAL", "PANIC", "F"), Severity.FATAL),
}
_NAMES: Final = "|".join(name for name in _LEVELS if len(name) > 1)
# A level is in capitals, or in a field of its own. glog has a letter before the date.
_LEVEL: Final = re.compile(rf"^[IWEF](?=\d{{4}} )|\b(?:{_NAMES})\b|(?:(?<=[\[\t])|(?<=level=))(?i:{_NAMES})(?=[\]\s])")
_ANNOUNCES_EXIT: Final = re.compile(r"(?i)\b(?:unrecoverable|exiting|halting|fatal (?:error|fault|exception))\b")
_FAILURE: Final = re.compile(r"(?i)\b(?:failed|cannot|could not|unable to)\b")
# The lines with which the runtimes report an error that the program has not caught.
_UNCAUGHT: Final = {
    re.compile(
        r"""^Exception in thread "main" |thread 'main'.* panicked at |^(?:panic|fatal error): """
    ): Severity.FATAL,
    re.compile(r"^Exception in thread | panicked at |: Assertion [`'].*' failed"): Severity.ERROR,
    re.compile(r"^Exception ignored "): Severity.MINOR,
}
# The stack traces that look like logged ones, but come from the top level of Python, Node.js or Rust.
_TOP_LEVEL: Final = re.compile(
    r'(?m)^Traceback .*\n  File ".*", line \d+, in (?:<module>|_run_module_as_main)$|^Node\.js v\d|^Stack backtrace:'
)


class LoggedError(NamedTuple):
    """An error in a log.

    Attributes:
        frame: The program's innermost frame in its stack trace, if it has one.
        first_line: The number of the line that introduces it.
        line: The number of the line of its message, if that is known.
        is_last: Whether no other error follows it.
        wrapper: See `Trace.wrapper`.
    """

    message: str
    frame: Frame | None = None
    severity: Severity = Severity.ERROR
    first_line: int = 0
    line: int | None = None
    is_last: bool = True
    wrapper: Frame | None = None


def fatal_error_in(log: str) -> LoggedError:
    """Return the last error of a log, unless the log marks an earlier one as more severe."""
    errors = _errors_in(log.splitlines())
    last, earlier = next(errors), islice(errors, EARLIER_ERRORS_MAX)
    is_minor = last.severity is Severity.MINOR
    if last.frame and is_minor:
        rivals = list(earlier)
    elif last.frame or is_minor:
        rivals = [error for error in earlier if error.frame and error.severity is Severity.FATAL]
    else:
        return last
    worst = max([last, *rivals], key=lambda error: error.severity)
    return worst._replace(frame=None) if worst.severity is Severity.MINOR else worst


def root_cause_in(log: str) -> LoggedError:
    """Return the error that has ended a process, with the message and the place of its root cause."""
    error = fatal_error_in(log)
    trace = _trace_of(error, log)
    if trace is None:
        return _last_failure(log, error) or error
    return error._replace(message=trace.headline[:LINE_MAX], frame=trace.frame or error.frame, wrapper=trace.wrapper)


def _last_failure(log: str, earlier: LoggedError) -> LoggedError | None:
    """Return a last line that has no level but reports a failure, as that of Go's `log.Fatal` does."""
    last_line = log.rstrip().rpartition("\n")[2]
    is_failure = _level_of(last_line) is None and _FAILURE.search(last_line[:LINE_MAX])
    if not is_failure or earlier.frame or earlier.severity is Severity.FATAL:
        return None
    return LoggedError(cause_in(log)[:LINE_MAX])


def has_panicked(exit_status: int, log: str) -> bool:
    """Return whether a process died of a fatal signal or with a stack trace, as opposed to an orderly exit."""
    return -exit_status in FATAL_SIGNALS or _trace_of(fatal_error_in(log), log) is not None


def _trace_of(error: LoggedError, log: str) -> Trace | None:
    """Return the whole stack trace of a log's fatal error, if it has one."""
    lines = [line[:TRACE_LINE_MAX] for line in log.rstrip().splitlines()]
    traces = [trace for parse in PARSERS for trace in parse(lines)]
    for trace in reversed(traces):
        if trace.ends_process and trace.lines.stop == len(lines):
            return trace
    if error.severity is Severity.MINOR:
        return None
    if own := next((trace for trace in traces if error.line in trace.lines), None):
        return own
    # The last error may be a further line of an uncaught one, or the program's comment on it, or be unrelated.
    recent = [trace for trace in traces if _may_explain_exit(trace, lines)]
    if error.frame or not recent:
        return None
    return replace(recent[-1], headline=f"{error.message}, after {recent[-1].headline}")


def _may_explain_exit(trace: Trace, lines: Sequence[str]) -> bool:
    later_lines = len(lines) - trace.lines.stop
    if trace.ends_process:
        return later_lines <= LAST_WORDS_MAX
    is_warning = _level_of(lines[max(0, trace.lines.start - 1)]) in _WARNINGS
    return trace.may_end_process and later_lines <= 2 and not is_warning


def with_root_cause(log: str, excerpt: str) -> str:
    """Return an excerpt of a log, extended to the whole stack trace if it has only a part without the root cause."""
    trace = _trace_of(fatal_error_in(log), log)
    if trace is None or _has_same_cause(excerpt, log):
        return excerpt
    first = log.count("\n", 0, max(0, log.rfind(excerpt)))
    if trace.lines.stop <= first:
        return excerpt
    end = first + len(excerpt.splitlines())
    return "\n".join(log.splitlines()[min(first, trace.lines.start) : max(end, trace.lines.stop)])


def _has_same_cause(excerpt: str, log: str) -> bool:
    part, whole = root_cause_in(excerpt), root_cause_in(log)
    return (part.message, part.frame, part.wrapper) == (whole.message, whole.frame, whole.wrapper)


def cause_of_exit(log: str) -> str:
    """Return the last line of a log, or the error that has ended the process."""
    error = fatal_error_in(log)
    if error.is_last and _trace_of(error, log) is None:
        return cause_in(log)
    return root_cause_in(log).message


def with_fatal_error(log: str, tail: str) -> str:
    """Return the `tail` of a log, or more of the log if the tail alone would be blamed on another error or place."""
    error = fatal_error_in(log)
    if complaint_in(tail):
        message, frame, *_ = fatal_error_in(tail)
        is_enough = (message, frame) == (error.message, error.frame)
    else:
        begins_in_trace = tail.partition("\n")[2].startswith((" ", "\t"))
        is_enough = not (begins_in_trace and error.frame)
    return tail if is_enough else "\n".join(log.splitlines()[error.first_line :])


def _errors_in(lines: Sequence[str]) -> Iterator[LoggedError]:
    """Yield the errors of a log, the last first. If it has none, yield its last line."""
    log = "\n".join(lines)
    last_line = cause_in(log)
    message = last_line if frame_of_message(log, last_line) else complaint_in(log) or last_line
    error = _error_of(message, lines, len(lines))
    yield error
    while message := complaint_in("\n".join(lines[: error.first_line])):
        error = _error_of(message, lines, error.first_line)
        yield error._replace(is_last=False)


def _error_of(message: str, lines: Sequence[str], end: int) -> LoggedError:
    """Describe the last error with this message above the line `end`."""
    index = line_of_message(lines[:end], message)
    if index is None:
        return LoggedError(message)
    if (severity := _uncaught(lines[index])) is not None:
        return LoggedError(message, frame_of_error(lines[:end], index), severity, index, index)
    next_record = next((number for number in range(index + 1, end) if _begins_record(lines[number])), end)
    frame = frame_of_error(lines[:next_record], index)
    first_line = _first_line_of_trace(lines, index) if frame else index
    ends_log = next_record == len(lines)
    return LoggedError(
        message, frame, _severity_of(lines[first_line:next_record], ends_log=ends_log), first_line, index
    )


def _first_line_of_trace(lines: Sequence[str], index: int) -> int:
    """Return the line that introduces the stack trace of an error, with all its causes. It may be the trace's own."""
    while index > 0 and _continues(lines[index - 1], lines[index]):
        index -= 1
    if index == 0 or _is_heading(lines[index]):
        return index
    return index - 1 if _is_heading(lines[index - 1]) else index


def _continues(previous: str, line: str) -> bool:
    """Return whether a line is a part of the same stack trace as the line before it."""
    if line.startswith((" ", "\t", "Caused by: ")) or line in ("", *TRACEBACK_LINKS):
        return True
    if line == TRACEBACK:  # An empty line precedes each further traceback of a chain.
        return not previous
    return previous.startswith(("  File ", "    ")) and not previous.lstrip().startswith("at ")


def _severity_of(record: Sequence[str], *, ends_log: bool) -> Severity:
    heading = record[0]
    if (uncaught := _uncaught(heading)) is not None:
        return uncaught
    level = _level_of(heading)
    is_top_level = bool(_TOP_LEVEL.search("\n".join(record)))
    if level is None or level in _NOTES:
        if is_top_level:
            return Severity.FATAL
        # Programs seldom log a stack trace with a note, but they often print one before they exit.
        is_printed = ends_log and len(record) > 1 and not complaint_in(heading)
        return Severity.ERROR if level is None or is_printed else Severity.MINOR
    if _ANNOUNCES_EXIT.search(heading[:LINE_MAX]):
        return Severity(min(_LEVELS[level] + 1, Severity.FATAL))
    return max(_LEVELS[level], Severity.ERROR) if is_top_level else _LEVELS[level]


def _uncaught(line: str) -> Severity | None:
    return next((severity for pattern, severity in _UNCAUGHT.items() if pattern.search(line[:LINE_MAX])), None)


def _level_of(line: str) -> str | None:
    found = _LEVEL.search(line[:LEVEL_WITHIN_CHARACTERS])
    return found[0].upper() if found else None


def _begins_record(line: str) -> bool:
    return not line.startswith((" ", "\t")) and _level_of(line) is not None


def _is_heading(line: str) -> bool:
    return _level_of(line) is not None or _uncaught(line) is not None
