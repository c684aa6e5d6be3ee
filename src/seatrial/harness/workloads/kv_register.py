"""The `kv` and `set` workloads, for a client class, the built-in HTTP API or etcd.

`kv` runs reads, writes and compare-and-sets on a few registers at a time, and regularly moves on to new ones. `set`
writes each register once, so that no later write hides a lost one. Values are unique integers.

If the system deduplicates writes by session and sequence number, half of the clients retry writes that got no response.
Otherwise no write is sent twice. At the end, every register is read from every node that serves clients.
"""

from __future__ import annotations

import asyncio
import math
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from copy import copy
from dataclasses import dataclass
from functools import partial
from typing import Any

from seatrial.checkers.base import Checker
from seatrial.checkers.problems import Problem
from seatrial.checkers.weak_registers import LINEARIZABLE, register_checkers
from seatrial.env import Rng
from seatrial.harness.workloads.bad_answers import TolerantClient
from seatrial.harness.workloads.base import (
    AGREEMENT_S,
    Client,
    Completion,
    Endpoint,
    Generator,
    Request,
    SchemaFailed,
    SetupFailed,
)
from seatrial.harness.workloads.deletion_probe import deletes_keys
from seatrial.harness.workloads.described_client import DescribedClient
from seatrial.harness.workloads.detect_protocol import Dialect, compares_versions, find_dialect, with_http
from seatrial.harness.workloads.etcd.client import EtcdClient
from seatrial.harness.workloads.first_reads import read_after_a_write
from seatrial.harness.workloads.generators import READ, RegisterGenerator
from seatrial.harness.workloads.http_outcomes import open_client
from seatrial.harness.workloads.key_scope import ScopedChecker
from seatrial.harness.workloads.kv_client import KvClient
from seatrial.harness.workloads.leader_only import LeaderSeekingClient, is_leader_only
from seatrial.harness.workloads.load import PaddingClient
from seatrial.harness.workloads.node_choice import NodeChoice, TouringClient
from seatrial.harness.workloads.payload import Text
from seatrial.harness.workloads.reach_notes import sessions_on_one_node, unread_followers
from seatrial.harness.workloads.reading_back import ReadingBack
from seatrial.harness.workloads.user_client import Client as UserClient
from seatrial.harness.workloads.user_client import Session
from seatrial.harness.workloads.user_workload import everywhere, integer, prepared, require_methods
from seatrial.history import Json, OpType

PREFIX = "kv."
READS_PER_HIDDEN_NODE = 3
SAMPLE_KEYS = 600
LAST_KEYS = 200
FEW_LAST_KEYS = 10
EARLY_WRITE_S = 2.0
SESSION_LEVELS = ("sessions", "sequential")
REFUSED_WRITES_MAX = 5  # Fewer in a row may be conflicts with other clients.
_PLAIN_URL = re.compile(r"http://[\w.-]+:\d+(/|$)")
SET: Mapping[str, Any] = {"name": "set", "prefix": "set.", "active": 1, "per_key": 1, "reads": 0.0, "rate": 100.0}


