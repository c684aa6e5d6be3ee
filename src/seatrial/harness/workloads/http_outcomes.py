"""Classifies a failed HTTP exchange as `fail` or `info`.

Invariant: a write is `fail` only if the request cannot have reached a server or the server reports that it did nothing.
Otherwise it is `info`. A failed read has no effect, so it is always `fail`.
"""

from __future__ import annotations

import ssl
from dataclasses import replace
from functools import cache

import httpx

from seatrial.harness.workloads.base import Completion
from seatrial.history import OpType

# Raised before any byte of the request is sent. httpx does not retry by default.
NEVER_SENT = (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout, httpx.UnsupportedProtocol)
DISCONNECTED = (httpx.RemoteProtocolError, httpx.ReadError)
READ_ONLY = frozenset({"read", "final-read", "watch"})
# Statuses that reject the request itself. 404 and 409 are excluded because they may describe the key after the request.
# 408, 429 and 5xx are excluded because proxies return them for forwarded requests. Redirects are excluded too.
REFUSALS = frozenset({400, 401, 403, 405, 411, 413, 414})

CONNECT_S = 0.5
ANSWER_S = 1.5


@cache
def _certificates() -> ssl.SSLContext:
    """Return the shared TLS context. Loading certificates blocks the event loop for tens of milliseconds."""
    return ssl.create_default_context()


def open_client(answer_s: float | None = ANSWER_S) -> httpx.AsyncClient:
    """Return a client with the response timeout `answer_s` (None for none), no retries and no environment proxy.

    Connections are never reused. HTTP has no request IDs, so a surplus response would be mistaken for the response to
    the next request.
    """
    return httpx.AsyncClient(
        verify=_certificates(),
        timeout=httpx.Timeout(answer_s, connect=CONNECT_S),
        limits=httpx.Limits(max_connections=16, max_keepalive_connections=0),
        trust_env=False,
    )


def after_exception(f: str, error: httpx.HTTPError, *, node: int) -> Completion:
    """Return the completion of an operation whose exchange with `node` raised an error."""
    never_sent = isinstance(error, NEVER_SENT)
    text = f"node {node}: {type(error).__name__}: {error}".rstrip(": ")
    completion = error_completion(f, definite=never_sent, error=text)
    return replace(completion, disconnected=isinstance(error, DISCONNECTED), failed_at=node)


def error_completion(f: str, *, definite: bool, error: str) -> Completion:
    """Return `fail` if the operation definitely had no effect, and `info` otherwise."""
    kind = OpType.FAIL if definite or f in READ_ONLY else OpType.INFO
    return Completion(type=kind, error=error)
