"""The `transactions` workload: consume, transform and produce each input exactly once.

`append` writes to the input. `transform` is one transaction, and some are deliberately aborted. `poll` and `assign`
belong to a `read_committed` consumer of the output. The run ends with `finish`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from seatrial.checkers.base import Checker
from seatrial.checkers.kafka.exactly_once import ExactlyOnce
from seatrial.env import Rng
from seatrial.harness.workloads.base import Client, Completion, Endpoint, Generator, Request
from seatrial.harness.workloads.kafka import aiokafka_final_reads
from seatrial.harness.workloads.kafka.aiokafka_clients import AsyncAppendClient, AsyncPollClient
from seatrial.harness.workloads.kafka.librdkafka_settings import bootstrap, speakers
from seatrial.harness.workloads.kafka.transaction_clients import FinishClient, TransformClient, Transformer
from seatrial.harness.workloads.key_scope import ScopedChecker

PREFIX: Final = "exactly-once-"  # topic name prefix
INPUT: Final = f"{PREFIX}in"
OUTPUT: Final = f"{PREFIX}out"
GROUP: Final = "transactions"
ABORT_ONE_IN: Final = 5


class TransactionsGenerator:
    """Generates the requests of the `transactions` workload.

    The first `transformers` clients run transactions, each on its own input partition. The next `appenders` clients
    append to the input topic. The remaining clients poll the output topic.
    """

    def __init__(self, rng: Rng, *, transformers: int, appenders: int, outputs: int) -> None:
        self._rng = rng
        self._transformers = transformers
        self._appenders = appenders
        self._outputs = outputs
        self._values = 0
        self._names = 0

    def next(self, client: int) -> Request:
        if client < self._transformers:
            self._names += 1
            value = {"name": f"t{self._names}", "commits": self._rng.integer(1, ABORT_ONE_IN) > 1}
            return Request(f="transform", key=f"{INPUT}/{client}", value=value)
        if client < self._transformers + self._appenders:
            self._values += 1
            partition = self._rng.integer(0, self._transformers - 1)
            return Request(f="append", key=f"{INPUT}/{partition}", value=self._values)
        return Request(f="poll", key=f"{OUTPUT}/{self._rng.integer(0, self._outputs - 1)}")

    def completed(self, request: Request, completion: Completion) -> None:
        """Do nothing, because no choice depends on a result."""


class TransactionsWorkload:
    """The `transactions` workload, with one transformer per input partition."""

    name = "transactions"

    def __init__(
        self, *, transformers: int = 3, outputs: int = 3, replication: int = 3, appenders: int = 3, rate: float = 60.0
    ) -> None:
        self.clients = transformers + appenders + 1
        self.rate = rate
        self._transformers = transformers
        self._outputs = outputs
        self._replication = replication
        self._appenders = appenders

    async def setup(self, endpoints: Sequence[Endpoint], *, timeout: float) -> None:
        speaking = speakers(endpoints, self.name)
        replication = min(self._replication, len(speaking))
        for topic, partitions in ((INPUT, self._transformers), (OUTPUT, self._outputs)):
            await aiokafka_final_reads.create_topic(
                speaking, topic, partitions=partitions, replication=replication, timeout=timeout
            )

    def generator(self, rng: Rng) -> Generator:
        return TransactionsGenerator(
            rng, transformers=self._transformers, appenders=self._appenders, outputs=self._outputs
        )

    def client(self, endpoints: Sequence[Endpoint], number: int, rng: Rng) -> Client:
        servers = bootstrap(endpoints)
        if number < self._transformers:
            return TransformClient(self._transformer(servers, f"transform-{number}", number))
        if number < self._transformers + self._appenders:
            return AsyncAppendClient(servers, f"append-{number}", idempotent=True)
        if number < self.clients:
            return AsyncPollClient(servers, f"poll-{number}", read_committed=True)
        name = f"finish-{number}"
        transformers = [self._transformer(servers, name, partition) for partition in range(self._transformers)]
        return FinishClient(servers, name, transformers, sink=OUTPUT, sinks=self._outputs)

    def _transformer(self, servers: str, name: str, partition: int) -> Transformer:
        return Transformer(servers, name, partition, group=GROUP, source=INPUT, sink=OUTPUT, sinks=self._outputs)

    def final(self, endpoints: Sequence[Endpoint]) -> Sequence[Request]:
        """Process the remaining input and read the whole output with one client."""
        return [Request(f="finish", key=f"{INPUT}/0")]

    def checkers(self) -> Sequence[Checker]:
        return (ScopedChecker(ExactlyOnce(), self.name, PREFIX),)
