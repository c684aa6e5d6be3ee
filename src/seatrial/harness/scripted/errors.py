"""The exceptions of scenario tests: unsupported features, failed operations and violations.

Invariant: each error says what was attempted and what was last observed. Whether an operation definitely failed is an
attribute of the error, not only part of its message.
"""

from __future__ import annotations

from collections.abc import Sequence

from seatrial.checkers.base import Validity, Verdict
from seatrial.checkers.verdict_text import anomaly_count
from seatrial.harness.cluster.errors import ClusterError
from seatrial.sim.case import Violation
from seatrial.text.terminal import printable

SHOWN_MAX = 8  # anomalies per verdict in an error message


class NotSupported(ClusterError):
    """This environment or system does not support the operation. `reason` says why and where it is supported."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class OperationError(ClusterError):
    """An operation did not succeed.

    If `definite` is true, it did not and never will take effect. Otherwise its outcome is unknown and recorded as
    `info`.
    """

    def __init__(self, message: str, *, definite: bool) -> None:
        super().__init__(message)
        self.definite = definite


class Unavailable(OperationError):
    """The operation did not complete in time, for lack of a connection, a leader, a majority or a response."""


class Refused(OperationError):
    """The system rejected the operation permanently, for example because it is too large or names no node.

    `code` is the system's own error code, if it has one.
    """

    def __init__(self, message: str, *, code: str = "") -> None:
        super().__init__(message, definite=True)
        self.code = code


class CheckFailed(AssertionError):
    """The recorded results cannot come from a correct system, or could not be checked.

    `verdicts` holds the verdicts that are not VALID.
    """

    def __init__(self, verdicts: Sequence[Verdict]) -> None:
        super().__init__(printable("\n".join(map(_format_verdict, verdicts))))
        self.verdicts = tuple(verdicts)


def _format_verdict(verdict: Verdict) -> str:
    lines = [f"{verdict.checker}: {verdict.validity.name}" + (f": {verdict.reason}" if verdict.reason else "")]
    if verdict.validity is Validity.INVALID:
        lines += [f"  {anomaly.name}: {anomaly.message}" for anomaly in verdict.anomalies[:SHOWN_MAX]]
        left = anomaly_count(verdict.stats, len(verdict.anomalies)) - len(verdict.anomalies[:SHOWN_MAX])
        lines += [f"  and {left:,} more"] if left > 0 else []
    return "\n".join(lines)


class InvariantViolation(AssertionError):
    """The simulator, which inspects the nodes at every step, found a Raft invariant violation or a server failure."""

    def __init__(self, violations: Sequence[Violation]) -> None:
        lines = [f"{found.name} at {found.at_us / 1e6:.6f} s: {found.message}" for found in violations]
        super().__init__("\n".join(lines))
        self.violations = tuple(violations)
