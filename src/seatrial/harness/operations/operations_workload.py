"""The workload `operations`, which sends the operations that a system declares."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

import httpx

from seatrial.checkers.answers.log import PREFIX
from seatrial.checkers.answers.sequences import ChangeSequence, only_one_of
from seatrial.checkers.base import Checker
from seatrial.checkers.operations import AcceptedChanges
from seatrial.env import Rng
from seatrial.harness.operations.answer_watch import AnswerWatch
from seatrial.harness.operations.argument_resolver import Resolver
from seatrial.harness.operations.cohort import check_sequences
from seatrial.harness.operations.declaration import operations_of
from seatrial.harness.operations.etcd.operations import EtcdOperations
from seatrial.harness.operations.operation_log import OperationLog
from seatrial.harness.operations.operation_requests import OperationRequests
from seatrial.harness.operations.sources import Sourced
from seatrial.harness.workloads.base import Completion, Endpoint, Request, Unsupported
from seatrial.harness.workloads.described_client import DescribedClient
from seatrial.harness.workloads.http_outcomes import CONNECT_S, open_client
from seatrial.harness.workloads.key_scope import ScopedChecker
from seatrial.harness.workloads.kv_register import are_plain
from seatrial.harness.workloads.user_client import Client, Session
from seatrial.harness.workloads.user_workload import prepared
from seatrial.history import OpType

NAME: Final = "operations"


@dataclass(eq=False, kw_only=True)
class OperationsWorkload:
    """The workload of the client class `kind`. After `setup`, `watch` adds the answers of the nodes to `log`."""

    kind: type[Client] | None = None
    threads: bool = True
    open_http: Callable[[], Any] = open_client
    open_fast_http: Callable[..., Any] | None = None
    clients: int = 4
    rate: float = 40.0
    creates_schema: bool = True
    name: str = NAME

    def __post_init__(self) -> None:
        source = None
        if self.kind and issubclass(self.kind, Sourced):
            source = self.kind.new_source()
            self.kind = type(self.kind.__name__, (self.kind,), {"__module__": self.kind.__module__, "source": source})
        self.requests = OperationRequests(operations_of(self.kind), source)
        self.log = OperationLog(self.requests.operations.values())
        self.resolver = Resolver(self.requests.operations.values())
        self.watch: AnswerWatch | None = None
        self.objects: int | None = None
        self.sequences: Sequence[ChangeSequence] = ()

    def use_cohort(
        self, objects: int | None, sequences: Sequence[ChangeSequence], *, skips_waits: bool = False
    ) -> None:
        """Send only the changes of a trial's `objects` and `sequences`. Raises ValueError."""
        self.objects, self.sequences, self.clients = objects, sequences, 1
        self._declare_sourced_changes()
        check_sequences(sequences, self.requests)
        self.requests.skips_waits = skips_waits
        self.requests.is_silent = self.log.settings.has_cohort = self.log.settings.is_alone = True

    def load_source(self) -> None:
        """Read the recording, unless the trial sends only its sequences. Raises ValueError."""
        if self.requests.source and (self.objects or not self.sequences):
            self.requests.source.load()

    def _declare_sourced_changes(self) -> None:
        if (source := self.requests.source) is None:
            return
        scripted = (step.operation for sequence in self.sequences for step in sequence.changes)
        for change in map(source.change, dict.fromkeys([*source.changes(), *filter(source.is_change, scripted)])):
            self.requests.operations[change.f] = change
            self.log.declare(change)
            self.resolver.declare(change)

    @property
    def script(self) -> str:
        """The name of its sequence, if it sends nothing else."""
        sequence = None if self.objects else only_one_of(self.sequences)
        return sequence.name if sequence else ""

    async def setup(self, endpoints: Sequence[Endpoint], *, timeout: float) -> None:
        if self.kind is None or not self.requests.operations:
            raise Unsupported(
                "the system declares no operations; list them under [operations] in its file, or mark methods of its "
                "client with @operation()"
            )
        if not self.kind.any_node:
            self.requests.nodes = [endpoint.node for endpoint in endpoints]
        session = self.client(endpoints, 0, Rng(0))
        source = self.requests.source
        self.load_source()
        connect = partial(session.prepare, source.connect if source else _do_nothing)
        await prepared(session, connect, self.name, timeout=timeout, schema=self.creates_schema)
        self._declare_sourced_changes()
        self.watch = AnswerWatch(self.requests, self.log, partial(self.client, endpoints, 0, Rng(0)), self.kind.timeout)
        if source:
            source.is_queued = self.watch.planner.is_awaiting_queue
        await self.watch.calibrate(self.sequences)

    def generator(self, rng: Rng) -> OperationRequests:
        self.requests.begin(rng)
        return self.requests

    def client(self, endpoints: Sequence[Endpoint], number: int, rng: Rng, timeout: float | None = None) -> Session:
        """Return a client. It waits for `timeout` seconds, if that is given and its library allows it."""
        kind = self.kind
        assert kind is not None
        timeout = timeout or kind.timeout
        attributes = {
            "__module__": kind.__module__,
            "reads": {f for f, one in self.requests.operations.items() if one.reads or one.adds_read},
            "timeout": timeout,
            "open_timeout": kind.open_timeout or kind.timeout,
            **{f.replace("-", "_"): one.send for f, one in self.requests.operations.items()},
        }
        is_built_in = issubclass(kind, DescribedClient | EtcdOperations)  # A user's class may need all of httpx.
        open_fast = self.open_fast_http if is_built_in and are_plain(endpoints) else None
        open_http = partial(open_fast, answer_s=timeout) if open_fast else partial(self._open_http, timeout)
        sender = type(kind.__name__, (kind,), attributes)
        return _Session(
            sender, endpoints, rng, open_http=open_http, threads=self.threads, log=self.log, resolver=self.resolver
        )

    def _open_http(self, timeout: float) -> Any:
        http = self.open_http()
        http.timeout = httpx.Timeout(timeout, connect=CONNECT_S)
        return http

    def final(self, endpoints: Sequence[Endpoint]) -> Sequence[Request]:
        return ()

    def checkers(self) -> Sequence[Checker]:
        return [ScopedChecker(AcceptedChanges(), NAME, PREFIX, has_final_reads=False)]


async def _do_nothing(client: Client) -> None:
    """Stand for a first request, so that only the connection is tested."""


@dataclass(eq=False, kw_only=True)
class _Session(Session):
    """Logs every outcome. It passes keys without their prefix, because many systems allow no dot in a name."""

    log: OperationLog
    resolver: Resolver

    async def perform(self, request: Request) -> Completion:
        completion = Completion(type=OpType.INFO, error="cancelled")  # Such a change may still take effect.
        perform, sent, began_ns = super().perform, {}, self.log.now_ns()

        async def send(resolved: Request) -> Completion:
            sent[resolved.f] = resolved.value
            return await perform(resolved)

        try:
            bare = replace(request, key=(request.key or "").removeprefix(PREFIX))
            completion = await self.resolver.perform(bare, send)
        finally:
            self.log.completed(request, completion, sent.get(request.f), self.log.now_ns() - began_ns)
        return completion
