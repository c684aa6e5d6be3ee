"""Turns a system's malformed answers into failed operations, for the built-in clients.

Client libraries assume a correct server. A truncated, empty or mistyped answer surfaces as an IndexError, a
struct.error or similar, in the library or in the code that reads its result.

Invariant: such an operation is never `ok`, and a write is never `fail`.
"""

from __future__ import annotations

import logging
import struct
import traceback
import zlib
from collections.abc import Awaitable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from seatrial.checkers.base import Checker
from seatrial.env import Rng
from seatrial.harness.workloads.base import (
    Client,
    Completion,
    Endpoint,
    Generator,
    Request,
    SetupFailed,
    Unsupported,
    Workload,
)
from seatrial.harness.workloads.http_outcomes import error_completion

UNREADABLE: Final = (
    LookupError,
    ValueError,
    TypeError,
    AttributeError,
    AssertionError,
    ArithmeticError,
    EOFError,
    RecursionError,
    NotImplementedError,  # aiokafka knows none of the versions of a request that the broker offers.
    SystemError,  # A decoder written in C was given a negative length.
    MemoryError,  # It was given a huge one.
    struct.error,
    zlib.error,
)

log = logging.getLogger(__name__)


def describe(request: str, error: BaseException) -> str:
    """Describe the error that reading the answer to `request` raised, and show that answer if it was decoded."""
    frames = list(traceback.walk_tb(error.__traceback__))
    answers = [at.f_locals[name] for at, _ in frames for name in ("response", "answer") if name in at.f_locals]
    shown = f" {_shown(answers[-1]):.300}" if answers else ""
    place = f" at {Path(frames[-1][0].f_code.co_filename).name}:{frames[-1][1]}" if frames else ""
    return f"cannot read the answer to {request}{shown} ({type(error).__name__}{place}: {error!s:.200})"


def _shown(answer: object) -> str:
    try:
        return repr(answer)
    except UNREADABLE:  # A library's `repr` assumes a correct answer too.
        return type(answer).__name__


class TolerantClient:
    """A client wrapper that survives unreadable answers, and discards the connection that carried them."""

    def __init__(self, client: Client) -> None:
        self._client = client

    async def perform(self, request: Request) -> Completion:
        try:
            completion = await self._client.perform(request)
        except UNREADABLE as error:
            completion = error_completion(request.f, definite=False, error=describe(request.f, error))
            await self.reconnect()
        if completion.error is None or completion.error.isascii():
            return completion
        # JSON can carry a lone surrogate, which the history's file cannot.
        return replace(completion, error=completion.error.encode(errors="replace").decode())

    async def reconnect(self) -> None:
        await _ending(self._client.reconnect())

    async def close(self) -> None:
        await _ending(self._client.close())


async def _ending(closing: Awaitable[None]) -> None:
    """Await the end of a connection. A library raises the errors of its background tasks at that point."""
    try:
        await closing
    except UNREADABLE as error:
        log.warning("%s", describe("a background request", error))


class TolerantWorkload:
    """A workload wrapper whose set-up and clients survive unreadable answers.

    The simulation tests of the built-in server do not use it, because there such an answer must fail the test.
    """

    def __init__(self, workload: Workload) -> None:
        self._workload = workload
        self.name = workload.name
        self.rate = workload.rate

    @property
    def clients(self) -> int:
        return self._workload.clients

    @clients.setter
    def clients(self, clients: int) -> None:
        self._workload.clients = clients

    async def setup(self, endpoints: Sequence[Endpoint], *, timeout: float) -> None:
        try:
            await self._workload.setup(endpoints, timeout=timeout)
        except Unsupported:
            raise
        except UNREADABLE as error:
            raise SetupFailed(f"workload {self.name}: {describe('a set-up request', error)}") from error

    def generator(self, rng: Rng) -> Generator:
        return self._workload.generator(rng)

    def client(self, endpoints: Sequence[Endpoint], number: int, rng: Rng) -> Client:
        return TolerantClient(self._workload.client(endpoints, number, rng))

    def final(self, endpoints: Sequence[Endpoint]) -> Sequence[Request]:
        return self._workload.final(endpoints)

    def checkers(self) -> Sequence[Checker]:
        return self._workload.checkers()
