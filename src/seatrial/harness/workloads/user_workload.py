"""Runs user-defined workloads, and the built-in ones that are written against the same public class.

The history stores each key of a user-defined workload as `WORKLOAD.KEY`, so that the workload's checkers see only its
own operations. The workload itself uses its keys without this prefix.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Generator, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, ClassVar, Final

from seatrial.checkers.base import Checker
from seatrial.checkers.custom import as_checker
from seatrial.checkers.registry import by_model
from seatrial.checkers.txn.checker import Transactional
from seatrial.checkers.txn.levels import canonical
from seatrial.env import Rng
from seatrial.harness.workloads import base
from seatrial.harness.workloads.base import Completion, Endpoint, Request, SchemaFailed, SetupFailed, Unsupported
from seatrial.harness.workloads.http_outcomes import open_client
from seatrial.harness.workloads.key_scope import ScopedChecker
from seatrial.harness.workloads.leader_only import LeaderSeekingClient
from seatrial.harness.workloads.program import ProgramFailed
from seatrial.harness.workloads.touring_reads import TouringReads
from seatrial.harness.workloads.user_client import Client, Session, arguments_of, method_of
from seatrial.history import Json, OpType
from seatrial.inputs import plugins

SETUP_PAUSE_S = 0.2


class Workload:
    """The base class for workloads. A subclass defines what clients do and how the results are checked.

    `requests` is a generator, run once per client. `ended = yield Request("add", "s", 5)` performs a request and
    returns its outcome (`ended.type`, `ended.value`). All its random choices must come from `rng`. `final` returns the
    requests that are sent to every node after all faults are healed. `checkers` lists functions, or the names of
    built-in checkers such as "kv".
    """

    client: ClassVar[type[Client]] = Client
    methods: ClassVar[Sequence[str]] = ()  # methods that a client must have
    first: ClassVar[Request | None] = None  # retried until it succeeds, before recording starts
    checkers: ClassVar[Sequence[Any]] = ()
    clients: ClassVar[int] = 6  # concurrent clients
    rate: ClassVar[float] = 100.0  # operations per second over all clients; 0 means no limit

    async def setup(self, client: Any) -> None:
        """Create topics, tables or users. This is retried for up to 30 s until it raises no exception.

        Args:
            client: A connected instance of the workload's client class.
        """

    def requests(self, rng: Rng) -> Generator[Request | None, Completion, None]:
        """Generate one client's requests. A subclass must implement this as a generator.

        Args:
            rng: The source of all random choices.

        Yields:
            The next request. The `yield` expression returns its `Completion`.
        """
        raise TypeError(f"{type(self).__name__} has no method requests")

    def final(self) -> Sequence[Request]:
        """Return the requests that are sent to every node after all faults are healed."""
        return ()

    def answer(self, request: Request, answer: Any) -> Any:
        """Convert the return value of a client's method to the value that is recorded.

        Args:
            request: The request that was performed.
            answer: The return value of the client's method.
        """
        return answer


class EveryNodeWorkload(Workload):
    """A built-in workload that has a client on every node, and whose final reads may wait for a quiet period."""

    name: ClassVar[str]
    needs_quiet: ClassVar[bool] = False
    rate = 50.0

    def has_converged(self, key: str, values: Sequence[Json], waited_s: float) -> bool:
        """See `base.Converging`. The key has no prefix."""
        return True


def _name_of(script: Workload) -> str:
    return script.name if isinstance(script, EveryNodeWorkload) else plugins.kebab(type(script).__name__)


class UserWorkload:
    """The adapter that runs a user's workload in the harness."""

    def __init__(
        self,
        script: Workload,
        *,
        client: type[Client] | None = None,
        open_http: Callable[[], Any] = open_client,
        threads: bool = True,
        rate: float | None = None,
    ) -> None:
        self._script = script
        self.kind = client or script.client
        self.creates_schema = True
        self.tours = False  # whether the last client sends read-only transactions to each node in turn
        self._nodes: Sequence[int] = ()
        self._session = partial(Session, self.kind, open_http=open_http, threads=threads, understood=script.answer)
        self.name = _name_of(script)
        self._prefix = f"{self.name}."
        self._every_node = script if isinstance(script, EveryNodeWorkload) else None
        self.needs_quiet = self._every_node is not None and self._every_node.needs_quiet
        require_methods(self.name, self.kind, script.methods)
        self.is_transactional = is_transactional(script)
        self.consistency = self.kind.consistency
        self.clients = script.clients
        self.rate = script.rate if rate is None else rate

    async def setup(self, endpoints: Sequence[Endpoint], *, timeout: float) -> None:
        if self._every_node is not None and self.clients == self._script.clients:
            self.clients = max(self.clients, len(endpoints))
        self._nodes = [endpoint.node for endpoint in endpoints]
        session = self._session(endpoints, Rng(0))
        first = self._script.first

        async def prepare() -> None:
            await session.prepare(self._script.setup)
            if first is not None:
                asked = scoped(first, self._prefix)
                await session.prepare(method_of(asked), *arguments_of(asked))

        await prepared(session, prepare, self.name, timeout=timeout, schema=self.creates_schema)

    def generator(self, rng: Rng) -> base.Generator:
        scripts = _Scripts(self._script, self._prefix, rng)
        has_choice = len(self._nodes) > 1 and not self.kind.any_node
        if self.tours and has_choice and self.clients > 1:
            return TouringReads(scripts, self.clients - 1, self._nodes)
        return scripts

    def client(self, endpoints: Sequence[Endpoint], number: int, rng: Rng) -> base.Client:
        """Create the client with this number. If only the leader serves clients, it passes refused reads on."""
        is_leader_only = endpoints[0].serves == "leader"
        client_chooses_node = self.kind.any_node
        if is_leader_only and not client_chooses_node:
            final_operations = (request.f for request in self._script.final())  # These are assumed to be reads.
            read_operations = {*self.kind.reads, *final_operations}
            session = self._session(endpoints, rng, leaves_on_refusal=True)
            return LeaderSeekingClient(session, endpoints, read_operations)
        # If the workload needs a client on every node, the client's number selects its node. Otherwise that is random.
        needs_client_on_every_node = self._every_node is not None
        return self._session(endpoints, rng, start=number if needs_client_on_every_node else None)

    def final(self, endpoints: Sequence[Endpoint]) -> Sequence[Request]:
        wanted = [scoped(request, self._prefix) for request in self._script.final()]
        return [request for each in wanted for request in everywhere(each, endpoints, any_node=self.kind.any_node)]

    def has_converged(self, key: str | None, values: Sequence[Json], waited_s: float) -> bool:
        own = (key or "").removeprefix(self._prefix)
        return self._every_node is None or self._every_node.has_converged(own, values, waited_s)

    def checkers(self) -> Sequence[Checker]:
        return scoped_checkers(self._script, self.consistency)

    def own_checkers(self) -> list[str]:
        """Return the names of the checkers that the user wrote.

        A built-in checker does not count, even if the user wrote its model, as for `linearizable(step, initial)`.
        """
        # An entry is a checker, a reference such as "FILE.py:NAME", or the name of a built-in checker.
        entries = [plugins.find(entry) if _is_reference(entry) else entry for entry in self._script.checkers]
        users_checkers = [entry for entry in entries if not isinstance(entry, str) and not _is_built_in(entry)]
        return [as_checker(checker).name for checker in users_checkers]


