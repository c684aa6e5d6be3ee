"""The simulator's invariants for consumer-protocol groups: each violation is reported, with no false positives."""

from __future__ import annotations

from seatrial.harness.environments.simulated.consumer_invariants import ConsumerPromises
from seatrial.server.raft.ids import Index, Term
from seatrial.server.raft.messages import COMMAND, Entry
from seatrial.server.state.consumer_groups import ConsumerRecord, ConsumersHead, SaveConsumers
from seatrial.server.state.groups import Command, DeleteGroup, GroupsMachine, encode_command

TOPIC = b"t" * 16


def member(name: str, epoch: int, *assigned: int, revoking: tuple[int, ...] = ()) -> ConsumerRecord:
    owned = tuple((TOPIC, partition, epoch) for partition in assigned)
    given_up = tuple((TOPIC, partition) for partition in revoking)
    return ConsumerRecord(name, None, None, "c", "/h", 10, ("t",), epoch=epoch, assigned=owned, revoking=given_up)


class Replica:
    def __init__(self) -> None:
        self.machine = GroupsMachine()
        self.promises = ConsumerPromises()

    def save(self, target_epoch: int, *members: ConsumerRecord) -> list[str]:
        """The promises that are broken then."""
        return self.apply(SaveConsumers("g", ConsumersHead(9, target_epoch), members, (), (), 1))

    def apply(self, command: Command) -> list[str]:
        index = Index(self.machine.applied_index + 1)
        self.machine.apply(Entry(Term(1), index, COMMAND, encode_command(command)))
        return [name for name, _ in self.promises.broken(self.machine)]


def test_a_partition_has_one_member_also_while_it_is_being_given_up() -> None:
    replica = Replica()
    assert replica.save(2, member("a", 2, 0, revoking=(1,)), member("b", 2, 2)) == []
    assert replica.save(2, member("b", 2, 1, 2)) == ["partition-of-two-members"]
    assert replica.save(2, member("a", 2, 0)) == []


def test_epochs_only_rise_but_in_a_group_that_was_deleted() -> None:
    replica = Replica()
    assert replica.save(5, member("a", 5)) == []
    assert replica.save(4) == ["group-epoch-went-back"]
    assert replica.save(5, member("a", 4)) == ["group-epoch-went-back"]
    assert replica.save(5, member("a", 0)) == []
    assert replica.apply(DeleteGroup("g")) == []
    assert replica.save(2, member("a", 2)) == []
