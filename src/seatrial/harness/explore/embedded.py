"""The driver and the client for an embedded store: a program that speaks JSON lines, or a plain Python class.

class Store:
    def __init__(self, directory): ...
    def read(self, key): ...
    def write(self, key, value): ...

A class runs in `embedded_host`, which speaks the same protocol. The node's stdin and stdout are named pipes.
"""

from __future__ import annotations

import asyncio
import importlib.metadata
import inspect
import itertools
import json
import os
import re
import shutil
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from seatrial.harness.cluster.driver import Driver
from seatrial.harness.cluster.node import Node
from seatrial.harness.explore import embedded_host
from seatrial.harness.workloads import program
from seatrial.harness.workloads.program import Body, ErrorReply, ProgramFailed
from seatrial.harness.workloads.program_client import MessageClient
from seatrial.inputs import plugins

REDIRECT: Final = ("/bin/sh", "-c", 'cd "$1" && pipes=$2 && shift 2 && exec "$@" <"$pipes/in" >"$pipes/out"', "sh")
INIT_WAIT_S: Final = 0.5
_connections: dict[Path, _Connection] = {}  # By the node's directory.


def without_redirection(argv: Sequence[str]) -> Sequence[str]:
    """Return the command that a node runs, without the shell that connects it to the harness."""
    return argv[len(REDIRECT) + 2 :] if tuple(argv[: len(REDIRECT)]) == REDIRECT else argv


class _Connection:
    """The harness's end of the pipes of one incarnation. Replies are matched by `msg_id`."""

    def __init__(self, pipes: Path) -> None:
        self._loop = asyncio.get_running_loop()
        self._in = os.open(pipes / "in", os.O_RDWR | os.O_NONBLOCK)
        self._out = os.open(pipes / "out", os.O_RDONLY | os.O_NONBLOCK)
        self._ids = itertools.count(1)
        self._waiting: dict[int, asyncio.Future[Body | None]] = {}
        self._unread = b""
        self._failure: Exception | None = None
        self._loop.add_reader(self._out, self._receive)
        self.init: asyncio.Future[Body | None] | None = None

    def send(self, request: str, fields: Mapping[str, Any]) -> asyncio.Future[Body | None]:
        """Send a request, and return the future of its reply, which is None if the connection ends."""
        if self._failure is not None:
            raise self._failure
        line = program.encode("c1", "n1", {**fields, "type": request, "msg_id": (number := next(self._ids))})
        if os.write(self._in, line) < len(line):
            self.close(ConnectionError("the store does not read its requests"))
            return self.send(request, fields)
        return self._waiting.setdefault(number, self._loop.create_future())

    def checked(self, request: str, reply: Body | None, *required: str) -> Body:
        """Return the body of a reply. Raises ErrorReply, ProgramFailed or ConnectionError."""
        if reply is None:
            raise self._failure or ConnectionError()
        try:
            return program.checked_reply(request, reply, *required)
        except ValueError as error:
            raise ProgramFailed(f"the store {error}") from None

    def _receive(self) -> None:
        try:
            data = os.read(self._out, 1 << 16)
            *lines, self._unread = (self._unread + data).split(b"\n")
            if len(self._unread) > program.LINE_BYTES_MAX:
                raise ValueError("printed an endless line")
            for body in (program.decode(line)["body"] for line in lines if line.strip()):
                if not isinstance(body.get("in_reply_to"), int):
                    raise ValueError(f"sent {json.dumps(body):.300}, which lacks the request's msg_id in in_reply_to")
                if (waiting := self._waiting.pop(body["in_reply_to"], None)) and not waiting.done():
                    waiting.set_result(body)
        except BlockingIOError:
            return
        except ValueError as error:
            self.close(ProgramFailed(f"the store {error}"))
        if not data:
            self.close(ConnectionError("the store closed its stdout"))

    def close(self, reason: Exception) -> None:
        if self._failure is None:
            self._failure = reason
            self._loop.remove_reader(self._out)
            os.close(self._in)
            os.close(self._out)
        for waiting in self._waiting.values():
            if not waiting.done():
                waiting.set_result(None)


def disconnect(directory: Path) -> None:
    """Close the pipes of a stopped node. Raises ProgramFailed if the store broke the protocol."""
    if (connection := _connections.pop(directory, None)) is not None:
        connection.close(ConnectionError("the store was stopped"))
        with suppress(ConnectionError):
            connection.checked("", None)


async def _exchange(node: Node, request: str, fields: Mapping[str, Any], *required: str) -> Body:
    connection = _connections[node.directory]
    return connection.checked(request, await connection.send(request, fields), *required)


