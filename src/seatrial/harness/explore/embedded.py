"""The driver and the client for an embedded store, which is a plain class that runs in a host process.

class Store:
    def __init__(self, directory): ...
    def read(self, key): ...
    def write(self, key, value): ...
"""

from __future__ import annotations

import asyncio
import inspect
import json
import sys
from collections.abc import Mapping, Sequence
from typing import Any

from seatrial.harness.cluster.driver import Driver
from seatrial.harness.explore import embedded_host
from seatrial.harness.node import Node
from seatrial.harness.workloads.user_client import Client
from seatrial.inputs import plugins


async def _call(node: Node, method: str, *arguments: str) -> Any:
    reader, writer = await asyncio.open_connection(*node.address())
    try:
        writer.write(json.dumps([method, *arguments]).encode() + b"\n")
        response = await reader.read()
    finally:
        writer.close()
    if not response:
        raise ConnectionError("the store closed the connection")
    error, result = json.loads(response)
    if error is not None:
        raise OSError(error)
    return result


class EmbeddedClient(Client):
    """A client that forwards each operation to the host process."""

    timeout = 10.0

    async def read(self, key: str) -> Any:
        return await _call(self.node, "read", key)

    async def write(self, key: str, value: int) -> None:
        await _call(self.node, "write", key, str(value))

    async def delete(self, key: str) -> None:
        await _call(self.node, "delete", key)


class EmbeddedDriver(Driver):
    """A driver that starts the host process. The options become keyword arguments of the store."""

    clients = {"kv": EmbeddedClient}  # noqa: RUF012

    def __init__(self, store: type, options: Mapping[str, str]) -> None:
        super().__init__(None, options)
        self._store, self.name = store, plugins.kebab(store.__name__)
        self.maintenance = tuple(getattr(store, "maintenance", ()))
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

    def start(self, node: Node) -> Sequence[object]:
        store = (inspect.getfile(self._store), self._store.__name__, node.directory)
        return [sys.executable, embedded_host.__file__, *store, *node.address(), json.dumps(self.options)]

    async def maintain(self, operation: str, node: Node) -> None:
        await _call(node, operation)
