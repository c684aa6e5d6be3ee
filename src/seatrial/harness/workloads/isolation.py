"""Runs a workload's clients in a child process, because librdkafka can crash on a malformed answer.

The harness and the child exchange pickled requests and completions as the messages of `harness.workloads.program`.

Invariant: after a crash, the next operation of each client is `info`, because that client's state is lost.
"""

from __future__ import annotations

import asyncio
import itertools
import pickle
import sys
from base64 import b64decode, b64encode
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from seatrial.env import Rng
from seatrial.harness.workloads.bad_answers import TolerantClient, TolerantWorkload
from seatrial.harness.workloads.base import Client, Completion, Endpoint, Request, Workload
from seatrial.harness.workloads.program import LINE_BYTES_MAX, Body, ErrorReply, Program, ProgramFailed, decode, encode
from seatrial.history import OpType

START_S = 60.0
CLOSE_S = 5.0


def _packed(value: object) -> str:
    return b64encode(pickle.dumps(value)).decode()


def _unpacked(text: str) -> Any:
    return pickle.loads(b64decode(text))


class IsolatedWorkload(TolerantWorkload):
    """A workload wrapper whose clients share one child process, which is replaced if it crashes."""

    def __init__(self, workload: Workload) -> None:
        super().__init__(workload)
        self._child: Program | None = None
        self._starting = asyncio.Lock()
        self._numbers = itertools.count()

    async def setup(self, endpoints: Sequence[Endpoint], *, timeout: float) -> None:
        await super().setup(endpoints, timeout=timeout)
        await self.child()

    def client(self, endpoints: Sequence[Endpoint], number: int, rng: Rng) -> Client:
        return _Remote(self, f"c{next(self._numbers)}", _packed((self._workload, endpoints, number, rng)))

    async def child(self) -> Program:
        async with self._starting, asyncio.timeout(START_S):
            if self._child is None or self._child.failure is not None:
                self._child = await Program.start([sys.executable, "-P", "-m", __name__], name="clients")
                await self._child.call("init", {})
            return self._child


class _Remote:
    """A client in the child process. `recipe` holds the pickled workload and the arguments of its method `client`."""

    def __init__(self, workload: IsolatedWorkload, name: str, recipe: str) -> None:
        self._workload = workload
        self._name = name
        self._recipe = recipe
        self._child: Program | None = None

    async def perform(self, request: Request) -> Completion:
        fields = {"request": _packed(request)}
        if self._child is None:
            self._child, fields["recipe"] = await self._workload.child(), self._recipe
        try:
            reply = await self._child.call("perform", fields, source=self._name)
        except ProgramFailed as error:
            self._child, ending = None, str(error).rpartition("` ")[2]
            return Completion(type=OpType.INFO, error=f"the client library crashed: its process {ending:.300}")
        completion: Completion = _unpacked(reply["result"])
        return completion

    async def reconnect(self) -> None:
        await self._call("reconnect")

    async def close(self) -> None:
        await self._call("close")

    async def _call(self, method: str) -> None:
        if self._child is not None:
            with suppress(ProgramFailed, ErrorReply, TimeoutError):  # The next operation reports a crash.
                async with asyncio.timeout(CLOSE_S):
                    await self._child.call(method, {}, source=self._name)


async def _answer(clients: dict[str, Client], source: str, body: Body) -> None:
    reply: Body = {"type": f"{body['type']}_ok", "in_reply_to": body["msg_id"]}
    try:
        if "recipe" in body:
            workload, *arguments = _unpacked(body["recipe"])
            clients[source] = TolerantClient(workload.client(*arguments))
        if body["type"] == "perform":
            reply["result"] = _packed(await clients[source].perform(_unpacked(body["request"])))
        elif body["type"] == "reconnect":
            await clients[source].reconnect()
        elif body["type"] == "close":
            await clients.pop(source).close()
    except Exception as error:  # The harness raises this as a failure of its own.
        reply |= {"type": "error", "code": 13, "text": repr(error)}
    sys.stdout.buffer.write(encode("clients", source, reply))
    sys.stdout.buffer.flush()


async def _serve() -> None:
    stdin, clients = asyncio.StreamReader(LINE_BYTES_MAX), dict[str, Client]()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(stdin), sys.stdin)
    async with asyncio.TaskGroup() as tasks:
        while line := await stdin.readline():
            message = decode(line)
            tasks.create_task(_answer(clients, message["src"], message["body"]))


if __name__ == "__main__":
    asyncio.run(_serve())