class EmbeddedClient(MessageClient):
    """A client that sends each operation to the store's stdin."""

    timeout = 10.0

    async def exchange(self, request: str, fields: Mapping[str, Any], *required: str) -> Body:
        try:
            return await _exchange(self.node, request, fields, *required)
        except ErrorReply as error:
            if error.definite:
                raise
            raise OSError(str(error).removeprefix(f"error {error.code}: ")) from None

    async def write(self, key: str, value: int) -> None:
        await self.ask("write", {"key": key, "value": str(value)})

    async def delete(self, key: str) -> None:
        await self.ask("delete", {"key": key}, unless=[program.NO_SUCH_KEY])


class ProgramStore(Driver):
    """The driver for `--system exec:COMMAND`. The reply to `init` may hold `maintenance` and `version`."""

    clients = {"kv": EmbeddedClient}  # noqa: RUF012

    def __init__(self, command: Sequence[str], version: str | None = None) -> None:
        super().__init__(version, {})
        self._command, self.name = command, Path(command[0]).name

    def unavailable(self) -> str | None:
        return None if shutil.which(self._command[0]) else f"{self._command[0]} is not an executable program"

    def arguments(self, node: Node) -> Sequence[object]:
        return program.fill_command(self._command, node)

    def start(self, node: Node) -> Sequence[object]:
        pipes = node.directory.parent
        pipes.mkdir(parents=True, exist_ok=True)
        for pipe in (pipes / "in", pipes / "out"):
            with suppress(FileExistsError):
                os.mkfifo(pipe, 0o600)
        return [*REDIRECT, Path.cwd(), pipes, *self.arguments(node)]

    async def ready(self, node: Node) -> None:
        if node.directory not in _connections:
            _connections[node.directory] = _Connection(node.directory.parent)
        connection = _connections[node.directory]
        init = connection.init = connection.init or connection.send("init", {"node_id": "n1", "node_ids": ["n1"]})
        if not (await asyncio.wait([init], timeout=INIT_WAIT_S))[0]:
            raise TimeoutError("the store has not answered init")
        connection.init = None
        reply = connection.checked("init", init.result())
        if isinstance(reply.get("maintenance"), list):
            self.maintenance = tuple(map(str, reply["maintenance"]))
        self.version = self.version or reply.get("version")

    async def maintain(self, operation: str, node: Node) -> None:
        await _exchange(node, operation, {})


class ClassStore(ProgramStore):
    """The driver for a Python class. The options become keyword arguments of its constructor."""

    def __init__(self, store: type, options: Mapping[str, str], *, threads: bool) -> None:
        super().__init__([sys.executable], _versions(store))
        self._store, self.name, self._threads = store, plugins.kebab(store.__name__), threads
        self.options, self.maintenance = dict(options), tuple(getattr(store, "maintenance", ()))
        for method in ("read", "write", *self.maintenance):
            if not callable(getattr(store, method, None)):
                raise plugins.BadExtension(
                    f"{store.__name__} has no method {method}: an embedded store needs read(key), write(key, value) "
                    "and its maintenance methods, and a server needs a class that extends seatrial.api.Driver"
                )
        try:
            inspect.signature(store).bind("directory", **options)
        except TypeError as error:
            raise plugins.BadExtension(f"cannot call {store.__name__}(directory, **options): {error}") from error

    def arguments(self, node: Node) -> Sequence[object]:
        store = (inspect.getfile(self._store), self._store.__name__, node.directory, json.dumps(self.options))
        return [sys.executable, embedded_host.__file__, *store, "yes" if self._threads else "no"]

    def standard_imports(self) -> list[str]:
        """Return the modules of the standard library that the store's file imports."""
        beside = {path.stem for path in Path(inspect.getfile(self._store)).parent.iterdir()}
        return sorted((_imports(self._store) & sys.stdlib_module_names) - beside)


def _imports(store: type) -> set[str]:
    source = Path(inspect.getfile(store)).read_text(errors="replace")
    return set(re.findall(r"(?m)^\s*(?:import|from) (\w+)", source))


def _versions(store: type) -> str | None:
    """Return the attribute `version` of a store, or else the versions of the packages that its file imports."""
    if isinstance(version := getattr(store, "version", None), str):
        return version
    names = _imports(store)
    found = [f"SQLite {importlib.import_module('sqlite3').sqlite_version}"] if "sqlite3" in names else []
    for name in sorted(names - sys.stdlib_module_names):
        with suppress(importlib.metadata.PackageNotFoundError):
            found.append(f"{name} {importlib.metadata.version(name)}")
    return ", ".join(found) or None
