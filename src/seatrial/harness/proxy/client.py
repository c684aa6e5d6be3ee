"""An asyncio client for the Toxiproxy API. It works with both the built-in proxy and a real Toxiproxy.

Every request has a deadline, and a rejected request raises `ProxyError` with the server's message. To cut a link, the
client uses the built-in proxy's `hold` toxic, or on a real Toxiproxy a `timeout` toxic of 0 ms.
"""

from __future__ import annotations

import asyncio
import json
import ssl
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote

import httpx

from seatrial.inputs.addresses import parse_address

REQUEST_TIMEOUT_SECONDS = 30.0  # responses take milliseconds, except on an overloaded host
_UNUSED_TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)


class ProxyError(Exception):
    """The proxy server rejected a request or was unreachable.

    `status` is the HTTP status, or None if there was no response. `definite` means that the request changed nothing.
    """

    def __init__(self, message: str, *, status: int | None, definite: bool) -> None:
        super().__init__(message)
        self.status = status
        self.definite = definite


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerVersion:
    """The server's version. `ours` means the built-in proxy, which has the extensions."""

    version: str
    ours: bool


class ProxyClient:
    """A client for one server. Tasks can share it, because each request uses its own connection."""

    def __init__(self, address: str, *, timeout: float = REQUEST_TIMEOUT_SECONDS) -> None:
        """Create a client for `host:port`, with or without `http://`. `timeout` is in seconds per request."""
        self.address = address.removeprefix("http://").rstrip("/")
        try:
            parse_address(self.address, strict=False)
        except ValueError:
            raise ValueError(f"address of a proxy server must be host:port, not {address!r}") from None
        self._timeout = timeout
        self._version: ServerVersion | None = None

    async def version(self) -> ServerVersion:
        """Return the server's version, which is cached after the first request."""
        if self._version is None:
            shown = await self._ask("GET", "/version")
            self._version = ServerVersion(version=shown["version"], ours=shown.get("server") == "seatrial")
        return self._version

    async def wait_until_ready(self, timeout: float) -> ServerVersion:
        """Poll until the server responds. After `timeout` seconds, raise ProxyError with the last error."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout
        while True:
            try:
                return await self.version()
            except ProxyError as error:
                if loop.time() >= deadline:
                    message = f"proxy server not ready after {timeout} s; last seen: {error}"
                    raise ProxyError(message, status=error.status, definite=True) from error
            await asyncio.sleep(0.01)

    async def create(self, name: str, listen: str, upstream: str, *, enabled: bool = True) -> dict[str, Any]:
        """Create a proxy and return the server's view of it.

        `listen` may have port 0, and the result has the real one.
        """
        body = {"name": name, "listen": listen, "upstream": upstream, "enabled": enabled}
        return await self._object("POST", "/proxies", body)

    async def populate(self, proxies: Iterable[Mapping[str, Any]]) -> list[dict[str, Any]]:
        """Create or replace many proxies at once. One that already matches is kept with its toxics."""
        shown = await self._object("POST", "/populate", list(proxies))
        return list(shown["proxies"] or [])

    async def proxies(self) -> dict[str, dict[str, Any]]:
        return await self._object("GET", "/proxies")

    async def proxy(self, name: str) -> dict[str, Any]:
        return await self._object("GET", _path(name))

    async def update(self, name: str, **changes: Any) -> dict[str, Any]:
        """Change `listen`, `upstream` or `enabled`. This uses POST, which every Toxiproxy version accepts."""
        return await self._object("POST", _path(name), changes)

    async def enable(self, name: str) -> None:
        await self.update(name, enabled=True)

    async def disable(self, name: str) -> None:
        """Stop listening and close all connections."""
        await self.update(name, enabled=False)

    async def delete(self, name: str) -> None:
        await self._ask("DELETE", _path(name))

    async def reset(self) -> None:
        """Enable all proxies and remove all toxics."""
        await self._ask("POST", "/reset")

    async def toxics(self, proxy: str) -> list[dict[str, Any]]:
        return list(await self._ask("GET", _path(proxy, "toxics")))

    async def add_toxic(
        self,
        proxy: str,
        type: str,
        stream: str,
        attributes: Mapping[str, float] | None = None,
        *,
        name: str | None = None,
        toxicity: float = 1.0,
        caller: str | None = None,
    ) -> dict[str, Any]:
        """Add a toxic, and return it as the server reports it, including its `name`.

        `caller` restricts the toxic to the connections that one node has opened. If the server ignores `caller` or an
        attribute, the fault would differ from the requested one. The toxic is then removed and ProxyError is raised.
        """
        wanted: dict[str, Any] = dict(attributes or {})
        body: dict[str, Any] = {"type": type, "stream": stream, "attributes": wanted, "toxicity": toxicity}
        if name is not None:
            body["name"] = name
        if caller is not None:
            body["caller"] = caller
        shown = await self._object("POST", _path(proxy, "toxics"), body)
        ignored = sorted(key for key in wanted if key not in shown["attributes"])
        if caller is not None and "caller" not in shown:
            ignored.append("caller")
        if ignored:
            await self.remove_toxic(proxy, shown["name"])
            message = f"{self.address} does not support {', '.join(ignored)} in toxic {type}; the toxic was removed"
            raise ProxyError(message, status=200, definite=True)
        return shown

    async def update_toxic(
        self, proxy: str, name: str, attributes: Mapping[str, float], *, toxicity: float | None = None
    ) -> dict[str, Any]:
        body: dict[str, Any] = {"attributes": dict(attributes)}
        if toxicity is not None:
            body["toxicity"] = toxicity
        return await self._object("POST", _path(proxy, "toxics", name), body)

    async def remove_toxic(self, proxy: str, name: str) -> None:
        await self._ask("DELETE", _path(proxy, "toxics", name))

    async def cut(self, proxy: str, stream: str, *, name: str, caller: str | None = None) -> dict[str, Any]:
        """Block one direction until `remove_toxic(proxy, name)`.

        The built-in proxy holds the bytes and delivers them then. A real Toxiproxy drops them and closes the affected
        connections, so TCP connections do not survive its cut.
        """
        type_name = "hold" if (await self.version()).ours else "timeout"
        attributes = {} if type_name == "hold" else {"timeout": 0}
        return await self.add_toxic(proxy, type_name, stream, attributes, name=name, caller=caller)

    async def reset_connections(self, proxy: str, *, caller: str | None = None) -> int:
        """Reset a proxy's open connections, and return how many were reset. Built-in proxy only.

        If `caller` is given, reset only the connections that the node of that name has opened.
        """
        body = {} if caller is None else {"caller": caller}
        return int((await self._object("POST", _path(proxy, "reset_connections"), body))["reset"])

    async def set_refusing(self, proxy: str, refusing: bool) -> None:
        """Make a proxy refuse new connections, or accept them again. Built-in proxy only.

        The proxy also accepts them again as soon as its upstream is listening.
        """
        await self._ask("POST", _path(proxy, "refuse" if refusing else "accept"))

    async def set_callers(self, pids: Mapping[str, Iterable[int]]) -> int:
        """Register the pids of all nodes by name, so that the proxy can identify the node that opened a connection.

        Call this again after every restart of a node. Returns the number of open connections that are now attributed to
        a different node. Built-in proxy only.
        """
        body = {name: list(those) for name, those in pids.items()}
        return int((await self._object("PUT", "/callers", body))["found"])

    async def counters(self, proxy: str) -> dict[str, Any]:
        """Return the proxy's counters (see `counters`). A real Toxiproxy has none, so the result is empty."""
        shown: dict[str, Any] = (await self.proxy(proxy)).get("counters", {})
        return shown

    async def follow(self, proxies: Iterable[str]) -> None:
        """Log the traffic of these proxies from their next connection on. Built-in proxy only."""
        await self._exchange("PUT", "/segments", list(proxies))

    async def segments(self, *, since: int = 0) -> tuple[int, list[list[Any]]]:
        """Return the traffic log's latest sequence number, and its entries after the sequence number `since`.

        Each entry records when a chunk of data arrived at a proxy and when it left. Built-in proxy only.
        """
        told = await self._object("GET", f"/segments?since={since}")
        return int(told["last"]), told["segments"]

    async def events(self, *, since: int = 0) -> list[dict[str, Any]]:
        """Return the events after sequence number `since`, oldest first. Built-in proxy only."""
        _, body = await self._exchange("GET", f"/events?since={since}", None)
        return [json.loads(line) for line in body.splitlines()]

    async def metrics(self) -> str:
        _, body = await self._exchange("GET", "/metrics", None)
        return body.decode()

    async def _object(self, method: str, path: str, body: object = None) -> dict[str, Any]:
        shown = await self._ask(method, path, body)
        if not isinstance(shown, dict):
            raise ProxyError(
                f"{method} {path}: the response is not a JSON object: {shown!r:.200}", status=200, definite=False
            )
        return shown

    async def _ask(self, method: str, path: str, body: object = None) -> Any:
        status, answer = await self._exchange(method, path, body)
        if status == 204 or not answer:
            return None
        try:
            return json.loads(answer)
        except ValueError:
            message = f"{method} {path}: the response is not JSON: {answer[:200]!r}"
            raise ProxyError(message, status=status, definite=False) from None

    async def _exchange(self, method: str, path: str, body: object) -> tuple[int, bytes]:
        try:
            # The transport is used directly and without TLS, because creating a full client takes milliseconds.
            async with asyncio.timeout(self._timeout), httpx.AsyncHTTPTransport(verify=_UNUSED_TLS) as transport:
                sent = httpx.Request(method, f"http://{self.address}{path}", json=body)
                response = await transport.handle_async_request(sent)
                status, answer = response.status_code, await response.aread()
        except TimeoutError:
            message = f"{method} {path}: no response from {self.address} within {self._timeout} s"
            raise ProxyError(message, status=None, definite=False) from None
        except httpx.HTTPError as error:
            message = f"{method} {path}: cannot reach {self.address}: {error}"
            raise ProxyError(message, status=None, definite=isinstance(error, httpx.ConnectError)) from error
        if status >= 400:
            raise ProxyError(f"{method} {path}: {status} {_reason(answer)}", status=status, definite=status < 500)
        return status, answer


def _path(*parts: str) -> str:
    return "/proxies/" + "/".join(quote(part, safe="") for part in parts)


def _reason(answer: bytes) -> str:
    """Return the message from Toxiproxy's error body, or else the raw body."""
    try:
        return str(json.loads(answer)["error"])
    except (ValueError, KeyError, TypeError):
        return answer.decode(errors="replace").strip()
