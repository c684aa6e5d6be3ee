"""Decides whether a node exited on an EINTR that the harness caused.

Two mechanisms make system calls fail with EINTR where the real fault would not. Under the seccomp filter, a signal that
is caught without SA_RESTART interrupts a write or a sync. After SIGSTOP or ptrace, Linux interrupts a few waiting
calls, such as `epoll_wait`.

Invariant: an exit is attributed to a mechanism only if that mechanism was applied to this incarnation of the node.
"""

from __future__ import annotations

import errno
import math
import re
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Final

from seatrial.harness.cluster.errors import NodeExited

EINTR_TEXT: Final = re.compile(r"interrupted system call|\bEINTR\b|\b(?:errno|os error)[ =:]*4\b", re.IGNORECASE)
LOG_LINES: Final = 20
EXIT_S: Final = 1.0  # A node that gives up on an error exits within this time.
NAMED_EXIT_S: Final = 10.0  # The longer limit that applies if the node's log mentions EINTR.
TIMER_SIGNALS: Final = frozenset({signal.SIGALRM, signal.SIGVTALRM, signal.SIGPROF, *range(34, 65)})
BY_FILTER: Final = "the seccomp filter for disk faults can cause EINTR, and a local disk does not"
BY_STOP: Final = "Seatrial had just stopped it with SIGSTOP or ptrace, after which Linux fails some waits with EINTR"


@dataclass(frozen=True, slots=True)
class Interruption:
    """The last time that the seccomp supervisor saw a signal interrupt a system call of a node.

    The call did not necessarily fail, because the kernel may have restarted it.
    """

    at: float = -math.inf  # The monotonic time.
    continued: bool = False  # Whether the node has used its files since.


@dataclass(slots=True)
class Exposure:
    """A record of what the harness has done to one node that can make its system calls fail with EINTR.

    There are two such actions: installing the seccomp filter, and stopping the node's processes.
    """

    filtered: bool = False
    # The signals that the node catches without SA_RESTART, or None if they are unknown.
    signals: set[int] | None = None
    inspected: set[int] = field(default_factory=set)  # The processes that `signals` covers.
    attached: set[int] = field(default_factory=set)  # The processes that got the filter while they were running.
    starts_filtered: bool = False  # whether its launcher installs the filter, which is otherwise attached later
    _stopping: int = 0
    _stopped_at: float = -math.inf

    def restart(self, *, filtered: bool) -> None:
        """Reset this record when the node restarts. `filtered` is whether the node starts under the seccomp filter.

        The known signal handlers are kept, because the node runs the same program.
        """
        self.filtered = self.starts_filtered = filtered
        self._stopped_at = -math.inf
        self.inspected.clear()
        self.attached.clear()

    @contextmanager
    def stopping(self) -> Iterator[None]:
        """Record that the node's processes may be stopped and continued during the `with` block."""
        self._stopping += 1
        try:
            yield
        finally:
            self._stopping -= 1
            self._stopped_at = time.monotonic()

    def explain(self, exited: NodeExited, interruption: Interruption, quiet_s: float) -> str | None:
        """Return an explanation if the node exited on an EINTR that the harness caused, and otherwise None.

        `quiet_s` is the number of seconds since the node last wrote to its log.
        """
        named = EINTR_TEXT.search("\n".join(exited.log_tail.splitlines()[-LOG_LINES:]))
        since_s = time.monotonic() - interruption.at
        if named:
            how = f"{exited.who} exited after the error {named[0]!r}"
            if self.filtered and (since_s < NAMED_EXIT_S or self.signals):
                return f"{how}; {BY_FILTER}"
            if (self._stopping or time.monotonic() - self._stopped_at < EXIT_S) and quiet_s < EXIT_S:
                return f"{how}; {BY_STOP}"
        if (
            not self.filtered
            or self.signals == set()
            or (exited.exit_status < 0 and exited.exit_status != -signal.SIGABRT)
        ):
            return None
        if since_s < EXIT_S and not interruption.continued:
            return f"{exited.who} exited after a signal interrupted a system call; {BY_FILTER}"
        # The checks above can miss an interruption: the supervisor notices one only at the next syscall, and the write
        # of the error message can be interrupted too.
        if exited.exit_status == errno.EINTR:
            return f"{exited.who} exited with status {errno.EINTR}, which is the number of EINTR; {BY_FILTER}"
        if TIMER_SIGNALS.intersection(self.signals or ()) and quiet_s >= EXIT_S:
            return f"{exited.who} exited without a message, and it catches timer signals; {BY_FILTER}"
        return None
