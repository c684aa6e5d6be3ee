"""The `log` workload: append unique integers to a topic, poll them, and finally read everything from every node.

Half of the appenders are idempotent, and the others send each record once. No value is sent by two operations, so a
value that appears twice is a duplicate, and an acknowledged value that is missing is lost.

The operations are `append` (ok: [offset, value]), `assign`, `poll` (ok: [[offset, value], …]) and `final-read`. Reading
from followers adds `tail` (ok: the end offset according to the queried node).
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Literal

from seatrial.checkers.base import Checker
from seatrial.checkers.kafka.log_sessions import LogSessions
from seatrial.checkers.kafka.partition_log import PartitionLog
from seatrial.env import Rng
from seatrial.harness.workloads.base import Client, Endpoint, Generator, Request
from seatrial.harness.workloads.kafka.aiokafka_clients import AsyncAppendClient, AsyncPollClient
from seatrial.harness.workloads.kafka.aiokafka_final_reads import AsyncFinalReadClient, final_reads, set_up_topic
from seatrial.harness.workloads.kafka.librdkafka_settings import bootstrap, speakers
from seatrial.harness.workloads.kafka.sessions import SessionClient
from seatrial.harness.workloads.key_scope import ScopedChecker

POLLS_PER_ASSIGNMENT = 60
SESSIONS = 3  # session clients when reading from followers
APPENDS_OF_A_SESSION = 0.3  # The fraction of a session client's operations that are appends. The others are `tail`.

ReadFrom = Literal["leader", "followers"]


@dataclass
class LogGenerator(Generator):
    """Generates the requests of the `log` workload.

    The first `appenders` clients append to random partitions. The next `pollers` clients poll one partition after
    another. Each remaining client appends to one partition, and asks a random node from `nodes` for that partition's
    end offset.
    """

    rng: Rng
    topic: str
    partitions: int
    appenders: int
    pollers: int | None = None
    nodes: Sequence[int] = ()
    _values: int = 0
    _polls: dict[int, tuple[int, int]] = field(default_factory=dict)  # client: (partition, polls left)

    def next(self, client: int) -> Request:
        if client < self.appenders:
            return self._append(self.rng.integer(0, self.partitions - 1))
        if self.pollers is not None and client >= self.appenders + self.pollers:
            return self._in_session(client % self.partitions)
        partition, left = self._polls.get(client, (client % self.partitions, 0))
        if left == 0:
            partition = (partition + 1) % self.partitions
            self._polls[client] = (partition, POLLS_PER_ASSIGNMENT)
            return Request(f="assign", key=self._key(partition))
        self._polls[client] = (partition, left - 1)
        return Request(f="poll", key=self._key(partition))

    def _append(self, partition: int) -> Request:
        self._values += 1
        return Request(f="append", key=self._key(partition), value=self._values)

    def _in_session(self, partition: int) -> Request:
        if self.rng.random() < APPENDS_OF_A_SESSION:
            return self._append(partition)
        return Request(f="tail", key=self._key(partition), node=self.rng.choice(self.nodes))

    def _key(self, partition: int) -> str:
        return f"{self.topic}/{partition}"


@dataclass(kw_only=True, eq=False)
class LogWorkload:
    """Appends, polls and final reads on one topic.

    Attributes:
        replication: The replication factor, capped at the number of nodes. None puts a replica on every node, because
            the final reads query every node.
        threads: Use librdkafka, which runs its own threads. Otherwise aiokafka runs on the event loop.
        read_from: With "followers", each poller uses one node's rack and is served by it (KIP-392), and session clients
            make linearizable reads of the end offset on any node.
        leader_acks: Producers wait only for the leader.
    """

    name: str = "log"
    topic: str = "log"
    partitions: int = 4
    replication: int | None = None
    appenders: int = 8
    pollers: int = 4
    rate: float = 300.0
    threads: bool = True
    read_from: ReadFrom = "leader"
    leader_acks: bool = False
    nodes: Sequence[int] = field(default=(), init=False)  # set during setup

    @property
    def clients(self) -> int:
        return self.appenders + self.pollers + (SESSIONS if self.read_from == "followers" else 0)

    @clients.setter
    def clients(self, clients: int) -> None:
        """Use this many appenders and pollers, in the ratio of two to one."""
        self.appenders, self.pollers = clients - clients // 3, clients // 3

    async def setup(self, endpoints: Sequence[Endpoint], *, timeout: float) -> None:
        self.nodes = [endpoint.node for endpoint in speakers(endpoints, self.name)]
        self.partitions = await set_up_topic(
            endpoints, self.name, self.topic, self.partitions, self.replication, timeout=timeout, any_size=True
        )

    def generator(self, rng: Rng) -> Generator:
        return LogGenerator(rng, self.topic, self.partitions, self.appenders, self.pollers, self.nodes)

    def client(self, endpoints: Sequence[Endpoint], number: int, rng: Rng) -> Client:
        servers, pollers_end = bootstrap(endpoints), self.appenders + self.pollers
        if pollers_end <= number < self.clients:
            places = {endpoint.node: endpoint for endpoint in endpoints if endpoint.kafka is not None}
            return SessionClient(servers, f"session-{number}", places, idempotent=number % 2 == 0)
        if self.threads:
            return self._on_librdkafka(endpoints, number)
        if number < self.appenders:
            return AsyncAppendClient(servers, f"append-{number}", idempotent=number % 2 == 0)
        if number < pollers_end:
            return AsyncPollClient(servers, f"poll-{number}", rack=self._rack_of_poller(endpoints, number))
        return AsyncFinalReadClient(servers, f"final-{number}")

    def _on_librdkafka(self, endpoints: Sequence[Endpoint], number: int) -> Client:
        from seatrial.harness.workloads.kafka.librdkafka_clients import AppendClient, PollClient
        from seatrial.harness.workloads.kafka.librdkafka_final_reads import FinalReadClient

        servers = bootstrap(endpoints)
        if number < self.appenders and self.leader_acks:
            return AppendClient(servers, f"append-{number}", idempotent=False, acks="1")
        if number < self.appenders:
            return AppendClient(servers, f"append-{number}", idempotent=number % 2 == 0)
        if number < self.clients:
            return PollClient(servers, f"poll-{number}", rack=self._rack_of_poller(endpoints, number))
        return FinalReadClient(servers, f"final-{number}", {e.node: e.rack for e in endpoints if e.rack is not None})

    def _rack_of_poller(self, endpoints: Sequence[Endpoint], number: int) -> str | None:
        """Return the rack for the polling client `number`, or None unless reads go to followers.

        Racks are assigned round-robin, so that each partition is read on all nodes.
        """
        racks = [endpoint.rack for endpoint in endpoints if endpoint.rack is not None]
        return racks[number % len(racks)] if self.read_from == "followers" and racks else None

    def final(self, endpoints: Sequence[Endpoint]) -> Sequence[Request]:
        return final_reads("final-read", self.topic, self.partitions, endpoints)

    def checkers(self) -> Sequence[Checker]:
        checkers: list[Checker] = [PartitionLog()]
        if self.read_from == "followers":
            checkers.append(LogSessions())
        return [ScopedChecker(checker, self.name, f"{self.topic}/") for checker in checkers]
