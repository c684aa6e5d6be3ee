"""The records of a scenario: operations, faults and statuses on one clock, for checkers and reports.

Invariant: the records are append-only and sufficient to check the scenario again. Every invocation gets a completion,
which is `info` if the outcome is unknown.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from typing import Any

from seatrial.checkers.base import Evidence, Verdict
from seatrial.env import Clock
from seatrial.harness.scripted.errors import OperationError
from seatrial.harness.workloads.base import Completion, Request
from seatrial.harness.workloads.recorder import Recorder
from seatrial.history import Assertion, FaultEvent, History, Json, MessageSeen, Op, OpType, StatusSample

TEXT_MAX = 80  # longer values are recorded as a digest
CUT_OFF = Completion(type=OpType.INFO, error="interrupted: the scenario ended, or the client failed")


def recorded(value: Json | bytes) -> Json:
    """Return a value in the form that the history stores.

    Short byte strings are written in hex. Long strings and long byte strings are replaced by their length and a hash.
    """
    if isinstance(value, str) and len(value) <= TEXT_MAX:
        return value
    if isinstance(value, bytes | str):
        data = value if isinstance(value, bytes) else value.encode(errors="surrogatepass")
        if isinstance(value, bytes) and len(data) <= TEXT_MAX // 2:
            return f"bytes:{data.hex()}"
        return f"{len(data)} bytes:{hashlib.blake2b(data, digest_size=12).hexdigest()}"
    return value


class Operation:
    """An operation in progress. Call `ok`, `fail` or `info` to report its outcome.

    If no outcome is reported, it is recorded as unknown (`info`).
    """

    def __init__(self) -> None:
        self.completion = CUT_OFF

    def ok(self, value: Json = None, *, node: int | None = None) -> None:
        """Report that the operation took effect. `value` is its result, and defaults to the request's value."""
        self.completion = Completion(type=OpType.OK, value=value, node=node)

    def fail(self, error: object, *, node: int | None = None) -> None:
        """Report that the operation did not take effect and never will."""
        self.completion = Completion(type=OpType.FAIL, error=str(error), node=node)

    def info(self, error: object, *, node: int | None = None) -> None:
        """Report that the outcome is unknown: the operation may take effect at any time, or never."""
        self.completion = Completion(type=OpType.INFO, error=str(error), node=node)


@dataclass(slots=True)
class Records:
    """The recorded data of one scenario: its operations, faults, node statuses, messages and checker verdicts."""

    clock: Clock
    recorder: Recorder = field(init=False)
    faults: list[FaultEvent] = field(default_factory=list)
    statuses: list[StatusSample] = field(default_factory=list)
    messages: list[MessageSeen] = field(default_factory=list)
    verdicts: list[Verdict] = field(default_factory=list)
    unchecked: list[str] = field(default_factory=list)  # patterns of keys and topics, in which * stands for any text
    # These functions are called with each new event.
    on_op: list[Callable[[Op], None]] = field(default_factory=list)
    on_fault: list[Callable[[FaultEvent], None]] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.recorder = Recorder(self.clock, self._announce)

    def _announce(self, op: Op) -> None:
        for react in self.on_op:
            react(op)

    @property
    def history(self) -> History:
        return self.recorder.history

    def is_checked(self, name: str) -> bool:
        """Return whether the test leaves this key or topic to the final check."""
        patterns = (pattern.replace("[", "[[]").replace("?", "[?]") for pattern in self.unchecked)
        return not any(fnmatchcase(name, pattern) for pattern in patterns)

    def now_ns(self) -> int:
        """Return the nanoseconds since recording began."""
        return self.recorder.now_ns()

    def evidence(self, nodes: tuple[int, ...], assertions: Sequence[Assertion]) -> Evidence:
        return Evidence(
            history=self.history,
            faults=self.faults,
            statuses=self.statuses,
            nodes=nodes,
            duration_ns=self.now_ns(),
            assertions=assertions,
        )

    @contextlib.contextmanager
    def operation(self, client: int, request: Request) -> Iterator[Operation]:
        """Record the invocation of `request` now, and its completion at the end of the block.

        An OperationError with `definite` set means that it failed. Other exceptions leave the outcome unknown.
        """
        self.recorder.invoke(client, request)
        operation = Operation()
        try:
            yield operation
        except OperationError as error:
            if operation.completion is CUT_OFF:
                (operation.fail if error.definite else operation.info)(error)
            raise
        finally:
            self.recorder.complete(client, operation.completion)


class HistoryHandle:
    """The interface through which a test adds its own operations to the cluster's history."""

    def __init__(self, records: Records) -> None:
        self._records = records
        self._clients: dict[str, int] = {}

    @property
    def ops(self) -> History:
        """All operations recorded so far, in the form that checkers take."""
        return self._records.history

    @contextlib.contextmanager
    def record(
        self, f: str, *, key: str | None = None, value: Any = None, node: int | None = None, client: str = "test"
    ) -> Iterator[Operation]:
        """Record an operation that lasts until the end of the block.

        Call `ok` or `fail` on the yielded object to report the outcome. If the block raises before that, the outcome is
        recorded as unknown (`info`).

        Args:
            f: The operation's name. The checkers know read, write and cas for registers, and append and poll for logs.
            client: A name for the client that performs the operation. Concurrent operations need different names.
        """
        if client not in self._clients:
            self._clients[client] = self._records.recorder.new_client()
        request = Request(f=f, key=key, value=recorded(value), node=node)
        with self._records.operation(self._clients[client], request) as operation:
            try:
                yield operation
            except (Exception, asyncio.CancelledError) as error:
                if operation.completion is CUT_OFF:
                    operation.info(f"{type(error).__name__}: {error}")
                raise
            finally:
                completion = operation.completion
                if completion.type is OpType.OK and completion.value is None and f != "read":
                    operation.ok(request.value, node=completion.node)
                if completion.type is OpType.INFO:
                    del self._clients[client]  # the client continues under a new number
