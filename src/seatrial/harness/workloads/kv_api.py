"""One attempt at a request to the key-value HTTP API (`/api/v1/kv/{key}`), shared by workloads and scenarios."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote


async def send(
    http: Any,
    method: str,
    base: str,
    key: str,
    *,
    parameters: Mapping[str, str],
    content: bytes | None,
    headers: Mapping[str, str],
    timeout_s: float,
) -> Any:
    """Send one request and return its response. Raises TimeoutError or httpx.HTTPError."""
    # httpx limits each wait for a byte, so a response that trickles in needs a limit on the whole exchange.
    async with asyncio.timeout(timeout_s):
        url = f"{base}/api/v1/kv/{quote(key, safe='')}"
        return await http.request(method, url, params=parameters, content=content, headers=dict(headers))


NO_VERSION = "the node sends no version (ETag), or ignores If-Match, so compare-and-set is impossible"


def session_headers(client_id: str, sequence: int) -> dict[str, str]:
    """Return the headers under which the server applies a write at most once."""
    return {"Seatrial-Client-Id": client_id, "Seatrial-Sequence": str(sequence)}


def read_error(response: Any) -> tuple[str, bool]:
    """Return the text of an error response, and whether its body states that the request had no effect."""
    try:
        body = response.json()
    except ValueError:
        body = None
    fields = body if isinstance(body, dict) else {}
    return f"HTTP {response.status_code} {fields.get('error', '')}".rstrip(), fields.get("definite") is True
