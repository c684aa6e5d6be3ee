"""A client for the key-value HTTP API, with read, write and compare-and-set operations under a time limit.

It relies only on the documented API: `GET|PUT /api/v1/kv/{key}`, ETag, If-Match, Seatrial-Client-Id and
Seatrial-Sequence.

Invariant: a write is retried only with the same session and sequence number, which the server applies at most once.
Without a session, an unknown outcome stays `info`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

import httpx

from seatrial.env import Rng
from seatrial.harness.workloads import kv_api
from seatrial.harness.workloads.base import Completion, Request
from seatrial.harness.workloads.http_outcomes import REFUSALS, after_exception, error_completion, open_client
from seatrial.harness.workloads.kv_api import NO_VERSION
from seatrial.harness.workloads.node_choice import NodeChoice
from seatrial.harness.workloads.payload import Payload
from seatrial.harness.workloads.redirects import Exchanges
from seatrial.history import Json, OpType

SERVER_TIMEOUT_MS = 1200  # sent to the server; shorter than the client's timeout so that its error arrives
ATTEMPTS = 3  # The most attempts per write if the client has a session.
MISMATCH = "mismatch"


class KvClient:
    """A sequential client of the key-value HTTP API. Values are integers, and a missing key reads as None.

    Args:
        session: Whether to retry a write whose outcome is unknown. The retry has the same client ID and sequence
            number, so the server applies the write at most once.
        compares: Whether the nodes support the If-Match header, which compare-and-set requires.
        open_http: Opens an httpx client, or one with the same responses and exceptions.
        payload: The encoding of values. The default is plain decimal text.
        retry_pause_s: The shortest time from one attempt to the next, so that a retry can reach a new leader.
        timeout_s: The longest wait for a response, in place of the usual one.
    """

    def __init__(
        self,
        nodes: NodeChoice,
        rng: Rng,
        *,
        session: bool,
        compares: bool = True,
        open_http: Callable[[], Any] = open_client,
        payload: Payload | None = None,
        retry_pause_s: float = 0.0,
        timeout_s: float | None = None,
    ) -> None:
        self._nodes = nodes
        self._rng = rng
        self._sessions = session
        self._retry_pause_s = retry_pause_s
        self._timeout_s = timeout_s or 2 * SERVER_TIMEOUT_MS / 1000
        self._compares = compares
        self._payload = payload if payload is not None else Payload()
        self._open_http = open_http
        self._http = open_http()
        self._new_session()

    async def perform(self, request: Request) -> Completion:
        assert request.key is not None, "a register operation must have a key"
        match request.f:
            case "read":
                completion, _ = await self._send(request, "GET", None, {})
            case "write" | "delete":
                completion = await self._write(request, request.value, {})
            case "cas":
                completion = await self._compare_and_set(request)
            case _:
                raise ValueError(f"a register has no operation {request.f!r}")
        if completion.type is not OpType.OK and completion.error != MISMATCH:
            self._nodes.move_on()
        return completion

    async def reconnect(self) -> None:
        await self._http.aclose()
        self._http = self._open_http()
        self._new_session()

    async def close(self) -> None:
        await self._http.aclose()

    async def _compare_and_set(self, request: Request) -> Completion:
        """Read the key, then write with If-Match so that the server rejects a changed version."""
        old, new = request.value
        seen, version = await self._send(request, "GET", None, {})
        if seen.type is not OpType.OK:
            # Nothing was written yet, so the operation definitely failed.
            return replace(seen, type=OpType.FAIL)
        if not self._payload.stands_for(seen.value, old):
            return Completion(type=OpType.FAIL, error=MISMATCH, node=seen.node)
        # The server has no conditional writes. This is a definite failure, but not a mismatch.
        if not version or not self._compares:
            return Completion(type=OpType.FAIL, error=NO_VERSION, node=seen.node)
        return await self._write(request, new, {"If-Match": version})

    async def _write(self, request: Request, value: Json, headers: Mapping[str, str]) -> Completion:
        if self._sessions:
            self._sequence += 1
            headers = {**headers, **kv_api.session_headers(self._session_id, self._sequence)}
        method, content = ("DELETE", None) if request.f == "delete" else ("PUT", self._payload.written(value))
        now = asyncio.get_running_loop().time
        began = now()
        completion, _ = await self._send(request, method, content, headers)
        for retry in range(1, ATTEMPTS if self._sessions else 1):
            if completion.type is not OpType.INFO:
                break
            if self._retry_pause_s:
                await asyncio.sleep(began + retry * self._retry_pause_s - now())
            self._nodes.move_on()
            again, _ = await self._send(request, method, content, headers)
            # If the retry is rejected, the outcome stays unknown, because the first attempt may still be in flight.
            completion = completion if again.type is OpType.FAIL and again.error != MISMATCH else again
        return completion

    async def _send(
        self, request: Request, method: str, content: bytes | None, headers: Mapping[str, str]
    ) -> tuple[Completion, str]:
        """Make one attempt. Return its outcome, and the key's version (its ETag) or "" unless a value was read."""
        at = self._nodes.pick(request.node)
        exchanges = Exchanges(self._http, self._nodes.endpoints)
        try:
            response = await kv_api.send(
                exchanges,
                method,
                f"{at.http}",
                request.key or "",
                parameters={"timeout_ms": str(SERVER_TIMEOUT_MS)},
                content=content,
                headers={**at.http_headers, **headers},
                timeout_s=self._timeout_s,
            )
        except (TimeoutError, httpx.HTTPError) as error:
            cause = error if isinstance(error, httpx.HTTPError) else httpx.ReadTimeout("the response timed out")
            return after_exception(request.f, cause, node=exchanges.redirected_to or at.id), ""
        if exchanges.redirected_to and request.node is None:
            self._nodes.follow_redirect(exchanges.redirected_to)
        node = exchanges.redirected_to or at.id
        match method, response.status_code:
            case "GET", 200:
                value = self._payload.read(response.content)
                return Completion(type=OpType.OK, value=value, node=node), response.headers.get("etag", "")
            case "GET", 404:
                return Completion(type=OpType.OK, node=node), ""
            case "PUT" | "DELETE", 200 | 201 | 204:  # RFC 9110, 9.3.4
                return Completion(type=OpType.OK, value=request.value, node=node), ""
            case "PUT" | "DELETE", 412:
                return Completion(type=OpType.FAIL, error=MISMATCH, node=node), ""
        text, definite = kv_api.read_error(response)
        definite |= response.status_code in REFUSALS
        completion = error_completion(request.f, definite=definite, error=f"node {node}: {text}")
        return replace(completion, http_status=response.status_code, is_refusal=True, failed_at=node), ""

    def _new_session(self) -> None:
        self._session_id = f"seatrial-{self._rng.bytes(8).hex()}"
        self._sequence = 0
