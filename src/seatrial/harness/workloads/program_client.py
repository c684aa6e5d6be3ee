"""Clients in any language: `--client 'exec:COMMAND'` sends each operation to a program.

One process serves all clients of a node, so a timeout costs no restart. A message's `src` identifies the client.
"""

from __future__ import annotations

import asyncio
import itertools
import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, ClassVar, Final

from seatrial.harness.cluster.node import Node
from seatrial.harness.workloads import program
from seatrial.harness.workloads.load import PaddedNumber
from seatrial.harness.workloads.program import Body, ErrorReply, Program, ProgramFailed
from seatrial.harness.workloads.user_client import Client, Failed

EXACT_MAX: Final = 2**53  # Larger integers are sent as strings, because many JSON parsers would round them.
LINGER_S: Final = 5.0  # The time for which programs without a client keep running.
RETURN_A_VALUE: Final = frozenset({"read", "dequeue", "drain", "final_read"})


class MessageClient(Client):
    """Maps each operation to a request in Maelstrom's format. A subclass delivers it in `exchange`."""

    reads = frozenset({"read", "final-read"})

    async def exchange(self, request: str, fields: Mapping[str, Any], *required: str) -> Body:
        """Return the body of the reply, which has the fields `required`. Raises ErrorReply."""
        raise NotImplementedError

    async def ask(self, request: str, fields: Mapping[str, Any], *required: str, unless: Sequence[int] = ()) -> Body:
        """Like `exchange`, but raise Failed for a definite error, and return {} for the error codes in `unless`."""
        try:
            return await self.exchange(request, fields, *required)
        except ErrorReply as error:
            if error.code in unless:
                return {}
            if error.definite:
                raise Failed(str(error), reconnect=error.code == program.UNAVAILABLE) from error
            raise

    async def read(self, key: Any) -> Any:
        return (await self.ask("read", {"key": key}, "value", unless=[program.NO_SUCH_KEY])).get("value")

    async def write(self, key: Any, value: Any) -> None:
        await self.ask("write", {"key": key, "value": _exact(value)})

    async def cas(self, key: Any, old: Any, new: Any) -> bool:
        fields = {"key": key, "from": _exact(old), "to": _exact(new)}
        return bool(await self.ask("cas", fields, unless=[program.NO_SUCH_KEY, program.MISMATCH]))

    async def txn(self, operations: Any) -> Any:
        return (await self.ask("txn", {"txn": operations}, "txn"))["txn"]


def _exact(value: Any) -> Any:
    is_long = isinstance(value, PaddedNumber) or (isinstance(value, int) and abs(value) > EXACT_MAX)
    return str(value) if is_long else value


class ProgramClient(MessageClient):
    """A client whose operations are performed by the program `command`, which runs in `directory`."""

    command: ClassVar[Sequence[str]] = ()
    directory: ClassVar[Path | None] = None
    open_timeout = math.inf  # `open` applies `timeout` itself, with a more helpful message.

    _programs: _Programs | None = None

    async def open(self) -> None:
        self._programs = _Programs.join(type(self), self.nodes)
        self._source = f"c{next(self._programs.client_numbers)}"
        try:
            async with asyncio.timeout(self.timeout):
                self._program = await self._programs.ready(self.nodes[0] if self.any_node else self.node)
        except TimeoutError:
            raise ConnectionError("the program has not answered init; it must flush stdout after each reply") from None

    async def create_schema(self) -> None:
        """Start the other nodes' programs. The first one has answered `init`, in which it could create its schema."""
        assert self._programs is not None
        await asyncio.gather(*map(self._programs.ready, () if self.any_node else self.nodes))

    async def close(self) -> None:
        if self._programs is not None:
            self._programs.leave()

    async def exchange(self, request: str, fields: Mapping[str, Any], *required: str) -> Body:
        assert self._programs is not None
        self._programs.require_all_alive()
        return await self._program.call(request, fields, *required, source=self._source)

    def __getattr__(self, operation: str) -> Callable[..., Awaitable[Any]]:
        """Return the method for any other operation. Its request has a key and a value, and so may its reply."""
        if operation.startswith("_"):
            raise AttributeError(operation)
        return partial(self._other, operation)

    async def _other(self, operation: str, key: str, value: Any = None) -> Any:
        fields = {"key": key} if value is None else {"key": key, "value": _exact(value)}
        return (await self.ask(operation, fields, *(["value"] if operation in RETURN_A_VALUE else []))).get("value")


def program_client(command: Sequence[str], **attributes: Any) -> type[ProgramClient]:
    """Return the client class for a command. `attributes` are those of the class, such as `timeout`."""
    return type(Path(command[0]).name, (ProgramClient,), {"command": tuple(command), **attributes})


class _Programs:
    """The processes of one command for one cluster. They end soon after their last client, or with the event loop."""

    _all: ClassVar[dict[object, _Programs]] = {}

    def __init__(self, kind: type[ProgramClient], nodes: Sequence[Node], key: object) -> None:
        self.client_numbers = itertools.count(1)
        self._kind = kind
        self._nodes = nodes
        self._running: dict[int, Program] = {}
        self._starts: dict[int, asyncio.Task[Program]] = {}
        self._clients = 0
        self._used = False
        self._task = asyncio.create_task(self._close_when_idle(key))

    @classmethod
    def join(cls, kind: type[ProgramClient], nodes: Sequence[Node]) -> _Programs:
        key = (asyncio.get_running_loop(), kind.command, *((node.directory, *node.ports.values()) for node in nodes))
        if key not in cls._all:
            cls._all[key] = cls(kind, nodes, key)
        programs = cls._all[key]
        programs._clients += 1
        return programs

    def leave(self) -> None:
        self._clients -= 1
        self._used = True

    def require_all_alive(self) -> None:
        for each in self._running.values():
            if each.failure is not None:
                raise ProgramFailed(each.failure)

    async def ready(self, node: Node) -> Program:
        """Return the node's program once it has answered `init`. A timeout of the caller does not end the start."""
        start = self._starts.get(node.id)
        if start is None or (start.done() and isinstance(start.exception(), ErrorReply)):
            start = self._starts[node.id] = asyncio.create_task(self._start(node))
        return await asyncio.shield(start)

    async def _start(self, node: Node) -> Program:
        if node.id not in self._running:
            command = program.fill_command(self._kind.command, node, self._nodes)
            self._running[node.id] = await Program.start(command, name=f"n{node.id}", directory=self._kind.directory)
        started = self._running[node.id]
        await started.call("init", {"node_id": started.name, "node_ids": [f"n{each.id}" for each in self._nodes]})
        return started

    async def _close_when_idle(self, key: object) -> None:
        try:
            while True:
                self._used = False
                await asyncio.sleep(LINGER_S)
                # A failure is kept, so that a new process cannot hide it.
                if not (self._clients or self._used or any(each.failure for each in self._running.values())):
                    return
        finally:
            del self._all[key]
            for start in self._starts.values():
                start.cancel()
            await asyncio.gather(*self._starts.values(), return_exceptions=True)
            await asyncio.gather(*(each.close() for each in self._running.values()))
