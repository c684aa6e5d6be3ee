"""Helpers shared by the HTTP handlers: JSON responses, errors with a status, and body size limits.

Invariant: a rejection is definite, and its message says what to do.
"""

from __future__ import annotations

import msgspec
from starlette.responses import Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from seatrial.http_guard import cross_site_error
from seatrial.server.http.connections import BODY_BYTES_MAX


class BadRequest(Exception):
    """The request is malformed. The message says how."""


class RefusedRequest(Exception):
    """A well-formed request was rejected. `code` is the machine-readable reason."""

    def __init__(self, status: int, code: str, message: str) -> None:
        super().__init__(message)
        self.status = status
        self.code = code


def json_response(status: int, body: object, headers: dict[str, str] | None = None) -> Response:
    return Response(msgspec.json.encode(body), status, headers, media_type="application/json")


def same_site_only(app: ASGIApp, *, loopback_only: bool) -> ASGIApp:
    """Wrap `app` so that it rejects requests from web pages of other sites."""

    async def guarded(scope: Scope, receive: Receive, send: Send) -> None:
        host = origin = None
        for name, value in scope["headers"]:
            if name == b"host":
                host = value.decode("latin-1")
            elif name == b"origin":
                origin = value.decode("latin-1")
        error = cross_site_error(scope["method"], host, origin, loopback_only=loopback_only)
        handler = app if error is None else json_response(403, {"error": error, "definite": True})
        await handler(scope, receive, send)

    return guarded


def bounded_bodies(app: ASGIApp) -> ASGIApp:
    """Wrap `app` so that reading more than BODY_BYTES_MAX of a request body raises RefusedRequest."""

    async def bounded(scope: Scope, receive: Receive, send: Send) -> None:
        read = 0

        async def bounded_receive() -> Message:
            nonlocal read
            message = await receive()
            read += len(message.get("body", b""))
            if read > BODY_BYTES_MAX:
                raise RefusedRequest(413, "BODY_TOO_LARGE", f"a request body must have at most {BODY_BYTES_MAX} bytes")
            return message

        await app(scope, bounded_receive, send)

    return bounded