def is_transactional(script: Workload) -> bool:
    return any(isinstance(_checker_of(checker), Transactional) for checker in script.checkers)


def scoped_checkers(script: Workload, level: str | None) -> Sequence[Checker]:
    """Return a workload's checkers. Those of transactions check the isolation level `level`. Raises ValueError."""
    name, has_final = _name_of(script), type(script).final is not Workload.final
    checkers = [
        replace(checker, consistency=canonical(level)) if level and isinstance(checker, Transactional) else checker
        for checker in map(_checker_of, script.checkers)
    ]
    return [ScopedChecker(checker, name, f"{name}.", has_final) for checker in checkers]


def _is_reference(entry: Any) -> bool:
    return isinstance(entry, str) and plugins.is_reference(entry)


def _is_built_in(checker: object) -> bool:
    return getattr(checker, "__module__", "").startswith("seatrial.")


def _checker_of(entry: Any) -> Checker:
    """Return the checker for an entry of `Workload.checkers`. Raises UnknownModel for an unknown name."""
    return by_model(entry) if isinstance(entry, str) else as_checker(entry)


class _Scripts:
    """Supplies each client's requests from its own instance of the user's `Workload.requests` generator."""

    def __init__(self, script: Workload, prefix: str, rng: Rng) -> None:
        self._script = script
        self._name = type(script).__name__
        self._prefix = prefix
        self._rng = rng
        self._generators: dict[int, Generator[Request | None, Completion, None]] = {}
        self._asked: dict[int, int] = {}  # id of a request in flight -> client
        self._ended: dict[int, Completion] = {}  # client -> its last completion, until that is sent to its generator

    def next(self, client: int) -> Request | None:
        try:
            if client not in self._generators:
                self._generators[client] = self._script.requests(self._rng.child(f"client {client}"))
            generator, ended = self._generators[client], self._ended.pop(client, None)
            request = next(generator) if ended is None else generator.send(ended)
        except StopIteration:
            return None
        except Exception as error:
            raise plugins.BadExtension(f"{self._name}.requests failed: {plugins.where(error)}") from error
        if request is None:  # nothing to do now
            self._ended[client] = Completion(type=OpType.OK)
            return None
        if not isinstance(request, Request):
            raise plugins.BadExtension(f"{self._name}.requests must yield a Request, not {request!r}")
        made = scoped(request, self._prefix)
        self._asked[id(made)] = client
        return made

    def completed(self, request: Request, completion: Completion) -> None:
        self._ended[self._asked.pop(id(request))] = completion


