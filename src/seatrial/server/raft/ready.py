"""Ready, the batch of work that a node hands to its driver.

The driver must process each Ready in this order:

    send(ready.messages)                                   immediately
    save(ready.hard_state, ready.entries, ready.snapshot)  start immediately, after the saves of earlier Readys
    apply(ready.committed), then answer(ready.reads)       immediately
    …when the saves of this Ready and of all earlier ones are durable:
    restore(ready.snapshot) if there is one; send(ready.messages_after_save); node.advance(ready)

More Readys may be taken while saves are in flight. Every Ready with `waits` set must be advanced exactly once, in the
order taken, even if it had nothing to save. For other Readys, `advance` has no effect.
"""

from __future__ import annotations

from typing import NamedTuple

from seatrial.server.raft.ids import NodeId, Term
from seatrial.server.raft.messages import Configuration, Entry, HardState, Message, Snapshot
from seatrial.server.raft.read_index import ReadState
from seatrial.server.raft.roles import Role


class SoftState(NamedTuple):
    """A node's current role, term and leader. It is not persisted."""

    role: Role
    term: Term
    leader: NodeId | None


class Ready:
    """The node's output since the previous Ready. The module docstring gives the processing order.

    Attributes:
        hard_state: The state to save, or None.
        entries: The entries to save. If `entries[0].index` is already saved, they replace the log from that index.
        snapshot: A snapshot from the leader. It replaces the whole log, and the state machine is restored from it once
            it is durable.
        committed: The entries to apply, in order. They are already durable on this node.
        reads: The reads that may be served once `committed` is applied. Index 0 means rejected.
        configuration_changed: The new configuration if it differs from the last one reported, or None. Add new peers to
            the transport. Keep removed peers reachable for a while, because the leader still has to notify them.
        role_changed: The new role, term and leader if any of them changed, or None.
    """

    __slots__ = (
        "committed",
        "configuration_changed",
        "entries",
        "hard_state",
        "messages",
        "messages_after_save",
        "reads",
        "role_changed",
        "snapshot",
    )

    def __init__(
        self,
        hard_state: HardState | None,
        entries: list[Entry],
        snapshot: Snapshot | None,
        messages: list[Message],
        messages_after_save: list[Message],
        committed: list[Entry],
        reads: list[ReadState],
        role_changed: SoftState | None,
        configuration_changed: Configuration | None = None,
    ) -> None:
        self.hard_state = hard_state
        self.entries = entries
        self.snapshot = snapshot
        self.messages = messages
        self.messages_after_save = messages_after_save
        self.committed = committed
        self.reads = reads
        self.role_changed = role_changed
        self.configuration_changed = configuration_changed

    @property
    def waits(self) -> bool:
        """Whether any part of this Ready has to wait for saves to become durable."""
        return bool(self.messages_after_save) or self.must_sync

    @property
    def must_sync(self) -> bool:
        """Whether there is anything to save."""
        return bool(self.entries) or self.hard_state is not None or self.snapshot is not None
