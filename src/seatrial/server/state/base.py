"""The interface of a replicated state machine, which is a pure function of the committed entries.

Invariant: `apply` depends only on the state and the entry (no clock, randomness, node id or I/O), so replicas that have
applied the same prefix are identical byte for byte.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Protocol

from seatrial.server.raft.messages import Entry, SnapshotData


class StateMachine(Protocol):
    """The state that a Raft group replicates by applying its committed entries."""

    def apply(self, entry: Entry) -> Any:
        """Apply one committed entry and return the result for its proposer.

        A rejected command returns a result and does not raise. NOOP and CONFIGURATION entries are passed in too, and
        change nothing that clients can see.
        """

    def snapshot_parts(self) -> Iterator[bytes]:
        """Return the state at the time of this call, serialized in parts. Equal states produce equal bytes.

        The call itself is fast. The parts are produced lazily, on any thread, while `apply` continues.
        """

    def restoring(self, data: SnapshotData) -> Iterator[None]:
        """Replace the state with a snapshot, yielding between steps so that other tasks can run."""