def integer(answer: Any, method: str) -> int | None:
    """Convert a value that a client read to an integer. Raises BadExtension if it is not one."""
    try:
        if isinstance(answer, float) and not answer.is_integer():
            raise ValueError(answer)
        return None if answer is None else int(answer)
    except (TypeError, ValueError):
        raise plugins.BadExtension(
            f"{method} returned {answer!r:.80}; this workload writes integers, so return an integer, or None "
            "for a missing value"
        ) from None


# The methods by which a client shows that it is meant for another of Seatrial's workloads.
_METHODS: Final = {
    "queue": ("enqueue", "dequeue"),
    "stream": ("append", "final_read"),
    "txn": ("txn",),
    "bank": ("transfer",),
}


def require_methods(workload: str, kind: type[Client], names: Sequence[str]) -> None:
    """Raise BadExtension if the client class lacks one of these methods."""
    missing = [name for name in names if not callable(getattr(kind, name, getattr(kind, "__getattr__", None)))]
    if missing and kind is Client:
        needed = f"a client for your system that implements {', '.join(missing)}"
        raise plugins.BadExtension(
            f"the workload {workload} needs {needed}; pass --client FILE.py:NAME or exec:COMMAND"
        )
    if missing:
        text = f"the workload {workload} needs {kind.__name__} to implement {' and '.join(missing)}"
        if (fitting := next((name for name, methods in _METHODS.items() if _has_all(kind, methods)), None)) not in (
            None,
            workload,
        ):
            text += (
                f"; it has the methods of the workload {fitting}, so pass --workload {fitting}, or set "
                f'default_workloads = ["{fitting}"] in the system\'s file or driver'
            )
        raise plugins.BadExtension(text)


def _has_all(kind: type[Client], methods: Sequence[str]) -> bool:
    return all(callable(getattr(kind, name, None)) for name in methods)


async def prepared(
    session: Session, first: Callable[[], Awaitable[None]], workload: str, *, timeout: float, schema: bool
) -> None:
    """Create the client's schema if `schema` is true, run the setup step `first`, and close `session`.

    Each step is retried until it succeeds, and the session reconnects between attempts. After `timeout` seconds, raises
    SetupFailed with the last error and the name `workload`. Unsupported and ProgramFailed are raised at once.
    """
    last = "no answer"
    loop = asyncio.get_running_loop()
    deadline = loop.time() + timeout
    try:
        while True:
            try:
                async with asyncio.timeout_at(deadline):
                    if schema:
                        await session.prepare("create_schema")
                        schema = False
                    return await first()
            except (Unsupported, ProgramFailed):
                raise
            except Exception as error:
                last = plugins.where(error) if str(error) or not isinstance(error, TimeoutError) else last
            if loop.time() + SETUP_PAUSE_S >= deadline:
                failed = SchemaFailed if schema else SetupFailed
                raise failed(f"workload {workload} could not be prepared within {timeout:g} s; last error: {last}")
            await session.reconnect()
            await asyncio.sleep(SETUP_PAUSE_S)
    finally:
        await session.close()


def scoped(request: Request, prefix: str) -> Request:
    return replace(request, key=f"{prefix}{request.key or ''}")


def everywhere(request: Request, endpoints: Sequence[Endpoint], *, any_node: bool) -> list[Request]:
    """Return one copy of the request for each node, addressed to that node.

    Return only the original if it already names a node, or if the client chooses nodes itself (`any_node`).
    """
    if any_node or request.node is not None:
        return [request]
    return [replace(request, node=endpoint.node) for endpoint in endpoints]
