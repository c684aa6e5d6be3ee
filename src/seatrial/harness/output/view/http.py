"""The HTTP layer shared by the live page and the control API: static files, access checks and the socket.

Invariant: every error is the JSON object {"error"}. A web page from another site can neither call the API nor frame it.
"""

from __future__ import annotations

import asyncio
import contextlib
import hmac
import socket
from collections.abc import AsyncIterator, Iterator
from importlib.resources import files

import uvicorn
from starlette.requests import Request
from starlette.responses import HTMLResponse, Response
from starlette.routing import Route
from starlette.types import ASGIApp, Receive, Scope, Send

from seatrial.http_guard import cross_site_error
from seatrial.inputs.addresses import is_loopback, parse_address, show_address
from seatrial.socket_owners import OTHER_USER, is_own_user
from seatrial.text.surrogates import encode_json

PORTS_TRIED = 50
PAGE_HEADERS = {
    "X-Frame-Options": "DENY",
    "Content-Security-Policy": "frame-ancestors 'none'",
    "X-Content-Type-Options": "nosniff",
}
_STATIC = files("seatrial.harness.output.view").joinpath("static")
PAGE_FILES = {
    "/report.css": files("seatrial.harness.output.report").joinpath("static", "report.css"),
    "/view.css": _STATIC.joinpath("view.css"),
    "/view.js": _STATIC.joinpath("view.js"),
}


class JsonResponse(Response):
    """A response in JSON whose texts may hold lone surrogates."""

    media_type = "application/json"

    def render(self, content: object) -> bytes:
        return encode_json(content)


async def _page(request: Request) -> Response:
    return HTMLResponse(_STATIC.joinpath("view.html").read_text(), headers=PAGE_HEADERS)


async def _page_file(request: Request) -> Response:
    file = PAGE_FILES.get(request.url.path)
    if file is None:
        return refused(404, f"not found: {request.url.path}")
    kind = "text/css" if file.name.endswith(".css") else "text/javascript"
    return Response(file.read_text(), headers=PAGE_HEADERS, media_type=kind)


PAGE = [Route("/", _page), Route("/{name}.{kind}", _page_file)]


def refused(status: int, message: str) -> Response:
    return JsonResponse({"error": message}, status)


def refusal(request: Request, token: str) -> Response | None:
    """Return the error response for a request that may not be served, or None."""
    if token:
        given = request.headers.get("authorization", "").partition(" ")[2].strip()
        if not hmac.compare_digest(given.encode(), token.encode()):
            return refused(
                401, "missing or invalid token: send Authorization: Bearer TOKEN, or open the page as ADDRESS#TOKEN"
            )
    host, origin = request.headers.get("host"), request.headers.get("origin")
    error = cross_site_error(request.method, host, origin, loopback_only=not token)
    return None if error is None else refused(403, error)


def for_own_user(app: ASGIApp) -> ASGIApp:
    """Return an application that refuses the connections of this host's other users."""

    async def guarded(scope: Scope, receive: Receive, send: Send) -> None:
        if scope["client"] and is_own_user(scope["client"], scope["server"]):
            await app(scope, receive, send)
        else:
            await refused(403, f"{OTHER_USER}; to admit others, give it --control-token")(scope, receive, send)

    return guarded


def listen(address: str, token: str, option: str) -> socket.socket:
    """Return a socket that listens on `address`, or on the next free port if that port is in use.

    An address that other hosts can reach requires an access `token`. `option` is the command-line option to name in
    error messages. Raises ValueError or OSError.
    """
    try:
        host, port = parse_address(address)
    except ValueError:
        raise ValueError(f"{option} {address}: expected HOST:PORT, such as 127.0.0.1:8475") from None
    if not token and not is_loopback(host):
        raise ValueError(f"{option} {address} is reachable from other hosts, so it requires {option}-token")
    for number in range(port, min(port + PORTS_TRIED, 65536)):
        try:
            return socket.create_server((host, number), family=socket.AF_INET6 if ":" in host else socket.AF_INET)
        except OSError as error:
            last = error
    raise OSError(f"no free port at or above {address}: {last}")


def url_of(listening: socket.socket) -> str:
    host, port = listening.getsockname()[:2]
    return f"http://{show_address(host, port)}"


class _Server(uvicorn.Server):
    """A uvicorn server that leaves signal handling to the command."""

    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        yield


@contextlib.asynccontextmanager
async def served(app: ASGIApp, listening: socket.socket) -> AsyncIterator[None]:
    """Serve `app` on this socket during the block."""
    # Use h11, because Java's HTTP client offers an upgrade to HTTP/2 with each request, and uvicorn's other parser then
    # drops the body.
    config = uvicorn.Config(
        app,
        http="h11",
        ws="none",
        log_config=None,
        log_level="error",
        lifespan="off",
        timeout_graceful_shutdown=1,
        proxy_headers=False,  # A client could otherwise claim any address.
    )
    server = _Server(config)
    task = asyncio.create_task(server.serve(sockets=[listening]))
    try:
        yield
    finally:
        server.should_exit = True
        await task
