"""What can go wrong with a cluster that is not a finding about it: each error says what was seen and what to do.

Rule: an error here means the trial could not be carried out as asked, never that the system under test is wrong.
Knows nothing of how nodes run.
"""

from __future__ import annotations

from collections.abc import Mapping


class ClusterError(Exception):
    """Something outside this program kept the cluster from doing what it was told."""


class Unavailable(ClusterError):
    """This machine cannot run what was asked; the message says what to install or to change."""


class DeadlineExceeded(ClusterError, TimeoutError):
    """A wait ended without what it waited for.

    `last_seen` has one line for every node, as it was at the last look.
    """

    def __init__(self, waited_for: str, timeout: float, last_seen: Mapping[int, str]) -> None:
        self.waited_for = waited_for
        self.timeout = timeout
        self.last_seen = dict(last_seen)
        lines = "".join(f"\n  node {node}: {seen}" for node, seen in sorted(self.last_seen.items()))
        super().__init__(f"no {waited_for} within {timeout:g} s; last seen:{lines or ' nothing'}")


class NodeExited(ClusterError):
    """An exit that the harness did not request.

    `log_tail` is the end of the process's log, and `summary` is one line that ends with the last line of the log.
    `how` replaces the description of the exit status. `cause` is set if the harness itself caused the exit.
    `incarnation` is that of a node, and `starting` is true if the node had not become ready yet.
    """

    cause: str | None = None
    incarnation = 0
    starting = False

    def __init__(self, who: str, exit_status: int, log_tail: str, *, how: str | None = None) -> None:
        self.who = who
        self.exit_status = exit_status
        self.log_tail = log_tail
        self.how = how or self.describe_status(exit_status)
        lines = log_tail.splitlines()
        self.summary = ": ".join([f"{who} {self.how}", *(line.strip() for line in lines[-1:])])
        tail = "\n".join(f"  | {line}" for line in lines)
        super().__init__(f"{who} {self.how}; the end of its log:\n{tail or '  | (empty)'}")

    @staticmethod
    def describe_status(status: int) -> str:
        return f"was killed by signal {-status}" if status < 0 else f"exited with status {status}"
