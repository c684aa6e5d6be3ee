"""The errors of cluster operations. Each message states what was observed and what to do.

Invariant: these errors mean that the trial could not run as requested, never that the system under test is wrong.
"""

from __future__ import annotations

import errno
import os
import re
import signal
from collections.abc import Mapping
from typing import Final

from seatrial.errors import CannotRunHere as CannotRunHere
from seatrial.errors import ClusterError as ClusterError
from seatrial.harness.cluster.fatal_errors import cause_of_exit, has_panicked

LATE_EXIT_S: Final = 10.0  # PostgreSQL, for example, exits about 4 s after its disk was full.
SEGFAULTS: Final = (signal.SIGSEGV, signal.SIGBUS, signal.SIGILL)
SHELL_OFFSET: Final = 128  # A shell or a container's first process adds this to the signal that killed its child.
# Go and the JVM catch these signals, print a report, and exit in another way.
_REPORTED_SEGFAULT: Final = re.compile(
    r"^(?:\[signal SIG(?:SEGV|BUS|ILL):|SIG(?:SEGV|BUS|ILL): |# +SIG(?:SEGV|BUS|ILL) \(0x)", re.MULTILINE
)
_INJECTED_ERRNOS: Final = ("EIO", "ENOSPC", "EDQUOT", "EFBIG", "EROFS", "EMFILE", "ENOMEM")
# The errors that a fault of a disk or of a limit causes, as programs print them.
INJECTED_ERROR: Final = re.compile(
    "|".join(rf"\b{name}\b|{os.strerror(getattr(errno, name))}" for name in _INJECTED_ERRNOS)
    + r"|I/O error|disk is full|out of memory|MemoryError|bad_alloc|memory allocation|can't start new thread",
    re.IGNORECASE,
)


class AlreadyStarted(ClusterError):
    """A node could not be started, because it is running or paused."""


class DeadlineExceeded(ClusterError, TimeoutError):
    """A wait timed out. `last_seen` describes each node as of the last poll."""

    def __init__(self, waited_for: str, timeout: float, last_seen: Mapping[int, str]) -> None:
        self.waited_for = waited_for
        self.timeout = timeout
        self.last_seen = dict(last_seen)
        lines = "".join(f"\n  node {node}: {seen}" for node, seen in sorted(self.last_seen.items()))
        super().__init__(f"no {waited_for} within {timeout:g} s; last seen:{lines or ' nothing'}")


class StartTimedOut(DeadlineExceeded):
    """A node was started and is running, but did not become ready in time."""


class NodeExited(ClusterError):
    """A process exited although the harness did not stop it, or crashed while it was stopping.

    Attributes:
        node: The node's id, or None if the process is a companion or a part of the harness.
        log_tail: The end of the process's log.
        summary: A one-line description that ends with the last line of the log, or the error above a stack trace.
        how: A description of how the process ended. The default describes its exit status.
        cause: An explanation, if the harness itself caused the exit.
        incarnation: How many times the node had been started, including this time.
        starting: Whether the node had not become ready yet.
        stopping: Whether the node had been asked to stop.
        fault: The fault that the exit is attributed to, if the process exited shortly after that fault had ended.
    """

    node: int | None
    cause: str | None = None
    fault: str | None = None
    incarnation = 0
    starting = False
    stopping = False

    def __init__(self, who: str, exit_status: int, log_tail: str, *, how: str | None = None) -> None:
        self.who = who
        number = who.removeprefix("node ")  # Stored runs have only the name.
        self.node = int(number) if number.isdecimal() else None
        self.exit_status = exit_status
        self.log_tail = log_tail
        self.how = how or self.describe_status(exit_status)
        self.summary = ": ".join(filter(None, [f"{who} {self.how}", cause_of_exit(log_tail)]))
        tail = "\n".join(f"  | {line}" for line in log_tail.splitlines())
        super().__init__(f"{who} {self.how}; the end of its log:\n{tail or '  | (empty)'}")

    @property
    def is_segfault(self) -> bool:
        """Whether the process died of SIGSEGV, SIGBUS or SIGILL. No fault excuses that."""
        is_by_signal = -self.exit_status in SEGFAULTS or self.exit_status - SHELL_OFFSET in SEGFAULTS
        return is_by_signal or bool(_REPORTED_SEGFAULT.search(self.log_tail))

    @property
    def may_follow_io_error(self) -> bool:
        """Whether an injected error that is already over may explain the exit. A panic must name such an error."""
        if self.is_segfault:
            return False
        return not has_panicked(self.exit_status, self.log_tail) or bool(INJECTED_ERROR.search(self.log_tail))

    def name_service(self, name: str) -> None:
        """Add the name of the node's service to the messages."""
        before, self.how = self.how, f"({name}) {self.how}"
        self.summary = self.summary.replace(before, self.how, 1)
        self.args = (str(self).replace(before, self.how, 1),)

    @staticmethod
    def describe_status(status: int) -> str:
        return f"was killed by signal {-status}" if status < 0 else f"exited with status {status}"
