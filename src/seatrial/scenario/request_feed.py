"""Sends numbered requests to an application, over HTTP or through a function, and records their outcomes.

Invariant: each number is sent once. A request counts as rejected only if the application said so or never received it.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field
from typing import Any, Final, TypeAlias

import httpx

from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.workloads.user_client import CallThread, Failed
from seatrial.history import OpType
from seatrial.inputs.cancellation import cancel_and_wait
from seatrial.scenario.feed import RATE_MAX, Part, Record, numbered
from seatrial.scenario.run_records import Records

Target: TypeAlias = str | Callable[[int], Any]  # a URL, or a function of the request's number

CLIENTS: Final = 8
REQUEST_TIMEOUT_S: Final = 30.0
START_TIMEOUT_S: Final = 60.0
RECOVERY_TIMEOUT_S: Final = 45.0
REQUESTS_MAX: Final = 10_000_000
REJECTING: Final = frozenset(range(400, 500)) - {408}


def is_url(target: object) -> bool:
    """Return whether the target of a feed is an application's URL, and not a Kafka topic."""
    return isinstance(target, str) and "://" in target


@dataclass(slots=True)
class Sent:
    """One request. Its outcome is unknown (`info`) until the application responds."""

    begin_ns: int
    end_ns: int = 0
    outcome: OpType = OpType.INFO
    error: str = ""


@dataclass(frozen=True, slots=True)
class Requests:
    """The requests to send. The fields are the arguments of `ScenarioCluster.feed`."""

    target: Target
    count: int | None = None
    rate: float = 100
    value: Part = "{n}"
    headers: Mapping[str, Part] = field(default_factory=dict)
    first: int = 1
    method: str = "POST"
    rejected: Collection[int] | None = None

    def __post_init__(self) -> None:
        if not 0 < self.rate <= RATE_MAX:
            raise ValueError(f"rate must be more than 0 and at most {RATE_MAX} requests per second, not {self.rate}")
        if self.count is not None and not 1 <= self.count <= REQUESTS_MAX:
            raise ValueError(f"count must be between 1 and {REQUESTS_MAX:,}, not {self.count}")
        if isinstance(self.target, str):
            url = self.url()
            if url.scheme not in ("http", "https") or not url.host:
                raise ValueError(f"the application's URL must start with http:// or https://, not {self.target!r}")

    def url(self) -> httpx.URL:
        """Return the URL of the first request. Raises ValueError."""
        try:
            return httpx.URL(str(self.target).replace("{n}", str(self.first)))
        except httpx.InvalidURL as error:
            raise ValueError(f"{self.target!r} is not a URL: {error}") from error

    def numbered(self) -> Iterator[tuple[int, Record]]:
        """Return each request's number, and a record with its URL as the key and its body as the value."""
        url = self.target if isinstance(self.target, str) else "{n}"
        body = None if self.value == "{n}" and "{n}" in url else self.value
        count = self.count or REQUESTS_MAX
        records = numbered(count=count, first=self.first, value=body, key=url, keys=None, headers=self.headers)
        return enumerate(records, self.first)


