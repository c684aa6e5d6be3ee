"""Requests to etcd's JSON gateway for keys, ranges and transactions, and the classification of its errors.

In protobuf's JSON mapping, 64-bit integers are strings and fields with default values are omitted. A missing
`succeeded` is therefore false, and a missing `value` is empty.

Source: etcd's `rpc.proto` (KV service) as served under /v3 by its grpc-gateway.
"""

from __future__ import annotations

import asyncio
from base64 import b64decode, b64encode
from typing import Any

import httpx

from seatrial.harness.workloads.bad_answers import UNREADABLE, describe
from seatrial.harness.workloads.base import Completion
from seatrial.harness.workloads.http_outcomes import error_completion
from seatrial.history import Json

EXCHANGE_S = 2.0
COMPARISONS = 8
INVALID_ARGUMENT, RESOURCE_EXHAUSTED, UNAUTHENTICATED = 3, 8, 16  # gRPC codes
# This is the only RESOURCE_EXHAUSTED error that is always returned before the request enters Raft. A member over its
# quota returns "database space exceeded" even for a put that it has just applied (`quotaApplierV3.Put`).
TOO_MANY_REQUESTS = "etcdserver: too many requests"


class EtcdError(Exception):
    """The gateway returned an error.

    `definite` means that the request had no effect. `passing` means that a retry may succeed.
    """

    def __init__(self, message: str, *, definite: bool, passing: bool = True) -> None:
        super().__init__(message)
        self.definite = definite
        self.passing = passing

    def completion(self, f: str, *, node: int) -> Completion:
        return error_completion(f, definite=self.definite, error=f"node {node}: {self}")


def encode(text: str) -> str:
    return b64encode(text.encode()).decode()


def decode(text: str) -> str:
    return b64decode(text).decode("utf-8", "replace")


def put_of(key: str, value: Json) -> Json:
    """Return a put operation for a transaction."""
    return {"requestPut": {"key": encode(key), "value": encode(str(value))}}


async def post(
    http: httpx.AsyncClient, base: str, path: str, body: Json, *, exchange_s: float = EXCHANGE_S
) -> dict[str, Any]:
    """Send one request. Raises httpx.HTTPError if there is no response, or EtcdError for an error response."""
    try:
        async with asyncio.timeout(exchange_s):
            response = await http.post(f"{base}/v3/{path}", json=body)
    except TimeoutError as error:
        raise httpx.ReadTimeout("the response timed out") from error
    try:
        answer = response.json()
    except ValueError as error:
        raise EtcdError(f"the response (HTTP status {response.status_code}) is not JSON", definite=False) from error
    if response.status_code != 200 or not isinstance(answer, dict):
        code = answer.get("code") if isinstance(answer, dict) else None
        message = answer.get("message") or answer.get("error") if isinstance(answer, dict) else answer
        refused = code in (INVALID_ARGUMENT, UNAUTHENTICATED)
        busy = code == RESOURCE_EXHAUSTED and message == TOO_MANY_REQUESTS
        raise EtcdError(f"{message}", definite=refused or busy, passing=not refused)
    return answer


async def read_range(http: httpx.AsyncClient, base: str, first: str, end: str | None = None) -> dict[str, str]:
    """Read one key, or the keys in [first, end), linearizably."""
    body = {"key": encode(first)} | ({"range_end": encode(end)} if end is not None else {})
    answer = await post(http, base, "kv/range", body)
    try:
        return {decode(kv["key"]): decode(kv.get("value", "")) for kv in answer.get("kvs", ())}
    except UNREADABLE as error:
        raise EtcdError(describe("kv/range", error), definite=False) from error


async def transact(
    http: httpx.AsyncClient, base: str, *, compare: Json, success: Json, exchange_s: float = EXCHANGE_S
) -> bool:
    """Run a transaction and return whether its comparisons held, in which case `success` was applied."""
    answer = await post(http, base, "kv/txn", {"compare": compare, "success": success}, exchange_s=exchange_s)
    return answer.get("succeeded") is True


async def put_if_all_exist(http: httpx.AsyncClient, base: str, key: str, value: Json, first: str, end: str) -> bool:
    """Put `key` if every key in the range [first, end) has a VERSION above 0, and return whether it was put.

    This is one transaction. It repeats the comparison several times, so that etcd is slow to apply it.
    """
    compare = {
        "key": encode(first),
        "range_end": encode(end),
        "target": "VERSION",
        "result": "GREATER",
        "version": "0",
    }
    return await transact(http, base, compare=COMPARISONS * [compare], success=[put_of(key, value)])
