"""Adapts a user's client class, which has one method per operation, to the harness.

    class Registers(Client):
        async def open(self): self.db = await connect(self.node.address("client"))
        async def read(self, key): return await self.db.get(key)
        async def write(self, key, value): await self.db.put(key, value)

Invariant: an operation is `fail` only if it definitely had no effect: the connection could not be opened, the method
raised `Failed`, or it only reads. Any other exception or timeout is `info`.
"""

from __future__ import annotations

import asyncio
import inspect
import json
import math
import queue
import threading
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from contextvars import copy_context
from dataclasses import KW_ONLY, dataclass
from typing import Any, ClassVar, Self

import httpx

from seatrial.checkers.txn.levels import STRONGEST
from seatrial.checkers.txn.ops import TRANSACTION
from seatrial.env import Rng
from seatrial.harness.cluster.node import Node
from seatrial.harness.workloads.base import Completion, Endpoint, Request
from seatrial.harness.workloads.http_outcomes import open_client
from seatrial.harness.workloads.node_choice import NodeChoice
from seatrial.harness.workloads.program import ErrorReply, ProgramFailed
from seatrial.harness.workloads.redirects import Exchanges
from seatrial.harness.workloads.refusals import is_declined
from seatrial.harness.workloads.unreadable import UNPARSABLE, Parsing, parsing_of
from seatrial.history import Json, OpType
from seatrial.inputs import plugins
from seatrial.lifetimes import cancellation

CLOSE_S = 1.0
MISMATCH = "mismatch"
UNANSWERED = (TimeoutError, ConnectionError, httpx.TransportError)


class Failed(Exception):
    """Raised by a client's method when the operation definitely did not happen, and never will.

    Args:
        reconnect: If True, the harness closes the client object and creates a new one, as it does after any other
            exception. By default, the same object is used for the next operation. A client of `kv` or `set` changes
            nodes after five refused writes in a row.
    """

    reconnect = False

    def __init__(self, *args: object, reconnect: bool = False) -> None:
        super().__init__(*args)
        self.reconnect = reconnect


class Client:
    """One connection to the system. Subclass it with a method for each operation, either `async def` or `def`.

    A method receives the key and, if there is one, the value. It returns what it read. For an operation that reads
    nothing, returning None or True means success, and the request's value is recorded as the result.
    `cas(key, old, new)` returns whether the old value matched, and `txn(operations)` returns the operations with
    their results.

    The harness creates the object, sets the attributes below and calls `open`. After an error or a timeout, it calls
    `close` and creates a new object.

    Attributes:
        node: The node to connect to.
        nodes: All nodes, for bootstrap lists.
        http: An httpx client. It follows redirects between the nodes.
        session_state: A dict that the connections of one logical client share, for example for a session token.
        served_by: A method can set this to the id of the node that gets its request, which the history records.
    """

    reads: ClassVar[Collection[str]] = frozenset({"read"})  # read-only operations, whose errors are `fail`
    timeout: ClassVar[float] = 2.0  # seconds for one operation
    open_timeout: ClassVar[float | None] = None  # seconds for `open`; None means the same as `timeout`
    # True if the client routes requests itself, so that results are not attributed to a node.
    any_node: ClassVar[bool] = False
    consistency: ClassVar[str] = STRONGEST  # the isolation level that the system guarantees
    # True if the session guarantees hold when a logical client changes nodes, for example through `session_state`.
    sessions_span_nodes: ClassVar[bool] = False

    node: Node
    nodes: Sequence[Node]
    http: Any
    session_state: dict[str, Any]
    served_by: int | None = None

    @classmethod
    def configured(cls, **attributes: Any) -> type[Self]:
        """Return a subclass with these class attributes replaced. A driver passes its options to a client this way.

        Raises:
            TypeError: The class has no attribute with one of these names.
        """
        for name in attributes:
            if not hasattr(cls, name):
                raise TypeError(f"{cls.__name__} has no attribute {name!r} to configure")
        return type(cls.__name__, (cls,), attributes)

    async def open(self) -> None:
        """Connect to the node."""

    async def create_schema(self) -> None:
        """Create tables or buckets. One client does this before the workloads start, and retries until it succeeds."""

    async def close(self) -> None:
        """Disconnect. This must finish within one second."""