class RequestFeed:
    """The requests that were sent to the application under test, by number."""

    def __init__(self, records: Records) -> None:
        self.sent: dict[int, Sent] = {}
        self.is_checked = False  # After a check, the next feed starts a new test.
        self._records = records
        self._clients: list[asyncio.Task[None]] = []
        self.endless_since_ns: int | None = None  # when the current feed began, if it has no count
        self._stopping = False
        self._due_s = 0.0
        self._acknowledged = asyncio.Event()
        self._recovered_ns = 0  # A request that begins after this time and is acknowledged shows a recovery.

    async def begin(self, requests: Requests) -> None:
        """Start sending in the background, as soon as the application accepts connections.

        Raises ValueError for invalid arguments, and ClusterError if the application does not start.
        """
        pending = requests.numbered()
        if self._clients:
            raise ValueError("requests are still being sent; one application can have only one feed at a time")
        if self.is_checked:
            self.sent, self.is_checked = {}, False
        if self.sent and requests.first <= (last := max(self.sent)):
            raise ValueError(f"request {last} was already sent; pass first={last + 1} to keep the numbers unique")
        if isinstance(requests.target, str):
            await _until_listening(requests.url())
        self.endless_since_ns = None if requests.count else self._records.now_ns()
        self._stopping = False
        self._clients = [asyncio.create_task(self._client(requests, pending)) for _ in range(CLIENTS)]

    async def wait(self) -> None:
        """Wait for all responses. A feed without a count continues until the application acknowledges a new request."""
        try:
            if self.endless_since_ns is not None:
                self._recovered_ns = self._records.now_ns()
                self._acknowledged.clear()
                with suppress(TimeoutError):  # The verdict reports an application that did not recover.
                    await asyncio.wait_for(self._acknowledged.wait(), RECOVERY_TIMEOUT_S)
                self._stopping = True
            await asyncio.gather(*self._clients)
        finally:
            await self.cancel()

    async def cancel(self) -> None:
        clients, self._clients, self.endless_since_ns = self._clients, [], None
        await cancel_and_wait(clients)

    async def _client(self, requests: Requests, pending: Iterator[tuple[int, Record]]) -> None:
        now = asyncio.get_running_loop().time
        async with AsyncExitStack() as stack:
            send = _function_sender(requests.target) if callable(requests.target) else _http_sender(requests, stack)
            while True:
                self._due_s = max(self._due_s + 1 / requests.rate, now())
                await asyncio.sleep(self._due_s - now())
                if self._stopping or (request := next(pending, None)) is None:
                    return
                sent = self.sent[request[0]] = Sent(self._records.now_ns())
                try:
                    async with asyncio.timeout(REQUEST_TIMEOUT_S):
                        await send(*request)
                    sent.outcome = OpType.OK
                except Failed as error:
                    sent.outcome, sent.error = OpType.FAIL, str(error)
                except Exception as error:
                    sent.error = f"{type(error).__name__}: {error}".removesuffix(": ")
                sent.end_ns = self._records.now_ns()
                if sent.outcome is OpType.OK and sent.begin_ns >= self._recovered_ns:
                    self._acknowledged.set()


def _function_sender(function: Callable[[int], Any]) -> Callable[[int, Record], Awaitable[None]]:
    async def send(number: int, record: Record) -> None:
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

    return send


def _http_sender(requests: Requests, stack: AsyncExitStack) -> Callable[[int, Record], Awaitable[None]]:
    http = httpx.AsyncClient(trust_env=False, timeout=None, verify=requests.url().scheme == "https")
    stack.push_async_callback(http.aclose)

    async def send(number: int, record: Record) -> None:
        url, body, given = record
        headers = httpx.Headers({"content-type": "application/json"} if body and body[:1] in b"{[" else {})
        headers.update({name: value.decode() for name, value in given if value is not None})
        try:
            response = await http.request(requests.method, (url or b"").decode(), content=body, headers=headers)
        except httpx.ConnectError as error:
            raise Failed(f"not connected: {error}") from error
        if not response.is_success:
            rejecting = REJECTING if requests.rejected is None else requests.rejected
            kind = Failed if response.status_code in rejecting else RuntimeError
            raise kind(f"HTTP {response.status_code} {response.text[:200]}".strip())

    return send


async def _until_listening(url: httpx.URL) -> None:
    port, last = url.port or (443 if url.scheme == "https" else 80), "no response"
    try:
        async with asyncio.timeout(START_TIMEOUT_S):
            while True:
                try:
                    return (await asyncio.open_connection(url.host, port))[1].close()
                except OSError as error:
                    last = str(error)
                await asyncio.sleep(0.1)
    except TimeoutError:
        raise ClusterError(f"nothing listens on {url.host}:{port} after {START_TIMEOUT_S:g} s: {last}") from None
