"""The `log` workload: append unique integers to a topic, poll them, and finally read everything from every node.

Half of the appenders are idempotent, and the others send each record once. No value is sent by two operations, so a
value that appears twice is a duplicate, and an acknowledged value that is missing is lost.

The operations are `append` (ok: [offset, value]), `assign`, `poll` (ok: [[offset, value], …]) and `final-read`. Reading
from followers adds `tail` (ok: the end offset according to the queried node).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal

from seatrial.checkers.base import Checker
from seatrial.checkers.kafka.log_sessions import LogSessions
from seatrial.checkers.kafka.partition_log import PartitionLog
from seatrial.env import Rng
from seatrial.harness.workloads.base import Client, Completion, Endpoint, Generator, Request
from seatrial.harness.workloads.kafka import aiokafka_final_reads
from seatrial.harness.workloads.kafka.aiokafka_clients import AsyncAppendClient, AsyncPollClient
from seatrial.harness.workloads.kafka.librdkafka_settings import bootstrap, speakers
from seatrial.harness.workloads.kafka.sessions import SessionClient
from seatrial.harness.workloads.key_scope import ScopedChecker

POLLS_PER_ASSIGNMENT = 60
SESSIONS = 3  # session clients when reading from followers
APPENDS_OF_A_SESSION = 0.3  # The fraction of a session client's operations that are appends. The others are `tail`.

ReadFrom = Literal["leader", "followers"]


class LogGenerator:
    """Generates the requests of the `log` workload.

    The first `appenders` clients append to random partitions. The next `pollers` clients poll one partition after
    another. Each remaining client appends to one partition, and asks a random node from `nodes` for that partition's
    end offset.
    """

    def __init__(
        self,
        rng: Rng,
        *,
        topic: str,
        partitions: int,
        appenders: int,
        pollers: int | None = None,
        nodes: Sequence[int] = (),
    ) -> None:
        self._rng = rng
        self._topic = topic
        self._partitions = partitions
        self._appenders = appenders
        self._first_session = None if pollers is None else appenders + pollers
        self._nodes = nodes
        self._values = 0
        self._polls: dict[int, tuple[int, int]] = {}  # client: (partition, polls left)

    def next(self, client: int) -> Request:
        if client < self._appenders:
            return self._append(self._rng.integer(0, self._partitions - 1))
        if self._first_session is not None and client >= self._first_session:
            return self._in_session(client % self._partitions)
        partition, left = self._polls.get(client, (client % self._partitions, 0))
        if left == 0:
            partition = (partition + 1) % self._partitions
            self._polls[client] = (partition, POLLS_PER_ASSIGNMENT)
            return Request(f="assign", key=self._key(partition))
        self._polls[client] = (partition, left - 1)
        return Request(f="poll", key=self._key(partition))

    def _append(self, partition: int) -> Request:
        self._values += 1
        return Request(f="append", key=self._key(partition), value=self._values)

    def _in_session(self, partition: int) -> Request:
        if self._rng.random() < APPENDS_OF_A_SESSION:
            return self._append(partition)
        return Request(f="tail", key=self._key(partition), node=self._rng.choice(self._nodes))

    def completed(self, request: Request, completion: Completion) -> None:
        """Do nothing, because no choice depends on a result."""

    def _key(self, partition: int) -> str:
        return f"{self._topic}/{partition}"


class LogWorkload:
    """Appends, polls and final reads on one topic.

    Args:
        replication: The replication factor, capped at the number of nodes. None puts a replica on every node, because
            the final reads query every node.
        threads: Use librdkafka, which runs its own threads. Otherwise aiokafka runs on the event loop.
        read_from: With "followers", each poller uses one node's rack and is served by it (KIP-392), and session clients
            make linearizable reads of the end offset on any node.
        leader_acks: Producers wait only for the leader.
    """

    def __init__(
        self,
        *,
        topic: str = "log",
        partitions: int = 4,
        replication: int | None = None,
        appenders: int = 8,
        pollers: int = 4,
        rate: float = 300.0,
        threads: bool = True,
        read_from: ReadFrom = "leader",
        name: str = "log",
        leader_acks: bool = False,
    ) -> None:
        self.name = name
        self._leader_acks = leader_acks
        self.rate = rate
        self._topic = topic
        self._partitions = partitions
        self._replication = replication
        self._appenders = appenders
        self._pollers = pollers
        self._threads = threads
        self._read_from = read_from
        self._nodes: list[int] = []  # set during setup

    @property
    def clients(self) -> int:
        return self._appenders + self._pollers + (SESSIONS if self._read_from == "followers" else 0)

    @clients.setter
    def clients(self, clients: int) -> None:
        """Use this many appenders and pollers, in the ratio of two to one."""
        self._appenders, self._pollers = clients - clients // 3, clients // 3

    async def setup(self, endpoints: Sequence[Endpoint], *, timeout: float) -> None:
        speaking = speakers(endpoints, self.name)
        self._nodes = [endpoint.node for endpoint in speaking]
        self._partitions = await aiokafka_final_reads.create_topic(
            speaking,
            self._topic,
            partitions=self._partitions,
            replication=min(self._replication or len(speaking), len(speaking)),
            timeout=timeout,
            any_size=True,
        )

    def generator(self, rng: Rng) -> Generator:
        return LogGenerator(
            rng,
            topic=self._topic,
            partitions=self._partitions,
            appenders=self._appenders,
            pollers=self._pollers,
            nodes=self._nodes,
        )

    def client(self, endpoints: Sequence[Endpoint], number: int, rng: Rng) -> Client:
        servers, pollers_end = bootstrap(endpoints), self._appenders + self._pollers
        if pollers_end <= number < self.clients:
            places = {endpoint.node: endpoint for endpoint in endpoints if endpoint.kafka is not None}
            return SessionClient(servers, f"session-{number}", places, idempotent=number % 2 == 0)
        if self._threads:
            return self._on_librdkafka(endpoints, number)
        if number < self._appenders:
            return AsyncAppendClient(servers, f"append-{number}", idempotent=number % 2 == 0)
        if number < pollers_end:
            return AsyncPollClient(servers, f"poll-{number}", rack=self._rack_of_poller(endpoints, number))
        return aiokafka_final_reads.AsyncFinalReadClient(servers, f"final-{number}")

    def _on_librdkafka(self, endpoints: Sequence[Endpoint], number: int) -> Client:
        from seatrial.harness.workloads.kafka.librdkafka_clients import AppendClient, PollClient
        from seatrial.harness.workloads.kafka.librdkafka_final_reads import FinalReadClient

        servers = bootstrap(endpoints)
        if number < self._appenders and self._leader_acks:
            return AppendClient(servers, f"append-{number}", idempotent=False, acks="1")
        if number < self._appenders:
            return AppendClient(servers, f"append-{number}", idempotent=number % 2 == 0)
        if number < self.clients:
            return PollClient(servers, f"poll-{number}", rack=self._rack_of_poller(endpoints, number))
        return FinalReadClient(servers, f"final-{number}", {e.node: e.rack for e in endpoints if e.rack is not None})

    def _rack_of_poller(self, endpoints: Sequence[Endpoint], number: int) -> str | None:
        """Return the rack for the polling client `number`, or None unless reads go to followers.

        Racks are assigned round-robin, so that each partition is read on all nodes.
        """
        racks = [endpoint.rack for endpoint in endpoints if endpoint.rack is not None]
        return racks[number % len(racks)] if self._read_from == "followers" and racks else None

    def final(self, endpoints: Sequence[Endpoint]) -> Sequence[Request]:
        """Return requests that read every partition from every node.

        A client selects a node by its rack, so nodes without a rack are skipped. If no node has one, the leaders are
        read.
        """
        nodes: list[int | None] = [e.node for e in endpoints if e.kafka is not None and e.rack is not None]
        return [
            Request(f="final-read", key=f"{self._topic}/{partition}", node=node)
            for partition in range(self._partitions)
            for node in nodes or [None]
        ]

    def checkers(self) -> Sequence[Checker]:
        checkers: list[Checker] = [PartitionLog()]
        if self._read_from == "followers":
            checkers.append(LogSessions())
        return [ScopedChecker(checker, self.name, f"{self._topic}/") for checker in checkers]