@dataclass(eq=False)
class Session:
    """Performs operations, one at a time, by calling the methods of a user-defined client class.

    It keeps one instance of that class, and so one connection, for each node that it uses.
    """

    kind: type[Client]
    endpoints: Sequence[Endpoint]
    rng: Rng
    _: KW_ONLY
    open_http: Callable[[], Any] = open_client
    threads: bool = True
    start: int | None = None  # See `NodeChoice`.
    leaves_on_refusal: bool = False  # True if only the leader serves clients.
    refused_writes_max: float = math.inf  # After this many in a row, the client changes nodes.
    understood: Callable[[Request, Any], Any] = lambda _, answer: answer  # See `Workload.answer`.

    def __post_init__(self) -> None:
        self._choice = NodeChoice(self.endpoints, self.rng, self.start)
        self._open: dict[int, _Connection] = {}
        self._state: dict[str, Any] = {}
        self._refused_writes = 0  # since the current node last accepted one

    async def perform(self, request: Request) -> Completion:
        at = self._choice.pick(request.node)
        node = None if self.kind.any_node else at.node
        reads = request.f in self.kind.reads
        begun = False
        try:
            connection = await self._connected(at)
            begun = True
            async with asyncio.timeout(self.kind.timeout):
                answer = await connection.call(method_of(request), arguments_of(request))
        except ProgramFailed:
            raise
        except Failed as error:
            node = self._served_by(connection, node) if begun else node
            is_refusal = begun and not isinstance(error.__cause__, UNANSWERED)
            declined = is_refusal and is_declined(error, connection.exchanges.last, is_definite=True)
            if error.reconnect or not begun:
                await self.reconnect()
            elif str(error) != MISMATCH:
                self._note_refusal(request)
            text = str(error) or "refused"
            return Completion(type=OpType.FAIL, error=text, node=node, is_refusal=is_refusal, is_declined=declined)
        except Exception as error:
            node = self._served_by(connection, node) if begun else node
            text = self._describe(error)
            is_refusal = begun and not isinstance(error, UNANSWERED)
            if reads and begun and await self._was_unparsable(error, connection, request):
                text, is_refusal = UNPARSABLE + text, False
            declined = is_refusal and is_declined(error, connection.exchanges.last, is_definite=False)
            kind = OpType.FAIL if reads or not begun else OpType.INFO
            await self.reconnect()
            text = text if begun else f"not connected: {text}"
            timed_out = begun and isinstance(error, TimeoutError | httpx.ReadTimeout)
            return Completion(
                type=kind, error=text, node=node, is_refusal=is_refusal, is_declined=declined, timed_out=timed_out
            )
        node = self._served_by(connection, connection.exchanges.redirected_to or node)
        if request.f == "cas" and answer is False:
            return Completion(type=OpType.FAIL, error=MISMATCH, node=node)
        if self._is_write_at_current_node(request):
            self._refused_writes = 0
        return self.answered(request, answer, node=node, reads=reads)

    def _served_by(self, connection: _Connection, default: int | None) -> int | None:
        """Return the node that the client names for its last request, even if that got no response."""
        served_by = connection.client.served_by
        if served_by not in (None, *(endpoint.node for endpoint in self.endpoints)):
            raise plugins.BadExtension(f"{self.kind.__name__}.served_by must be a node's id, not {served_by!r}")
        return default if served_by is None else served_by

    def _note_refusal(self, request: Request) -> None:
        """Leave a node that keeps refusing writes. Otherwise all clients could stay at followers that serve reads."""
        if self._is_write_at_current_node(request):
            self._refused_writes += 1
        if self.leaves_on_refusal or self._refused_writes >= self.refused_writes_max:
            self._move_on()

    def _is_write_at_current_node(self, request: Request) -> bool:
        return request.node is None and request.f not in self.kind.reads

    def _move_on(self) -> None:
        self._refused_writes = 0
        self._choice.move_on()

    def _describe(self, error: Exception) -> str:
        if isinstance(error, TimeoutError):
            return f"no answer within {self.kind.timeout:g} s"
        return str(error) if isinstance(error, ErrorReply) else plugins.where(error)

    async def _was_unparsable(self, error: Exception, connection: _Connection, read: Request) -> bool:
        """Return whether a read raised `error` because the client could not parse a whole response.

        In doubt, the read is repeated. If it then succeeds, the client was not parsing the end of its connection.
        """
        parsing = parsing_of(error, self.kind, connection.exchanges.last)
        if parsing is not Parsing.SUSPECT:
            return parsing is Parsing.FAILED
        try:
            async with asyncio.timeout(self.kind.timeout):
                await connection.call(method_of(read), arguments_of(read))
        except Exception:
            return False
        return True

    def answered(self, request: Request, answer: Any, *, node: int | None, reads: bool) -> Completion:
        """Convert `answer`, the return value of the user's client method, to an `ok` completion.

        `reads` is true if the operation only reads. For other operations, an answer of None or True is recorded as the
        request's value. Raises BadExtension if the answer cannot be stored as JSON.
        """
        try:
            answer = self.understood(request, answer)
        except plugins.BadExtension:
            raise
        except (ValueError, TypeError, LookupError) as error:
            raise plugins.BadExtension(
                f"{self.kind.__name__}.{method_of(request)} returned {answer!r:.200}, which the workload cannot use: "
                f"{plugins.where(error)}"
            ) from error
        if not reads and (answer is None or answer is True):
            answer = request.value
        if not isinstance(answer, int | str | float | None):
            try:
                # Convert the result to the form in which it is stored, so that tuples become lists.
                answer = json.loads(json.dumps(answer))
            except (TypeError, ValueError) as error:
                name = f"{self.kind.__name__}.{request.f}"
                raise plugins.BadExtension(
                    f"{name} returned a {type(answer).__name__}, which cannot be recorded ({error}); return "
                    "None, numbers, text, lists or dicts"
                ) from error
        return Completion(type=OpType.OK, value=answer, node=node)

    async def _connected(self, at: Endpoint) -> _Connection:
        place = 0 if self.kind.any_node else at.node
        if place not in self._open:
            client = self.kind()
            client.node, client.nodes = at, tuple(self.endpoints)
            client.session_state = self._state
            client.http = self.open_http()
            if at.http_headers:
                client.http.headers.update(at.http_headers)
            # Store it before opening, so that `close` is always called.
            connection = self._open[place] = _Connection(client, threads=self.threads)
            limit_s = self.kind.open_timeout or self.kind.timeout
            try:
                async with asyncio.timeout(limit_s) as limit:
                    await connection.call("open", ())
            except TimeoutError as error:
                if not limit.expired():
                    raise
                name = self.kind.__name__
                raise ConnectionError(f"{name}.open exceeded open_timeout ({limit_s:g} s)") from error
        return self._open[place]

    async def prepare(self, first: Callable[[Any], Any] | str, *arguments: Json) -> None:
        """Connect to any node and run one setup step, without recording it. Exceptions propagate.

        If `first` is a function, it is called with the user's client object. If it is a string, the client's method of
        that name is called with `arguments`.
        """
        connection = await self._connected(self._choice.pick(None))
        if isinstance(first, str):
            await connection.call(first, arguments)
        else:
            await connection.run(first, (connection.client,))

    async def reconnect(self) -> None:
        await self.close()
        self._move_on()

    async def close(self) -> None:
        connections, self._open = list(self._open.values()), {}
        await asyncio.gather(*(connection.close() for connection in connections))


