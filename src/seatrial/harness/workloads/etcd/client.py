"""An etcd client that uses the JSON gateway, with a register per key and transactions that compare a key range.

Invariant: a transaction whose comparison failed changed nothing. A write without a response is `info`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import httpx

from seatrial.harness.workloads.base import Completion, Request
from seatrial.harness.workloads.etcd.gateway import (
    EtcdError,
    encode,
    post,
    put_if_all_exist,
    put_of,
    read_range,
    transact,
)
from seatrial.harness.workloads.http_outcomes import after_exception, open_client
from seatrial.harness.workloads.kv_client import MISMATCH
from seatrial.harness.workloads.node_choice import NodeChoice
from seatrial.history import Json, OpType

FILLED = "0"  # The value that setup writes. No client writes it, so it stands for "never written".
MISSING = "missing"  # The result of reading a key that setup wrote but that no longer exists.


class EtcdClient:
    """A register client for etcd.

    By default, writes are plain puts and a missing key reads as None.

    `filled` is a key range (first key, end) whose keys were all set to the placeholder value FILLED during setup. If it
    is given, each write is a transaction that first compares the VERSION of every key in the range. The placeholder
    reads as None.

    With `returns_text`, a read does not convert its value to a number.
    """

    def __init__(
        self,
        nodes: NodeChoice,
        *,
        filled: tuple[str, str] | None = None,
        open_http: Callable[[], Any] = open_client,
        returns_text: bool = False,
    ) -> None:
        self._returns_text = returns_text
        self._open_http = open_http
        self._nodes = nodes
        self._filled = filled
        self._http = self._open_http()

    async def perform(self, request: Request) -> Completion:
        endpoint = self._nodes.pick(request.node)
        try:
            completion = await self._perform(request, endpoint.http or "", endpoint.node)
        except httpx.HTTPError as error:
            completion = after_exception(request.f, error, node=endpoint.node)
        except EtcdError as error:
            completion = error.completion(request.f, node=endpoint.node)
        if completion.type is not OpType.OK and completion.error != MISMATCH:
            await self._leave()
        return completion

    async def _leave(self) -> None:
        """Send the next request to another node."""
        self._nodes.move_on()

    async def reconnect(self) -> None:
        await self._http.aclose()
        self._http = self._open_http()

    async def close(self) -> None:
        await self._http.aclose()

    async def _perform(self, request: Request, base: str, node: int) -> Completion:
        key, applied = request.key or "", True
        match request.f:
            case "read" if request.keys:
                span = self._filled or (min(request.keys), f"{max(request.keys)}\0")
                found = await read_range(self._http, base, *span)
                return Completion(type=OpType.OK, value={k: self._value(found.get(k)) for k in request.keys}, node=node)
            case "read":
                found = await read_range(self._http, base, key)
                return Completion(type=OpType.OK, value=self._value(found.get(key)), node=node)
            case "write" if self._filled is not None:
                applied = await put_if_all_exist(self._http, base, key, request.value, *self._filled)
            case "write":
                await post(self._http, base, "kv/put", put_of(key, request.value)["requestPut"])
            case "delete":
                await post(self._http, base, "kv/deleterange", {"key": encode(key)})
            case "cas":
                old, new = request.value
                compare = [{"key": encode(key), "target": "VALUE", "result": "EQUAL", "value": encode(str(old))}]
                applied = await transact(self._http, base, compare=compare, success=[put_of(key, new)])
            case _:
                raise ValueError(f"a register has no operation {request.f!r}")
        if not applied:
            return Completion(type=OpType.FAIL, error=MISMATCH, node=node)
        return Completion(type=OpType.OK, value=request.value, node=node)

    def _value(self, text: str | None) -> Json:
        if self._filled is not None:
            if text is None:
                return MISSING
            if text == FILLED:
                return None
        is_number = text is not None and not self._returns_text and text.rstrip(" ").isdigit()
        return int(text or "") if is_number else text
