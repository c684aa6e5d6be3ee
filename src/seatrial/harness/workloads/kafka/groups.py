"""The `groups` workload: append unique integers to a topic that a rebalancing consumer group reads and commits.

Members perform `consume`, `offset-commit`, `rejoin` and `late-commit`. An observer performs `offset-fetch`, and a
`drain` ends the run. Members commit only what they received, so every record below a committed offset must have been
delivered, and a committed offset must never decrease.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from seatrial.checkers.base import Checker
from seatrial.checkers.kafka.group_offsets import GroupOffsets
from seatrial.env import Rng
from seatrial.harness.workloads.base import Client, Completion, Endpoint, Generator, Request
from seatrial.harness.workloads.kafka import aiokafka_final_reads
from seatrial.harness.workloads.kafka.aiokafka_clients import AsyncAppendClient
from seatrial.harness.workloads.kafka.group_clients import GroupMemberClient, GroupObserverClient
from seatrial.harness.workloads.kafka.kip848_client import ConsumerMemberClient
from seatrial.harness.workloads.kafka.librdkafka_settings import bootstrap, speakers
from seatrial.harness.workloads.key_scope import ScopedChecker

TOPIC: Final = "groups"
GROUP: Final = "trial"
COMMIT_EVERY: Final = 3  # A member commits once in this many operations.
REJOIN_ONE_IN: Final = 60
LATE_BY: Final = 7  # The number of operations between a member's rejoin and its late commit.


class GroupsGenerator:
    """Generates the requests of the appenders, of the group's members, and of the last client, which observes."""

    def __init__(self, rng: Rng, *, partitions: int, appenders: int, members: int, topic: str = TOPIC) -> None:
        self._rng = rng
        self._topic = topic
        self._all = f"{topic}/all"  # the key of operations on all partitions
        self._partitions = partitions
        self._appenders = appenders
        self._members = members
        self._values = 0
        self._turns: dict[int, int] = {}
        self._late: dict[int, int] = {}  # member -> the turn of its late commit

    def next(self, client: int) -> Request:
        if client < self._appenders:
            self._values += 1
            partition = self._rng.integer(0, self._partitions - 1)
            return Request(f="append", key=f"{self._topic}/{partition}", value=self._values)
        if client >= self._appenders + self._members:
            return Request(f="offset-fetch", key=self._all)
        turn = self._turns[client] = self._turns.get(client, 0) + 1
        if turn == self._late.get(client):
            return Request(f="late-commit", key=self._all)
        if turn % COMMIT_EVERY == 0:
            return Request(f="offset-commit", key=self._all)
        if self._rng.integer(1, REJOIN_ONE_IN) == 1:
            self._late[client] = turn + LATE_BY
            return Request(f="rejoin", key=self._all)
        return Request(f="consume", key=self._all)

    def completed(self, request: Request, completion: Completion) -> None:
        """Do nothing, because members track their own progress."""


class GroupsWorkload:
    """The `groups` workload: appends to one topic, and one group that reads it."""

    def __init__(
        self,
        *,
        partitions: int = 4,
        replication: int = 3,
        appenders: int = 4,
        members: int = 3,
        consumers: int = 0,
        rate: float = 100.0,
        name: str = TOPIC,
    ) -> None:
        """Configure the workload. `name` is also the topic's name.

        `consumers` is the number of members that use the consumer protocol (KIP-848) instead of the classic one.
        """
        self.name = name
        self.clients = appenders + members + 1
        self.rate = rate
        self._partitions = partitions
        self._replication = replication
        self._appenders = appenders
        self._members = members
        self._consumers = consumers
        self._group = GROUP if name == TOPIC else f"{GROUP}-{name}"

    async def setup(self, endpoints: Sequence[Endpoint], *, timeout: float) -> None:
        speaking = speakers(endpoints, self.name)
        replication = min(self._replication, len(speaking))
        self._partitions = await aiokafka_final_reads.create_topic(
            speaking, self.name, partitions=self._partitions, replication=replication, timeout=timeout, any_size=True
        )

    def generator(self, rng: Rng) -> Generator:
        return GroupsGenerator(
            rng, partitions=self._partitions, appenders=self._appenders, members=self._members, topic=self.name
        )

    def client(self, endpoints: Sequence[Endpoint], number: int, rng: Rng) -> Client:
        servers = bootstrap(endpoints)
        if number < self._appenders:
            return AsyncAppendClient(servers, f"append-{number}", idempotent=number % 2 == 0)
        if number < self._appenders + self._consumers:
            return ConsumerMemberClient(servers, f"member-{number}", group=self._group, topic=self.name)
        if number < self._appenders + self._members:
            return GroupMemberClient(servers, f"member-{number}", group=self._group, topic=self.name)
        return GroupObserverClient(
            servers, f"observer-{number}", group=self._group, topic=self.name, partitions=self._partitions
        )

    def final(self, endpoints: Sequence[Endpoint]) -> Sequence[Request]:
        """Read everything that the group has not consumed."""
        return [Request(f="drain", key=f"{self.name}/all")]

    def checkers(self) -> Sequence[Checker]:
        return (ScopedChecker(GroupOffsets(), self.name, f"{self.name}/"),)
