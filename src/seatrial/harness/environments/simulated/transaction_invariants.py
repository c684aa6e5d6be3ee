"""Invariants between transaction coordinators and participants, whatever the producers do.

marker-without-decision   a partition or group only receives an outcome that the coordinator's log has committed
hanging-transaction       no partition or group has an open transaction that its coordinator has finished

The checker sees each entry once, after the first replica has applied it.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TypeAlias

from seatrial.server.raft.messages import COMMAND, Entry
from seatrial.server.state import groups, transactions
from seatrial.server.state.partition_log import COMMAND_HEAD, NUMBER, CommandKind, PartitionLog
from seatrial.server.state.transactions import TransactionState

Key: TypeAlias = tuple[int, int]  # a transaction's producer ID and number
Broken: TypeAlias = Iterator[tuple[str, str]]


class TransactionPromises:
    """A checker of the Kafka transaction invariants, which follows the applied entries of all Raft groups."""

    def __init__(self) -> None:
        self._commits: dict[Key, bool] = {}  # the outcome of every decided transaction
        self._coordinated: dict[str, Key] = {}  # transactional ID -> its transaction that is open or ending
        self._open: dict[str, list[Key]] = {}  # Raft group -> its open transactions

    def broken(self, name: str, machine: object, entry: Entry) -> Broken:
        """Check the invariants after `entry` was applied to `machine`, the state machine of the Raft group `name`.

        Yields (invariant name, description) for each violation.
        """
        if entry.kind != COMMAND:
            return
        if isinstance(machine, transactions.TransactionsMachine):
            self._decided(transactions.decode_command(entry.data))
        elif isinstance(machine, PartitionLog):
            self._open[name] = [(producer_id, one.number) for producer_id, one in machine.transactions.open()]
            if entry.data[0] in (CommandKind.COMMIT, CommandKind.ABORT):
                key = COMMAND_HEAD.unpack_from(entry.data)[4], NUMBER.unpack_from(entry.data, COMMAND_HEAD.size)[0]
                yield from self._check_marker(key, commits=entry.data[0] == CommandKind.COMMIT)
        elif isinstance(machine, groups.GroupsMachine):
            pending = (one for group in machine.groups.values() for one in group.pending)
            self._open[name] = [(one.producer_id, one.number) for one in pending]
            if isinstance(command := groups.decode_command(entry.data), groups.EndOffsets):
                yield from self._check_marker((command.producer_id, command.number), commits=command.commits)
        for place, keys in self._open.items():
            for key in keys:
                if key not in self._coordinated.values():
                    yield "hanging-transaction", f"{_named(key)} is open in {place}, and no coordinator will end it"

    def _decided(self, command: transactions.Command) -> None:
        self._coordinated.pop(command.transactional_id, None)
        if not isinstance(command, transactions.SaveTransaction):
            return
        known = command.transaction
        if known.state == TransactionState.OPEN:
            self._coordinated[command.transactional_id] = known.producer.producer_id, known.number
        elif known.state in (TransactionState.COMMITTING, TransactionState.ABORTING):
            assert known.markers is not None
            key = self._coordinated[command.transactional_id] = known.markers.producer_id, known.number
            self._commits.setdefault(key, known.state == TransactionState.COMMITTING)

    def _check_marker(self, key: Key, *, commits: bool) -> Broken:
        if self._commits.get(key) != commits:
            ended = "committed" if commits else "aborted"
            yield "marker-without-decision", f"{_named(key)} is {ended} here, but not in its coordinator's log"


def _named(key: Key) -> str:
    return f"transaction {key[1]} of producer {key[0]}"
