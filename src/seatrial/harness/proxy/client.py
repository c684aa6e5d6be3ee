"""An asyncio client for the parts of the proxy's API that the harness uses.

Every request has a deadline, and a rejected request raises `ProxyError` with the server's message.
"""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Iterable, Mapping
from contextlib import closing
from typing import Any
from urllib.parse import quote

from seatrial.inputs.addresses import parse_address

REQUEST_TIMEOUT_SECONDS = 30.0  # responses take milliseconds, except on an overloaded host


class ProxyError(Exception):
    """The proxy server rejected a request or was unreachable. `status` is the HTTP status of its response, if any."""

    def __init__(self, message: str, status: int | None = None) -> None:
        super().__init__(message)
        self.status = status


class ProxyClient:
    """A client for one server. Tasks can share it, because each request uses its own connection."""

    def __init__(self, address: str, *, timeout: float = REQUEST_TIMEOUT_SECONDS) -> None:
        """Create a client for `host:port`, with or without `http://`. `timeout` is in seconds per request."""
        self.address = address.removeprefix("http://").rstrip("/")
        try:
            self._host, self._port = parse_address(self.address, strict=False)
        except ValueError:
            raise ValueError(f"address of a proxy server must be host:port, not {address!r}") from None
        self._timeout = timeout

    async def check_ready(self) -> None:
        """Raise ProxyError unless the server responds."""
        await self._ask("GET", "/version")

    async def create(self, name: str, listen: str, upstream: str) -> dict[str, Any]:
        """Create a proxy and return the server's view of it. If `listen` has port 0, the result has the real one."""
        return dict(await self._ask("POST", "/proxies", {"name": name, "listen": listen, "upstream": upstream}))

    async def update(self, name: str, **changes: Any) -> None:
        """Change `listen`, `upstream` or `enabled`."""
        await self._ask("POST", _path(name), changes)

    async def populate(self, proxies: Iterable[Mapping[str, Any]]) -> list[dict[str, Any]]:
        """Create or replace many proxies at once, and return them. One that already matches is kept with its toxics."""
        return list((await self._ask("POST", "/populate", list(proxies)))["proxies"] or [])

    async def reset(self) -> None:
        """Enable all proxies and remove all toxics."""
        await self._ask("POST", "/reset")

    async def add_toxic(
        self,
        proxy: str,
        type: str,
        stream: str,
        attributes: Mapping[str, float],
        *,
        name: str,
        caller: str | None,
        toxicity: float = 1.0,
    ) -> None:
        """Add a toxic. `caller` restricts it to the connections that one node has opened."""
        body = {"name": name, "type": type, "stream": stream, "attributes": dict(attributes), "toxicity": toxicity}
        await self._ask("POST", _path(proxy, "toxics"), body | ({} if caller is None else {"caller": caller}))

    async def update_toxic(self, proxy: str, name: str, attributes: Mapping[str, float]) -> None:
        await self._ask("PATCH", _path(proxy, "toxics", name), {"attributes": dict(attributes)})

    async def remove_toxic(self, proxy: str, name: str) -> None:
        await self._ask("DELETE", _path(proxy, "toxics", name))

    async def set_refusing(self, proxy: str, refusing: bool) -> None:
        """Make a proxy refuse new connections, or accept them again, which it also does once its upstream listens."""
        await self._ask("POST", _path(proxy, "refuse" if refusing else "accept"))

    async def watch_commits(self, proxy: str, is_on: bool) -> None:
        """Start or stop counting the commits that pass a proxy with a database protocol."""
        await self._ask("PUT" if is_on else "DELETE", _path(proxy, "watch_commits"))

    async def set_callers(self, pids: Mapping[str, Iterable[int]]) -> None:
        """Register the pids of all nodes by name, so that the proxy can identify the node that opened a connection.

        Call this again after every restart of a node.
        """
        await self._ask("PUT", "/callers", {name: list(those) for name, those in pids.items()})

    async def counters(self, proxy: str) -> dict[str, Any]:
        """Return the proxy's counters (see `counters`)."""
        return dict((await self._ask("GET", _path(proxy)))["counters"])

    async def has_adopted_connections(self) -> bool:
        """Return whether a node has connected to a proxy of another node."""
        proxies = await self._ask("GET", "/proxies")
        return any(proxy["counters"]["connections_adopted"] for proxy in proxies.values())

    async def overdue_connections(self) -> int:
        """Return the number of connections that the proxies have served late because they were overloaded."""
        proxies = await self._ask("GET", "/proxies")
        return sum(proxy["counters"]["connections_overdue"] for proxy in proxies.values())

    async def message_filter(self, method: str, number: int, rule: object = None) -> Any:
        """Attach (PUT), read (GET) or detach (DELETE) a message filter, and return its report."""
        return await self._ask(method, f"/filters/{number}", rule)

    async def follow(self, proxies: Iterable[str]) -> None:
        """Log the traffic of these proxies from their next connection on."""
        await self._ask("PUT", "/segments", list(proxies))

    async def segments(self, *, since: int = 0) -> tuple[int, list[list[Any]]]:
        """Return the traffic log's latest sequence number, and its entries after the sequence number `since`.

        Each entry records when a chunk of data arrived at a proxy and when it left.
        """
        log = await self._ask("GET", f"/segments?since={since}")
        return int(log["last"]), log["segments"]

    async def _ask(self, method: str, path: str, body: object = None) -> Any:
        """Send a request, and return its JSON response, or None if the response is empty."""
        # A partition of 25 nodes takes over 600 requests, for which a general HTTP client is too slow. With HTTP/1.0,
        # the response's body is everything up to the end of the connection.
        content = b"" if body is None else json.dumps(body).encode()
        head = f"{method} {path} HTTP/1.0\r\nHost: {self.address}\r\nContent-Length: {len(content)}\r\n\r\n"
        try:
            async with asyncio.timeout(self._timeout):
                reader, writer = await asyncio.open_connection(self._host, self._port)
                with closing(writer):
                    writer.write(head.encode() + content)
                    response = await reader.read()
        except TimeoutError:
            raise ProxyError(f"{method} {path}: no response from {self.address} within {self._timeout} s") from None
        except OSError as error:
            raise ProxyError(f"{method} {path}: cannot reach {self.address}: {error}") from error
        if (found := re.match(rb"(?s)HTTP/1\.\d (\d{3}).*?\r\n\r\n", response)) is None:
            raise ProxyError(f"{method} {path}: the response from {self.address} is not HTTP: {response[:200]!r}")
        status, answer = int(found[1]), response[found.end() :]
        if status >= 400:
            raise ProxyError(f"{method} {path}: {status} {_reason(answer)}", status)
        try:
            return json.loads(answer) if answer else None
        except ValueError:
            raise ProxyError(f"{method} {path}: the response is not JSON: {answer[:200]!r}", status) from None


def _path(*parts: str) -> str:
    return "/proxies/" + "/".join(quote(part, safe="") for part in parts)


def _reason(answer: bytes) -> str:
    """Return the message from Toxiproxy's error body, or else the raw body."""
    try:
        return str(json.loads(answer)["error"])
    except (ValueError, KeyError, TypeError):
        return answer.decode(errors="replace").strip()