@dataclass(eq=False, kw_only=True)
class KvWorkload:
    """A workload that reads and writes registers through a client class, the built-in HTTP API or etcd's.

    Attributes:
        kind: A class with the methods `read` and `write`, and optionally `cas` and `delete`. If None, the nodes' HTTP
            API is used.
        threads: Whether the client class may have blocking methods.
        open_http: A function that opens the HTTP client for the built-in API. The client must behave like httpx's, with
            the same responses and exceptions.
        prefix: The prefix of the workload's keys.
        reads: The fraction of operations that are reads, not counting the final reads.
        dialect: The API that the nodes serve. If None, it is detected during setup.
        tours: Whether the last of several clients reads from each node in turn. It then keeps reading from a node
            that is cut off.
        samples: Whether linearizable registers are read back from one node each, and at the end only some of them.
        last_keys: The number of keys that are read from every node at the end, even if only the leader answers.
        single_writes: The most writes that get a key of their own.
        retry_pause_s: The wait before a write is sent again in its session.
        has_spares: Whether further clients send the requests that the others miss while they wait for responses.
        deletes: Whether some keys are deleted. `setup` clears it unless a probe shows that deleting works.
        must_delete: Whether `setup` fails instead.
        writes_early: Whether `setup` sends a write once its reads have failed for a moment. That saves the wait for a
            leader which needs a write, but cannot establish that it does.
    """

    kind: type[UserClient] | None = None
    threads: bool = True
    clients: int = 12
    rate: float = 300.0
    active: int = 5
    per_key: int = 300
    open_http: Callable[[], Any] = open_client
    open_fast_http: Callable[..., Any] | None = None  # preferred for URLs without TLS or credentials
    value_size: int | None = None  # in bytes
    name: str = "kv"
    prefix: str = PREFIX
    reads: float = READ
    dialect: Dialect | None = None
    consistency: str = LINEARIZABLE  # one of REGISTER_LEVELS
    creates_schema: bool = True
    tours: bool = True
    samples: bool = False
    last_keys: int = LAST_KEYS
    single_writes: int = 0
    retry_pause_s: float = 0.0
    has_spares: bool = False
    deletes: bool = False
    must_delete: bool = False
    writes_early: bool = False

    def __post_init__(self) -> None:
        if self.kind is not None:
            require_methods("kv", self.kind, ("read", "write"))
        self.is_leader_only = False
        self.sessions_span_nodes = False
        self.warnings: Sequence[Problem] = ()  # about the first requests, which are not in the history
        self._compares = True
        self._returns_text = False
        self._timeout_s: float | None = None
        self._nodes: Sequence[int] = ()
        self._generator: RegisterGenerator | None = None

    async def setup(self, endpoints: Sequence[Endpoint], *, timeout: float) -> None:
        """Prepare the store, and set `sessions_span_nodes` and `is_leader_only`.

        The first is whether session guarantees still hold when a client changes nodes. The second is whether only the
        leader serves clients.
        """
        usable = self._usable_endpoints(endpoints)
        self._nodes = [endpoint.node for endpoint in usable]
        try:
            await self.connect(usable, timeout=timeout)
        except SchemaFailed:  # A write might create a table with other settings than the client has asked for.
            raise
        except SetupFailed as failure:
            await self._connect_by_writing(usable, failure, timeout)
        client_class = self.kind  # It is None if the nodes' HTTP API is used directly.
        client_chooses_node = client_class is not None and client_class.any_node
        client_keeps_session = client_class is not None and client_class.sessions_span_nodes
        self.sessions_span_nodes = client_chooses_node or client_keeps_session or usable[0].sessions_span_nodes
        if not client_chooses_node:  # Otherwise a read cannot be sent to each node, to see which ones serve it.
            number = 1  # A client with an odd number has no session, and does not retry.
            new_client = partial(self._plain_client, usable, number, Rng(0))
            self.is_leader_only = await is_leader_only(usable, new_client, key=f"{self.prefix}first")
        self.deletes = self.deletes and await self._can_delete(usable)
        if self.must_delete and not self.deletes:
            raise ValueError('the system does not delete a key on request, although the trial has deletions = "always"')

    async def _connect_by_writing(self, endpoints: Sequence[Endpoint], failure: SetupFailed, timeout: float) -> None:
        """Try a write, because all reads have failed. Without a client class, the default HTTP interface is tried."""
        if self.kind is None:
            self.dialect = Dialect.SEATRIAL
        client, nodes = self._plain_client(endpoints, 1, Rng(0)), self.addressed_nodes(endpoints)
        self.warnings = [await read_after_a_write(client, f"{self.prefix}first", nodes, failure, timeout)]
        if self.kind is None:
            self._compares = await compares_versions(endpoints, f"{self.prefix}compares", timeout=timeout)

    def why_no_deletions(self) -> str:
        """Return why this workload cannot test deletions on any system, or "" if it can."""
        if self.kind is not None and not hasattr(self.kind, "delete"):
            return "the client has no method `delete`; see `seatrial docs connect-a-client`"
        return ""

    async def _can_delete(self, endpoints: Sequence[Endpoint]) -> bool:
        if self.why_no_deletions():
            return False
        nodes = [None] * len(endpoints) if self.is_leader_only else self.addressed_nodes(endpoints)
        return await deletes_keys(
            self._plain_client(endpoints, 1, Rng(0)), self.prefix, nodes, may_be_stale=self.needs_quiet
        )

    async def connect(self, endpoints: Sequence[Endpoint], *, timeout: float) -> None:
        """Create the client's schema, or find out which HTTP API the nodes serve. Raises SetupFailed."""
        if self.kind is not None:
            session = self._session(self.kind, endpoints, Rng(0))
            write_at = asyncio.get_running_loop().time() + (EARLY_WRITE_S if self.writes_early else math.inf)
            read = partial(_first_read, session, f"{self.prefix}first", write_at)
            await prepared(session, read, self.name, timeout=timeout, schema=self.creates_schema)
            return
        if self.dialect is None:
            self.dialect = await find_dialect(endpoints, timeout=timeout)
            if self.dialect is Dialect.SEATRIAL:
                key = f"{self.prefix}compares"  # a key that no generator uses
                self._compares = await compares_versions(endpoints, key, timeout=timeout)

    def generator(self, rng: Rng) -> Generator:
        self._generator = RegisterGenerator(
            rng,
            prefix=self.prefix,
            active=self.active,
            per_key=self.per_key,
            reads=self.reads,
            sets_aside=True,
            single_writes=self.single_writes,
            deletes=self.deletes,
            observes_deletions=self.needs_quiet,
        )
        self._generator.has_cas = self.kind is None or hasattr(self.kind, "cas")
        if self.consistency in SESSION_LEVELS and self._nodes:
            others = self._nodes if self.sessions_span_nodes else ()
            return ReadingBack(self._generator, others, rng.child("reading back"))
        return self._generator

    def _session(self, kind: type[UserClient], endpoints: Sequence[Endpoint], rng: Rng) -> Session:
        """Create a session, which performs requests through instances of the client class `kind`.

        A `DescribedClient`, which a system's TOML file defines, gets the fast HTTP client if the endpoints allow it.
        """
        open_http = self.open_http
        if issubclass(kind, DescribedClient) and (open_fast := self._fast_opener(endpoints)):
            open_http = partial(open_fast, answer_s=kind.timeout)
        return (_TextSession if self._returns_text else _RegisterSession)(
            kind,
            endpoints,
            rng,
            open_http=open_http,
            threads=self.threads,
            leaves_on_refusal=self.is_leader_only,
            refused_writes_max=REFUSED_WRITES_MAX,
        )

    def client(self, endpoints: Sequence[Endpoint], number: int, rng: Rng) -> Client:
        """Create the client with this number.

        The last of several clients may be a touring one, which reads from each node in turn to find stale reads.
        """
        usable = self._usable_endpoints(endpoints)
        client = self._plain_client(usable, number, rng)
        if self.is_leader_only:  # A read that a follower refuses is passed on to the other nodes.
            client = LeaderSeekingClient(client, usable, reads=("read",))
        is_last_of_several = self.clients > 1 and number == self.clients - 1
        allows_stale_reads = self.consistency == "eventual"
        may_tour = self.tours and self.may_change_nodes and not allows_stale_reads
        if may_tour and is_last_of_several:
            client = TouringClient(client, usable)
        # The checks between faults write registers too. A compare-and-set must later find the same text there.
        return client if self.value_size is None else PaddingClient(client, self.value_size)

    def with_timeout(self, seconds: float) -> KvWorkload:
        """Return a copy whose clients wait this long for a response, unless their library has a shorter limit."""
        workload = copy(self)
        workload._timeout_s = seconds
        if (client_class := self.kind) is not None:
            # A client class has its timeouts as class attributes, so the copy gets a subclass with the same name.
            overrides = {
                "__module__": client_class.__module__,
                "timeout": seconds,
                "open_timeout": client_class.open_timeout or client_class.timeout,  # This limit stays as it was.
            }
            workload.kind = type(client_class.__name__, (client_class,), overrides)
        if self.open_fast_http is not None:
            workload.open_fast_http = partial(self.open_fast_http, answer_s=seconds)
        return workload

    def returning_text(self) -> KvWorkload:
        """Return a copy whose clients do not convert what they read to numbers, and do not pad their writes."""
        workload = copy(self)
        workload._returns_text, workload.value_size = True, None
        return workload

    @property
    def may_change_nodes(self) -> bool:
        """Whether a client may switch to another node at any time, and not only after an error.

        It may not if session guarantees are checked, and the system gives them only on a single node.
        """
        return self.sessions_span_nodes or self.consistency not in SESSION_LEVELS

    def _plain_client(self, places: Sequence[Endpoint], number: int, rng: Rng) -> Client:
        return self._http_client(places, number, rng) if self.kind is None else self._session(self.kind, places, rng)

    def _usable_endpoints(self, endpoints: Sequence[Endpoint]) -> Sequence[Endpoint]:
        return endpoints if self.kind is not None else with_http(endpoints, self.name)

    def _fast_opener(self, endpoints: Sequence[Endpoint]) -> Callable[..., Any] | None:
        """Return the function that opens the fast HTTP client, or None if an endpoint needs the full one."""
        return self.open_fast_http if are_plain(endpoints) else None

    def _http_client(self, speaking: Sequence[Endpoint], number: int, rng: Rng) -> Client:
        assert self.dialect is not None, "`setup` must detect the protocol first"
        nodes = NodeChoice(speaking, rng.child("nodes"))
        open_http = self._fast_opener(speaking) or self.open_http
        if self.dialect is Dialect.ETCD:
            return TolerantClient(EtcdClient(nodes, open_http=open_http, returns_text=self._returns_text))
        # A retry on another node would continue a session of the history there.
        session = number % 2 == 0 and not self.needs_quiet and all(endpoint.sessions for endpoint in speaking)
        client = KvClient(
            nodes,
            rng,
            session=session,
            compares=self._compares,
            open_http=open_http,
            payload=Text() if self._returns_text else None,
            retry_pause_s=self.retry_pause_s,
            timeout_s=self._timeout_s,
        )
        return TolerantClient(client)

    def retries_across_failovers(self, endpoints: Sequence[Endpoint]) -> bool:
        """Return whether client 0 has a session, whose retries are meant to reach a new leader."""
        is_http = self.kind is None and self.dialect is Dialect.SEATRIAL
        return is_http and self.retry_pause_s > 0 and all(place.sessions for place in self._usable_endpoints(endpoints))

    def final(self, endpoints: Sequence[Endpoint]) -> Sequence[Request]:
        """Return the reads that end a run. By default, they read every key from every node."""
        keys = self._generator.keys if self._generator is not None else ()
        if self._is_sampled:
            # Read at most SAMPLE_KEYS evenly spaced keys, each from one node. Written keys are preferred.
            candidates = [key for key in keys if self.registers.last_written(key) is not None] or keys
            stride = 1 + len(candidates) // SAMPLE_KEYS
            return self.one_read_of_each(candidates[::stride], endpoints)
        is_linearizable = not self.needs_quiet
        if self.is_leader_only and is_linearizable:
            # Every read ends up at the leader, so one for each key is enough. Only the newest keys are still read from
            # every node, in case a follower does answer.
            older, newest = keys[: -self.last_keys], keys[-self.last_keys :]
            return [*self.one_read_of_each(older, endpoints), *self.reads_of(newest, endpoints)]
        return self.reads_of(keys, endpoints)

    @property
    def _is_sampled(self) -> bool:
        return self.samples and not self.needs_quiet

    @property
    def registers(self) -> RegisterGenerator:
        """The keys and values that the clients have used."""
        assert self._generator is not None, "the workload must have started"
        return self._generator

    def retire_written_keys(self) -> None:
        if self._generator is not None:
            self._generator.retire_written_keys()

    def reads_of(self, keys: Iterable[str], endpoints: Sequence[Endpoint]) -> list[Request]:
        """Return the requests that read these keys from every node."""
        places = self._usable_endpoints(endpoints)
        any_node = self.kind is not None and self.kind.any_node
        if any_node and self.needs_quiet:  # Replicas that the client hides can be compared only by reading repeatedly.
            return [Request("read", key) for key in keys for _ in range(READS_PER_HIDDEN_NODE * len(places))]
        return [read for key in keys for read in everywhere(Request("read", key), places, any_node=any_node)]

    def addressed_nodes(self, endpoints: Sequence[Endpoint]) -> list[int | None]:
        """Return the nodes that a request can name, or [None] if the client hides them."""
        return list(dict.fromkeys(read.node for read in self.reads_of([""], endpoints)))

    def reads_back(self, keys: Iterable[str], endpoints: Sequence[Endpoint]) -> list[Request]:
        """Return the reads that would show the loss of these keys: `reads_of`, or with `samples` one for each key."""
        return self.one_read_of_each(keys, endpoints) if self._is_sampled else self.reads_of(keys, endpoints)

    def one_read_of_each(self, keys: Iterable[str], endpoints: Sequence[Endpoint]) -> list[Request]:
        choices = (self.reads_of([key], endpoints) for key in keys)
        return [reads[number % len(reads)] for number, reads in enumerate(choices)]

    def checkers(self) -> Sequence[Checker]:
        *weaker, strongest = register_checkers(self.consistency)
        notes = (unread_followers, sessions_on_one_node) if self.consistency in SESSION_LEVELS else (unread_followers,)
        return [
            *(ScopedChecker(checker, self.name, self.prefix) for checker in weaker),
            ScopedChecker(strongest, self.name, self.prefix, notes=notes),
        ]

    @property
    def needs_quiet(self) -> bool:
        return self.consistency != LINEARIZABLE

    def has_converged(self, key: str | None, values: Sequence[Json], waited_s: float) -> bool:
        written = self._generator.last_written(key) if self._generator is not None else None
        # The replicas may rightly agree on an earlier write, or may all still wait for the last one.
        may_be_final = values[0] is not None or (self.deletes and self.registers.may_take_effect(key, None))
        is_settled = values[0] == written or (may_be_final and waited_s >= AGREEMENT_S)
        return is_settled and all(value == values[0] for value in values)


