"""Sends numbered requests to an application, over HTTP or through a function, and records their outcomes.

Invariant: a client repeats a request only after an unknown outcome. It counts as rejected only if the application said
so at the first attempt, or never received it.
"""

from __future__ import annotations

import asyncio
import inspect
import math
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import AsyncExitStack, closing, suppress
from dataclasses import dataclass
from typing import Any, Final
from urllib.parse import urlsplit

import httpx
from msgspec.structs import replace

from seatrial.applications.feed import Feed, Record
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.workloads.user_client import CallThread, Failed
from seatrial.history import OpType
from seatrial.lifetimes.cancellation import cancel_and_wait

CLIENTS: Final = 8
REQUEST_TIMEOUT_S: Final = 30.0
START_TIMEOUT_S: Final = 60.0
RECOVERY_TIMEOUT_S: Final = 45.0
CONNECT_TIMEOUT_S: Final = 5.0
PAUSE_S: Final = 0.05
BACKOFF_S: Final = 0.1  # before the first repeat; it then doubles
BACKOFF_S_MAX: Final = 2.0
REPEAT_PAUSE_S: Final = 1.0
REJECTING: Final = frozenset(range(400, 500)) - {408}


@dataclass(slots=True)
class Sent:
    """One request. Its outcome is unknown (`info`) until the application responds.

    Attributes:
        is_refused: Whether the application rejected the latest attempt.
        is_deferred: Whether the latest response asked the client to come back later.
        is_abandoned: Whether it still failed when it was repeated after the faults, although the application worked.
    """

    begin_ns: int
    end_ns: int = 0
    outcome: OpType = OpType.INFO
    error: str = ""
    attempts: int = 0
    is_refused: bool = False
    is_deferred: bool = False
    is_abandoned: bool = False


class _NotConnected(Failed):
    """The request did not reach the application."""


class RequestFeed:
    """The requests that were sent to the application under test, by number."""

    def __init__(self, now_ns: Callable[[], int]) -> None:
        self.sent: dict[int, Sent] = {}
        self.is_checked = False  # After a check, the next feed starts a new test.
        self.may_repeat = False
        self.is_open = False  # whether a feed is sending, or waits for the application to listen
        self.endless_since_ns: int | None = None  # when the current feed began, if it has no count
        self._now_ns = now_ns
        self._unacknowledged: dict[int, tuple[Feed, Record]] = {}
        self._due_s = 0.0
        self._ended_ns = math.inf
        self.acknowledged_ns = -1  # when the newest acknowledged request began

    async def sending(self, feed: Feed) -> Coroutine[Any, Any, None]:
        """Return a coroutine that sends the requests, once the application listens. Raises ValueError, ClusterError."""
        pending = enumerate(feed.records(), feed.first)
        if self.is_checked:
            self.sent = {}
            self.is_checked = False
        self.may_repeat = feed.retries > 0
        if self.sent and feed.first <= (last := max(self.sent)):
            raise ValueError(f"request {last} was already sent; pass first={last + 1} to keep the numbers unique")
        self.is_open = True
        if isinstance(feed.topic, str):
            await until_listening(feed.topic.replace("{n}", str(feed.first)))
        self.endless_since_ns = None if feed.count else self._now_ns()
        self._ended_ns = math.inf
        return self._send(feed, pending)

    def end(self) -> None:
        """Make a feed without a count stop when the application acknowledges a new request, or has had its time."""
        if self.endless_since_ns is not None:
            self.endless_since_ns = None
            self._ended_ns = self._now_ns()

    async def _send(self, feed: Feed, pending: Iterator[tuple[int, Record]]) -> None:
        async with open_http(feed) as http:
            clients = [asyncio.create_task(self._client(feed, pending, http)) for _ in range(CLIENTS)]
            try:
                await asyncio.gather(*clients)
            finally:
                self.is_open = False
                self.end()
                await cancel_and_wait(clients)

    async def _client(self, feed: Feed, pending: Iterator[tuple[int, Record]], http: httpx.AsyncClient) -> None:
        now = asyncio.get_running_loop().time
        while self.acknowledged_ns < self._ended_ns and self._now_ns() < self._ended_ns + RECOVERY_TIMEOUT_S * 1e9:
            self._due_s = max(self._due_s + 1 / feed.rate, now())
            await asyncio.sleep(self._due_s - now())
            if (request := next(pending, None)) is None:
                return
            await self._deliver(feed, *request, http)

    async def send_one(self, feed: Feed, number: int, http: httpx.AsyncClient) -> None:
        await self._deliver(feed, number, next(replace(feed, first=number).records()), http)

    async def _deliver(self, feed: Feed, number: int, record: Record, http: httpx.AsyncClient) -> None:
        """Send a request, and repeat it while its outcome is unknown."""
        sent = self.sent[number] = Sent(self._now_ns())
        try:
            for attempt in range(feed.retries + 1):
                if attempt:
                    await _back_off(attempt, record if isinstance(feed.topic, str) else None)
                if await _attempt(feed, number, record, http, sent):
                    break
        except ClusterError as error:
            sent.error = str(error)
        finally:
            sent.end_ns = self._now_ns()
        if sent.outcome is OpType.OK:
            self.acknowledged_ns = max(self.acknowledged_ns, sent.begin_ns)
        else:
            self._unacknowledged[number] = feed, record

    async def repeat(self, numbers: Sequence[int], timeout_s: float, http: httpx.AsyncClient | None = None) -> None:
        """Repeat unacknowledged requests until all are acknowledged or the time is over, whatever the responses are."""
        now = asyncio.get_running_loop().time
        deadline = now() + timeout_s
        async with AsyncExitStack() as stack:
            if http is None:
                http = open_http(self._unacknowledged[numbers[0]][0])
                await stack.enter_async_context(http)
            while True:
                for number in numbers:
                    await self._repeat_once(number, http)
                numbers = [number for number in numbers if self.sent[number].outcome is not OpType.OK]
                if not numbers or now() >= deadline:
                    return
                await asyncio.sleep(REPEAT_PAUSE_S)

    async def _repeat_once(self, number: int, http: httpx.AsyncClient) -> None:
        """Send an unacknowledged request once more, and update its record."""
        feed, record = self._unacknowledged[number]
        sent = self.sent[number]
        # Even if the first attempt was rejected, this one may be applied, so the outcome becomes unknown (INFO).
        sent.outcome = OpType.INFO
        await _attempt(feed, number, record, http, sent)


