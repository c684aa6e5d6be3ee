"""What every page of ours is served with: its files, who may ask, and the socket.

Rule: every error is JSON {"error"}.  A web page of somebody else's can do nothing here: what changes something comes
without an `Origin` or with our own, and without a token only to a name that is this machine's for sure.
"""

from __future__ import annotations

import asyncio
import contextlib
import hmac
import socket
from collections.abc import AsyncIterator, Iterator
from importlib.resources import files
from ipaddress import ip_address

import uvicorn
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import HTMLResponse, JSONResponse, Response
from starlette.routing import Route

PORTS_TRIED = 50
_STATIC = files("seatrial.harness.view").joinpath("static")
PAGE_FILES = {
    "/report.css": files("seatrial.harness.report").joinpath("static", "report.css"),
    "/view.css": _STATIC.joinpath("view.css"),
    "/view.js": _STATIC.joinpath("view.js"),
}


async def _page(request: Request) -> Response:
    return HTMLResponse(_STATIC.joinpath("view.html").read_text())


async def _page_file(request: Request) -> Response:
    file = PAGE_FILES.get(request.url.path)
    if file is None:
        return refused(404, f"there is no {request.url.path}")
    return Response(file.read_text(), media_type="text/css" if file.name.endswith(".css") else "text/javascript")


PAGE = [Route("/", _page), Route("/{name}.{kind}", _page_file)]


def refused(status: int, message: str) -> Response:
    return JSONResponse({"error": message}, status)


def refusal(request: Request, token: str) -> Response | None:
    """Why this request may not be answered; None where it may."""
    host = request.headers.get("host", "")
    if not token and not is_loopback(host.rpartition(":")[0] or host):
        return refused(403, f"{host} is another name than this machine gives itself: use 127.0.0.1")
    if token:
        given = request.headers.get("authorization", "").partition(" ")[2].strip()
        if not hmac.compare_digest(given.encode(), token.encode()):
            return refused(401, "send the token: Authorization: Bearer TOKEN; a page has it behind its address: #TOKEN")
    origin = request.headers.get("origin")
    if request.method != "GET" and origin not in (None, f"http://{request.headers.get('host')}"):
        return refused(403, f"a page of {origin} may not change this cluster")
    return None


def is_loopback(host: str) -> bool:
    """Whether only this machine can be meant."""
    try:
        return host == "localhost" or ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return False


def listen(address: str, token: str, option: str) -> socket.socket:
    """A socket; a port that is taken is passed over for the next that is not.

    Raises ValueError, OSError.
    """
    host, _, port = address.rpartition(":")
    if not host or not port.isdecimal():
        raise ValueError(f"{option} {address}: write HOST:PORT, such as 127.0.0.1:8475")
    if not token and not is_loopback(host):
        raise ValueError(f"{option} {address} can be reached from other machines: give a {option}-token too")
    for number in range(int(port), int(port) + PORTS_TRIED):
        try:
            return socket.create_server((host, number))
        except OSError as error:
            last = error
    raise OSError(f"no port from {address} on is free: {last}")


def url_of(listening: socket.socket) -> str:
    host, port = listening.getsockname()[:2]
    return f"http://{host}:{port}"


class _Server(uvicorn.Server):
    """Leaves signals to the command."""

    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        yield


@contextlib.asynccontextmanager
async def served(app: Starlette, listening: socket.socket) -> AsyncIterator[None]:
    """It answers on this socket, until this is left."""
    # Java's HTTP client offers HTTP/2 with each request, and uvicorn's other parser then drops the body.
    config = uvicorn.Config(
        app, http="h11", ws="none", log_config=None, log_level="error", lifespan="off", timeout_graceful_shutdown=1
    )
    server = _Server(config)
    task = asyncio.create_task(server.serve(sockets=[listening]))
    try:
        yield
    finally:
        server.should_exit = True
        await task