def are_plain(endpoints: Sequence[Endpoint]) -> bool:
    """Return whether all the nodes' URLs are without TLS and credentials, as the fast HTTP client requires."""
    return all(_PLAIN_URL.match(endpoint.http or "") for endpoint in endpoints)


class _RegisterSession(Session):
    """Performs register operations through a client class.

    The result of a read is converted to an integer. A write that returns False has an unknown outcome, and any other
    return value means success.
    """

    def answered(self, request: Request, answer: Any, *, node: int | None, reads: bool) -> Completion:
        if reads:
            return Completion(type=OpType.OK, value=integer(answer, f"{self.kind.__name__}.read"), node=node)
        if answer is False:
            return Completion(type=OpType.INFO, error=f"{self.kind.__name__}.{request.f} returned False", node=node)
        return Completion(type=OpType.OK, value=request.value, node=node)


class _TextSession(_RegisterSession):
    """Performs register operations through a client class, whose reads may return any value."""

    def answered(self, request: Request, answer: Any, *, node: int | None, reads: bool) -> Completion:
        if not reads:
            return super().answered(request, answer, node=node, reads=reads)
        value = answer.decode("utf-8", "replace") if isinstance(answer, bytes) else answer
        return Completion(type=OpType.OK, value=value, node=node)


async def _first_read(session: Session, key: str, write_at: float) -> None:
    if asyncio.get_running_loop().time() >= write_at:
        await session.perform(Request("write", key, 1))
    await session.prepare("read", key)
