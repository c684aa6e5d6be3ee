"""The simulator's invariants for transactions: each violation is reported, with no false positives."""

from __future__ import annotations

import pytest

from seatrial.harness.environments.simulated.transaction_invariants import TransactionPromises
from seatrial.server.raft.ids import Index, Term
from seatrial.server.raft.messages import COMMAND, Entry
from seatrial.server.state import groups, transactions
from seatrial.server.state.partition_log import PartitionLog, encode_append, encode_end
from seatrial.server.state.transactions import Pair, SaveTransaction, Transaction, TransactionsMachine, TransactionState

S = TransactionState


class Logs:
    """The logs of a coordinator and one participant for transaction 1 of producer 7. Steps return violations."""

    def __init__(self, participant: PartitionLog | groups.GroupsMachine) -> None:
        self._participant = participant
        self._shard = TransactionsMachine()
        self._promises = TransactionPromises()

    def decide(self, state: TransactionState) -> list[str]:
        known = Transaction(Pair(7, 0), 1000, state, 1, markers=Pair(7, 0))
        return self._apply(self._shard, transactions.encode_command(SaveTransaction("tx", known)))

    def write(self) -> list[str]:
        data = encode_append(b"", record_count=1, producer_id=7, producer_epoch=0, base_sequence=0, transaction=1)
        if isinstance(self._participant, groups.GroupsMachine):
            offsets = (("t", 0, groups.OffsetRecord(1, -1, "", 0, b"")),)
            data = groups.encode_command(groups.PendOffsets("g", 7, 1, offsets))
        return self._apply(self._participant, data)

    def commit(self) -> list[str]:
        data = encode_end(b"", producer_id=7, producer_epoch=0, transaction=1, commits=True, timestamp=0)
        if isinstance(self._participant, groups.GroupsMachine):
            data = groups.encode_command(groups.EndOffsets("g", 7, 1, True))
        return self._apply(self._participant, data)

    def _apply(self, machine: PartitionLog | groups.GroupsMachine | TransactionsMachine, data: bytes) -> list[str]:
        entry = Entry(Term(1), Index(machine.applied_index + 1), COMMAND, data)
        machine.apply(entry)
        return [name for name, _ in self._promises.broken(type(machine).__name__, machine, entry)]


@pytest.fixture(params=[PartitionLog, groups.GroupsMachine])
def logs(request: pytest.FixtureRequest) -> Logs:
    return Logs(request.param())


def test_a_whole_transaction_breaks_nothing_nor_does_what_comes_late_for_it(logs: Logs) -> None:
    assert logs.decide(S.OPEN) + logs.write() + logs.decide(S.COMMITTING) + logs.commit() == []
    assert logs.decide(S.COMMITTED) + logs.commit() + logs.write() == []


@pytest.mark.parametrize("state", [S.OPEN, S.ABORTING])
def test_a_marker_needs_the_same_decision_before_it(logs: Logs, state: TransactionState) -> None:
    assert logs.decide(state) + logs.write() == []
    assert logs.commit() == ["marker-without-decision"]


def test_a_transaction_hangs_when_its_coordinator_is_done_without_a_marker(logs: Logs) -> None:
    assert logs.decide(S.OPEN) + logs.write() + logs.decide(S.COMMITTING) == []
    assert logs.decide(S.COMMITTED) == ["hanging-transaction"]


@pytest.mark.full
def test_a_transaction_hangs_when_no_coordinator_knows_it(logs: Logs) -> None:
    assert logs.write() == ["hanging-transaction"]
