"""Finds the line of a node's log that is most likely to explain a failure."""

from __future__ import annotations

import errno
import os
import re
from collections.abc import Collection
from typing import Final

import msgspec

from seatrial.text.surrogates import decode_json, encodable

COMPLAINT: Final = re.compile(r"(?i)panic|fatal|error|exception|corrupt|\b(ERR|FTL|WRN|bad)\b")
# A stack frame of Rust, Go, Java or JavaScript, and the line break between the place and the message of Rust's panic.
NOISE: Final = re.compile(
    r"(?m)^(?: +\d+: |[ \t]+at |.*\n\t(?:/|\S+\.go:\d)).*\n|(?<=\d:)\n(?=.+\n(?:stack backtrace|note: run))"
)
# Many programs log such a line after every fatal error, so it distinguishes none of them.
FAREWELL: Final = re.compile(r"(?im)^.*(?:\] | - )exiting (?:\w+ )?with (?:exit )?(?:code|status):? -?\d+\.?\n")
# The last line of a stack trace of Java, Node.js or Rust.
EPILOGUE: Final = re.compile(r"\.\.\. \d+ (?:more|common frames omitted)|Node\.js v[\d.]+|note: .*RUST_BACKTRACE.*")
LINE_MAX: Final = 400
SYSTEM_ERRORS: Final = frozenset(os.strerror(number).lower() for number in errno.errorcode)


class _Record(msgspec.Struct):
    """A log line in JSON, as zap, logrus and slog write it."""

    msg: str
    error: object = None


def message_of(line: str) -> str:
    """Return the message and the error of a log line in JSON, without its other fields, or else the whole line."""
    if not line.startswith("{"):
        return line.strip()
    try:
        record = decode_json(line, _Record)
    except (msgspec.DecodeError, RecursionError):
        return line.strip()
    text = f"{record.msg}: {record.error}" if record.error else record.msg
    return encodable(" ".join(text.split()))


def pattern_of(line: str) -> str:
    """Return a line without its times, counters and identifiers."""
    return re.sub(r"[0-9a-f]*\d[0-9a-f]*", "#", line.strip())[:LINE_MAX]


def same_error(first: str, second: str) -> bool:
    """Return whether two patterns of log lines report the same error.

    That includes two chains such as "open table: read header: bad magic number" that end in the same specific cause.
    """
    cause, other = (line.rpartition(": ")[2].lower() for line in (first, second))
    return first == second or (cause == other and len(cause.split()) > 2 and cause not in SYSTEM_ERRORS)


def routine_patterns(log: str) -> frozenset[str]:
    """Return the patterns of the error lines in the log of a healthy run."""
    return frozenset(pattern_of(line) for line in log.splitlines() if COMPLAINT.search(line))


def complaint_in(log: str, routine: Collection[str] = ()) -> str:
    """Return the last error line of a log whose pattern is not in `routine`, or an empty string."""
    lines = (line for line in reversed(_statements(log)) if COMPLAINT.search(line))
    return next((message_of(line)[:LINE_MAX] for line in lines if pattern_of(line) not in routine), "")


def cause_in(log: str) -> str:
    """Return the last line of a log. If that belongs to a stack trace or announces the exit, prefer the error."""
    log = log.rstrip()
    if not log:
        return ""
    last = log.splitlines()[-1]
    if last in _statements(log)[-1:] and not EPILOGUE.fullmatch(last.strip()):
        return message_of(last)
    return complaint_in(log) or last.strip()


def _statements(log: str) -> list[str]:
    """Return the lines of a log without stack frames and without the announcement of an exit."""
    return FAREWELL.sub("", NOISE.sub("", log + "\n")).splitlines()


def last_words(log: str, prefix: str) -> str:
    """Return the last error line of a log, or else its last line, after a prefix. An empty log gives nothing."""
    line = complaint_in(log) or log.strip().rpartition("\n")[2][:LINE_MAX]
    return line and prefix + line
