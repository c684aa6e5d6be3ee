"""Sends numbered requests to an application, over HTTP or through a function, and records their outcomes.

Invariant: each number is sent once. A request counts as rejected only if the application said so or never received it.
"""

from __future__ import annotations

import asyncio
import inspect
import math
from collections.abc import Callable, Coroutine, Iterator
from dataclasses import dataclass
from typing import Any, Final
from urllib.parse import urlsplit

import httpx

from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.workloads.user_client import CallThread, Failed
from seatrial.history import OpType
from seatrial.inputs.cancellation import cancel_and_wait
from seatrial.scenario.feed import Feed, Record
from seatrial.scenario.waiting import retry

CLIENTS: Final = 8
REQUEST_TIMEOUT_S: Final = 30.0
START_TIMEOUT_S: Final = 60.0
RECOVERY_TIMEOUT_S: Final = 45.0
REJECTING: Final = frozenset(range(400, 500)) - {408}


@dataclass(slots=True)
class Sent:
    """One request. Its outcome is unknown (`info`) until the application responds."""

    begin_ns: int
    end_ns: int = 0
    outcome: OpType = OpType.INFO
    error: str = ""


class RequestFeed:
    """The requests that were sent to the application under test, by number."""

    def __init__(self, now_ns: Callable[[], int]) -> None:
        self.sent: dict[int, Sent] = {}
        self.is_checked = False  # After a check, the next feed starts a new test.
        self.endless_since_ns: int | None = None  # when the current feed began, if it has no count
        self._now_ns = now_ns
        self._due_s = 0.0
        self._ended_ns = math.inf
        self._acknowledged_ns = -1  # when the newest acknowledged request began

    async def sending(self, feed: Feed) -> Coroutine[Any, Any, None]:
        """Return a coroutine that sends the requests, once the application listens. Raises ValueError, ClusterError."""
        pending = enumerate(feed.records(), feed.first)
        if self.is_checked:
            self.sent, self.is_checked = {}, False
        if self.sent and feed.first <= (last := max(self.sent)):
            raise ValueError(f"request {last} was already sent; pass first={last + 1} to keep the numbers unique")
        if isinstance(feed.topic, str):
            await _until_listening(feed.topic.replace("{n}", str(feed.first)))
        self.endless_since_ns, self._ended_ns = None if feed.count else self._now_ns(), math.inf
        return self._send(feed, pending)

    def end(self) -> None:
        """Make a feed without a count stop when the application acknowledges a new request, or has had its time."""
        if self.endless_since_ns is not None:
            self.endless_since_ns, self._ended_ns = None, self._now_ns()

    async def _send(self, feed: Feed, pending: Iterator[tuple[int, Record]]) -> None:
        is_tls = str(feed.topic).lower().startswith("https")  # Loading the certificates is slow.
        async with httpx.AsyncClient(trust_env=False, timeout=None, verify=is_tls) as http:
            clients = [asyncio.create_task(self._client(feed, pending, http)) for _ in range(CLIENTS)]
            try:
                await asyncio.gather(*clients)
            finally:
                self.end()
                await cancel_and_wait(clients)

    async def _client(self, feed: Feed, pending: Iterator[tuple[int, Record]], http: httpx.AsyncClient) -> None:
        now = asyncio.get_running_loop().time
        while self._acknowledged_ns < self._ended_ns and self._now_ns() < self._ended_ns + RECOVERY_TIMEOUT_S * 1e9:
            self._due_s = max(self._due_s + 1 / feed.rate, now())
            await asyncio.sleep(self._due_s - now())
            if (request := next(pending, None)) is None:
                return
            number, record = request
            sent = self.sent[number] = Sent(self._now_ns())
            try:
                async with asyncio.timeout(REQUEST_TIMEOUT_S):
                    await (_call(feed.topic, number) if callable(feed.topic) else _request(http, feed, record))
                sent.outcome, self._acknowledged_ns = OpType.OK, max(self._acknowledged_ns, sent.begin_ns)
            except Failed as error:
                sent.outcome, sent.error = OpType.FAIL, str(error)
            except Exception as error:
                sent.error = f"{type(error).__name__}: {error}".removesuffix(": ")
            sent.end_ns = self._now_ns()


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


async def _request(http: httpx.AsyncClient, feed: Feed, record: Record) -> None:
    url, body, given = record
    headers = httpx.Headers({"content-type": "application/json"} if body and body[:1] in b"{[" else {})
    headers.update({name: value.decode() for name, value in given if value is not None})
    try:
        response = await http.request(feed.method, (url or b"").decode(), content=body, headers=headers)
    except httpx.ConnectError as error:
        raise Failed(f"not connected: {error}") from error
    if not response.is_success:
        rejecting = REJECTING if feed.rejected is None else feed.rejected
        kind = Failed if response.status_code in rejecting else RuntimeError
        raise kind(f"HTTP {response.status_code} {response.text[:200]}".strip())


async def _until_listening(text: str) -> None:
    url = urlsplit(text)
    if url.scheme not in ("http", "https") or not url.hostname:
        raise ValueError(f"the application's URL must start with http:// or https://, not {text!r}")
    host, port = url.hostname, url.port or (443 if url.scheme == "https" else 80)
    try:
        connect = retry(lambda: asyncio.wait_for(asyncio.open_connection(host, port), 5), OSError, START_TIMEOUT_S)
        (await connect)[1].close()
    except OSError as error:
        raise ClusterError(f"nothing listens on {host}:{port} after {START_TIMEOUT_S:g} s: {error!r}") from None
