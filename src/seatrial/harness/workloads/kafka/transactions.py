"""The `transactions` workload: consume, transform and produce each input exactly once.

`append` writes to the input. `transform` is one transaction, and some are deliberately aborted. `poll` and `assign`
belong to a `read_committed` consumer of the output. The run ends with `finish`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from seatrial.checkers.base import Checker
from seatrial.checkers.kafka.exactly_once import ExactlyOnce
from seatrial.env import Rng
from seatrial.harness.workloads.base import Client, Endpoint, Generator, Request
from seatrial.harness.workloads.kafka.aiokafka_clients import AsyncAppendClient, AsyncPollClient
from seatrial.harness.workloads.kafka.aiokafka_final_reads import set_up_topic
from seatrial.harness.workloads.kafka.librdkafka_settings import bootstrap
from seatrial.harness.workloads.kafka.transaction_clients import FinishClient, Transformer
from seatrial.harness.workloads.key_scope import ScopedChecker

PREFIX: Final = "exactly-once-"  # topic name prefix
INPUT: Final = f"{PREFIX}in"
OUTPUT: Final = f"{PREFIX}out"
GROUP: Final = "transactions"
ABORT_ONE_IN: Final = 5


@dataclass
class TransactionsGenerator(Generator):
    """Generates the requests of the `transactions` workload.

    The first `transformers` clients run transactions, each on its own input partition. The next `appenders` clients
    append to the input topic. The remaining clients poll the output topic.
    """

    rng: Rng
    transformers: int
    appenders: int
    outputs: int
    _values: int = 0
    _names: int = 0

    def next(self, client: int) -> Request:
        if client < self.transformers:
            self._names += 1
            value = {"name": f"t{self._names}", "commits": self.rng.integer(1, ABORT_ONE_IN) > 1}
            return Request(f="transform", key=f"{INPUT}/{client}", value=value)
        if client < self.transformers + self.appenders:
            self._values += 1
            partition = self.rng.integer(0, self.transformers - 1)
            return Request(f="append", key=f"{INPUT}/{partition}", value=self._values)
        return Request(f="poll", key=f"{OUTPUT}/{self.rng.integer(0, self.outputs - 1)}")


@dataclass(kw_only=True, eq=False)
class TransactionsWorkload:
    """The `transactions` workload, with one transformer per input partition."""

    name = "transactions"
    transformers: int = 3
    outputs: int = 3
    replication: int = 3
    appenders: int = 3
    rate: float = 60.0

    def __post_init__(self) -> None:
        self.clients = self.transformers + self.appenders + 1

    async def setup(self, endpoints: Sequence[Endpoint], *, timeout: float) -> None:
        for topic, partitions in ((INPUT, self.transformers), (OUTPUT, self.outputs)):
            await set_up_topic(endpoints, self.name, topic, partitions, self.replication, timeout=timeout)

    def generator(self, rng: Rng) -> Generator:
        return TransactionsGenerator(rng, self.transformers, self.appenders, self.outputs)

    def client(self, endpoints: Sequence[Endpoint], number: int, rng: Rng) -> Client:
        servers = bootstrap(endpoints)
        if number < self.transformers:
            return self._transformer(servers, f"transform-{number}", number)
        if number < self.transformers + self.appenders:
            return AsyncAppendClient(servers, f"append-{number}", idempotent=True)
        if number < self.clients:
            return AsyncPollClient(servers, f"poll-{number}", read_committed=True)
        name = f"finish-{number}"
        transformers = [self._transformer(servers, name, partition) for partition in range(self.transformers)]
        return FinishClient(servers, name, transformers, sink=OUTPUT, sinks=self.outputs)

    def _transformer(self, servers: str, name: str, partition: int) -> Transformer:
        return Transformer(servers, name, partition, group=GROUP, source=INPUT, sink=OUTPUT, sinks=self.outputs)

    def final(self, endpoints: Sequence[Endpoint]) -> Sequence[Request]:
        """Process the remaining input and read the whole output with one client."""
        return [Request(f="finish", key=f"{INPUT}/0")]

    def checkers(self) -> Sequence[Checker]:
        return (ScopedChecker(ExactlyOnce(), self.name, PREFIX),)
