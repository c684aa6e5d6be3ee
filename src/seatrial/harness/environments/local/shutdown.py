"""Tells a crash from an orderly exit of a node that was asked to stop.

Invariant: an exit status alone is never a crash, because sound programs exit with any status after SIGTERM.
"""

from __future__ import annotations

import re
import signal
from collections.abc import Sequence
from typing import Final

from seatrial.harness.cluster.stack_traces import PROGRAMMING_ERROR

FATAL_SIGNALS: Final = (signal.SIGSEGV, signal.SIGBUS, signal.SIGILL, signal.SIGFPE, signal.SIGABRT, signal.SIGTRAP)
_SHELL_REPORT: Final = re.compile(r"Segmentation fault|Bus error|Illegal instruction|Floating point exception|Aborted")
# Each runtime prints its panic in its own way, and exits with its own status.
_PANICS: Final = {
    2: re.compile(
        r"^(?:panic|fatal error|SIG(?:SEGV|BUS|ILL|FPE|ABRT)): .*\n(?:.*\n){0,40}?goroutine \d", re.MULTILINE
    ),
    101: re.compile(r"thread '.*'(?: \(\d+\))? panicked at "),
}
# The error that ended the main thread of Python, Java or Node.js. A logged or ignored exception does not match.
_UNCAUGHT: Final = (
    re.compile(
        r"^(?!Exception (?:in thread|ignored)).*\nTraceback \(most recent call last\):\n(?: .*\n)+(?P<error>.*)\s*\Z",
        re.MULTILINE,
    ),
    re.compile(r'^Exception in thread "main" (?:[a-z]\w*\.)*(?P<error>.*)', re.MULTILINE),
    re.compile(r"^(?P<error>\w+Error\b.*)\n(?:[ }].*\n)+\s*Node\.js v[\d.]+\s*\Z", re.MULTILINE),
)
_UNDEFINED_VALUE: Final = re.compile(r"(?:Name|Reference|Range|Recursion|ZeroDivision|NotImplemented)Error\b")


def status_of_crash(statuses: Sequence[int], log: str, sent: signal.Signals) -> int | None:
    """Return the status of the process that crashed after the signal `sent`, or None if all stopped in order.

    Args:
        statuses: Those of the node's processes that have exited since the signal.
        log: Their output since then.
    """
    return next((status for status in statuses if status != -sent and _is_crash(status, log)), None)


def _is_crash(status: int, log: str) -> bool:
    if status <= 0:
        return -status in FATAL_SIGNALS
    if status - 128 in FATAL_SIGNALS and _SHELL_REPORT.search(log):  # A shell passes on the fate of its child.
        return True
    if status in _PANICS and _PANICS[status].search(log):
        return True
    errors = [found["error"] for pattern in _UNCAUGHT if (found := pattern.search(f"\n{log}"))]
    return any(PROGRAMMING_ERROR.match(error) or _UNDEFINED_VALUE.match(error) for error in errors)
