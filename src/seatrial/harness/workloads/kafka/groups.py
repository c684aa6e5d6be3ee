"""The `groups` workload: append unique integers to a topic that a rebalancing consumer group reads and commits.

Members perform `consume`, `offset-commit`, `rejoin` and `late-commit`. An observer performs `offset-fetch`, and a
`drain` ends the run. Members commit only what they received, so every record below a committed offset must have been
delivered, and a committed offset must never decrease.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from seatrial.checkers.base import Checker
from seatrial.checkers.kafka.group_offsets import GroupOffsets
from seatrial.env import Rng
from seatrial.harness.workloads.base import Client, Endpoint, Generator, Request
from seatrial.harness.workloads.kafka.aiokafka_clients import AsyncAppendClient
from seatrial.harness.workloads.kafka.aiokafka_final_reads import set_up_topic
from seatrial.harness.workloads.kafka.group_clients import GroupMemberClient, GroupObserverClient
from seatrial.harness.workloads.kafka.kip848_client import ConsumerMemberClient
from seatrial.harness.workloads.kafka.librdkafka_settings import bootstrap
from seatrial.harness.workloads.key_scope import ScopedChecker

TOPIC: Final = "groups"
GROUP: Final = "trial"
COMMIT_EVERY: Final = 3  # A member commits once in this many operations.
REJOIN_ONE_IN: Final = 60
LATE_BY: Final = 7  # The number of operations between a member's rejoin and its late commit.


@dataclass
class GroupsGenerator(Generator):
    """Generates the requests of the appenders, of the group's members, and of the last client, which observes."""

    rng: Rng
    partitions: int
    appenders: int
    members: int
    topic: str = TOPIC
    _values: int = 0
    _turns: dict[int, int] = field(default_factory=dict)
    _late: dict[int, int] = field(default_factory=dict)  # member -> the turn of its late commit

    def next(self, client: int) -> Request:
        everything = f"{self.topic}/all"  # the key of operations on all partitions
        if client < self.appenders:
            self._values += 1
            partition = self.rng.integer(0, self.partitions - 1)
            return Request(f="append", key=f"{self.topic}/{partition}", value=self._values)
        if client >= self.appenders + self.members:
            return Request(f="offset-fetch", key=everything)
        turn = self._turns[client] = self._turns.get(client, 0) + 1
        if turn == self._late.get(client):
            return Request(f="late-commit", key=everything)
        if turn % COMMIT_EVERY == 0:
            return Request(f="offset-commit", key=everything)
        if self.rng.integer(1, REJOIN_ONE_IN) == 1:
            self._late[client] = turn + LATE_BY
            return Request(f="rejoin", key=everything)
        return Request(f="consume", key=everything)


@dataclass(kw_only=True, eq=False)
class GroupsWorkload:
    """The `groups` workload: appends to one topic, and one group that reads it."""

    name: str = TOPIC  # also the topic's name
    partitions: int = 4
    replication: int = 3
    appenders: int = 4
    members: int = 3
    consumers: int = 0  # the members that use the consumer protocol (KIP-848) instead of the classic one
    rate: float = 100.0

    def __post_init__(self) -> None:
        self.clients = self.appenders + self.members + 1
        self._group = GROUP if self.name == TOPIC else f"{GROUP}-{self.name}"

    async def setup(self, endpoints: Sequence[Endpoint], *, timeout: float) -> None:
        self.partitions = await set_up_topic(
            endpoints, self.name, self.name, self.partitions, self.replication, timeout=timeout, any_size=True
        )

    def generator(self, rng: Rng) -> Generator:
        return GroupsGenerator(rng, self.partitions, self.appenders, self.members, self.name)

    def client(self, endpoints: Sequence[Endpoint], number: int, rng: Rng) -> Client:
        servers = bootstrap(endpoints)
        if number < self.appenders:
            return AsyncAppendClient(servers, f"append-{number}", idempotent=number % 2 == 0)
        if number < self.appenders + self.consumers:
            return ConsumerMemberClient(servers, f"member-{number}", group=self._group, topic=self.name)
        if number < self.appenders + self.members:
            return GroupMemberClient(servers, f"member-{number}", group=self._group, topic=self.name)
        return GroupObserverClient(
            servers, f"observer-{number}", group=self._group, topic=self.name, partitions=self.partitions
        )

    def final(self, endpoints: Sequence[Endpoint]) -> Sequence[Request]:
        """Read everything that the group has not consumed."""
        return [Request(f="drain", key=f"{self.name}/all")]

    def checkers(self) -> Sequence[Checker]:
        return (ScopedChecker(GroupOffsets(), self.name, f"{self.name}/"),)