def open_http(feed: Feed, login: httpx.Auth | None = None) -> httpx.AsyncClient:
    """Create the HTTP client for a feed, whose `topic` is the URL. It has no timeout and ignores proxy variables."""
    # Verification loads the CA certificates, which is slow, so it is enabled only for an HTTPS URL.
    is_tls = str(feed.topic).lower().startswith("https")
    return httpx.AsyncClient(trust_env=False, timeout=None, verify=is_tls, auth=login)


async def _back_off(attempt: int, http_request: Record | None) -> None:
    """Wait before a repeat, and also until an application that is restarting listens again. Raises ClusterError."""
    await asyncio.sleep(min(BACKOFF_S * 2 ** (attempt - 1), BACKOFF_S_MAX))
    if http_request and http_request.key:
        await until_listening(http_request.key.decode())


async def _attempt(feed: Feed, number: int, record: Record, http: httpx.AsyncClient, sent: Sent) -> bool:
    """Send a request once, and return whether a client would stop there."""
    sent.attempts += 1
    sent.is_refused = sent.is_deferred = False
    try:
        async with asyncio.timeout(REQUEST_TIMEOUT_S):
            await (_call(feed.topic, number) if callable(feed.topic) else _request(http, feed, record, sent))
    except Failed as error:
        sent.error = str(error)
        sent.is_refused = not isinstance(error, _NotConnected)
        if sent.attempts > 1:  # The rejection of a repeat says nothing about the first attempt.
            return sent.is_refused
        sent.outcome = OpType.FAIL
    except Exception as error:
        sent.error = f"{type(error).__name__}: {error}".removesuffix(": ")
        return False
    else:
        sent.outcome = OpType.OK
    return True


async def _call(function: Callable[[int], Any], number: int) -> None:
    if inspect.iscoroutinefunction(function):
        result = function(number)
    else:
        thread = CallThread("feed")  # Each call has its own, so that one that hangs does not delay the next.
        try:
            result = await thread.run(lambda: function(number))
        finally:
            thread.end()
    if (await result if inspect.isawaitable(result) else result) is False:
        raise Failed("the function returned False")


async def _request(http: httpx.AsyncClient, feed: Feed, record: Record, sent: Sent) -> None:
    url, body, given = record
    headers = httpx.Headers({"content-type": "application/json"} if body and body[:1] in b"{[" else {})
    headers.update({name: value.decode() for name, value in given if value is not None})
    try:
        response = await http.request(feed.method, (url or b"").decode(), content=body, headers=headers)
    except httpx.ConnectError as error:
        raise _NotConnected(f"not connected: {error}") from error
    if not response.is_success and response.status_code not in feed.acknowledged:
        sent.is_deferred = "retry-after" in response.headers or response.status_code == httpx.codes.TOO_MANY_REQUESTS
        rejecting = REJECTING if feed.rejected is None else feed.rejected
        kind = Failed if response.status_code in rejecting else RuntimeError
        text = "(add it to `acknowledged` if it means success)" if response.is_redirect else response.text[:200]
        raise kind(" ".join(["HTTP", str(response.status_code), *text.split()]))


def address_of(text: str) -> tuple[str, int]:
    """Return the host and the port of an application's URL. Raises ValueError."""
    url = urlsplit(text)
    if url.scheme not in ("http", "https") or not url.hostname:
        raise ValueError(f"the application's URL must start with http:// or https://, not {text!r}")
    return url.hostname, url.port or (443 if url.scheme == "https" else 80)


async def is_listening(host: str, port: int) -> bool:
    return await _connect_error(host, port) is None


async def _connect_error(host: str, port: int) -> OSError | None:
    try:
        reader, writer = await asyncio.wait_for(asyncio.open_connection(host, port), CONNECT_TIMEOUT_S)
        # A port forwarder accepts connections while the application is down, but closes them at once.
        with closing(writer), suppress(TimeoutError):
            if not await asyncio.wait_for(reader.read(1), PAUSE_S):
                return ConnectionResetError("the connection was closed at once")
    except OSError as error:
        return error
    return None


async def until_listening(url: str, check: Callable[[], None] = lambda: None) -> None:
    """Wait until the URL accepts connections. Raises ClusterError. `check` can end the wait by raising an error."""
    host, port = address_of(url)
    now = asyncio.get_running_loop().time
    deadline = now() + START_TIMEOUT_S
    while error := await _connect_error(host, port):
        check()
        if now() > deadline:
            raise ClusterError(f"nothing listens on {host}:{port} after {START_TIMEOUT_S:g} s: {error!r}")
        await asyncio.sleep(PAUSE_S)