class _Connection:
    """A user's client object and the thread that runs its blocking methods."""

    def __init__(self, client: Client, *, threads: bool) -> None:
        self.client = client
        self.exchanges = Exchanges(client.http, client.nodes)
        client.http.request = self.exchanges.request  # The methods `get`, `put` and so on call it too.
        self._threads = threads
        self._thread: CallThread | None = None
        self._context = copy_context()  # context variables set in `open` are visible to other methods

    async def call(self, name: str, arguments: Sequence[Json]) -> Any:
        method = getattr(self.client, name, None)
        if method is None:
            raise TypeError(f"{type(self.client).__name__} has no method {name}")
        self.client.served_by = None
        self.exchanges.last = self.exchanges.redirected_to = None
        return await self.run(method, arguments)

    async def run(self, function: Callable[..., Any], arguments: Sequence[Any]) -> Any:
        if inspect.iscoroutinefunction(function):
            return await cancellation.await_user_code(function(*arguments), self._context)
        if not self._threads:
            raise TypeError(
                f"{function.__qualname__} is synchronous, but the simulator runs only `async def` methods; "
                "change it, or use --env local"
            )
        if self._thread is None:
            self._thread = CallThread(type(self.client).__name__)
        answer = await self._thread.run(lambda: function(*arguments))
        return await cancellation.await_user_code(answer, self._context) if inspect.isawaitable(answer) else answer

    async def close(self) -> None:
        with suppress(Exception):
            async with asyncio.timeout(CLOSE_S):
                await self.call("close", ())
        if self._thread is not None:
            self._thread.end()
        with suppress(Exception):
            await self.client.http.aclose()


class CallThread:
    """A daemon thread that runs blocking calls in order. A call that never returns does not block exit."""

    def __init__(self, name: str) -> None:
        self._jobs: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        threading.Thread(target=self._serve, name=name, daemon=True).start()

    def _serve(self) -> None:
        while (job := self._jobs.get()) is not None:
            job()

    def end(self) -> None:
        self._jobs.put(None)

    async def run(self, function: Callable[[], Any]) -> Any:
        loop = asyncio.get_running_loop()
        ended: asyncio.Future[Any] = loop.create_future()

        def settle(answer: Any, error: BaseException | None) -> None:
            if not ended.done():  # The future is already done if the caller stopped waiting.
                ended.set_result(answer) if error is None else ended.set_exception(error)

        def job() -> None:
            answer, raised = None, None
            try:
                answer = function()
            except Exception as error:
                raised = error
            with suppress(RuntimeError):  # the loop is closed: the run is over
                loop.call_soon_threadsafe(settle, answer, raised)

        self._jobs.put(job)
        return await ended


def method_of(request: Request) -> str:
    """Return the method name for a request, such as `final_read` for `final-read`."""
    return request.f.replace("-", "_")


def arguments_of(request: Request) -> tuple[Json, ...]:
    """Return the arguments for the client's method."""
    if request.f == TRANSACTION:
        return (request.value,)  # The operations of a transaction have their own keys.
    if request.f == "cas":
        return (request.key, *request.value)
    return (request.key,) if request.value is None else (request.key, request.value)
