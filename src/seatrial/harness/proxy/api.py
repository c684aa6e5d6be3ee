"""The HTTP API: the routes of Toxiproxy v2.12, and extensions.

These routes have Toxiproxy's status codes, JSON shapes and error bodies (a bare JSON list for `populate`):

    POST /reset 204 · GET /version · GET /metrics · GET|POST /proxies · POST /populate 201
    GET|POST|PATCH|DELETE /proxies/{proxy} · GET|POST /proxies/{proxy}/toxics
    GET|POST|PATCH|DELETE /proxies/{proxy}/toxics/{toxic}

Extensions:

    GET /proxies, /proxies/{proxy}             an extra field, `counters`; a toxic's counters outlive it
    POST /proxies/{proxy}/toxics               `caller` restricts the toxic to that caller's connections; extra
                                               types: hold, clog, stall, corrupt, half_open
    POST /proxies/{proxy}/reset_connections    RST live connections; body {} or {"caller": "n1"}; returns {"reset": N}
    PUT|DELETE /proxies/{proxy}/watch_commits  start or stop counting a database's commits in `counters`
    GET|PUT /callers                           {"n1": [pid, ...] or pid, ...}: each caller's processes; replaces all
    GET|PUT /segments?since=N                  when bytes arrived and left, for the proxies listed by PUT
    GET /events?since=N&limit=M                the event log as JSON Lines, after sequence number N
    GET /version                               an extra field, `server`: "seatrial"
    POST /proxies, /populate, --config         `toxics`: a list as in GET, active from the first connection
    POST /proxies/{proxy}/toxics               an attribute may also be given next to `attributes`

Differences from Toxiproxy:
- An unknown key or attribute gives 400 with the valid names. Toxiproxy returns 200 and omits the fault.
- /populate also enables or disables an existing proxy if the request says so.
- Error bodies are application/json. Toxiproxy's Go runtime overrides its header with text/plain.
- /metrics needs no flag.
- An upstream that is not host:port is rejected immediately instead of on first use.

A User-Agent that starts with `Mozilla/` gets 403, so that no web page can drive this API.
"""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any
from urllib.parse import parse_qs, unquote

from seatrial import __version__
from seatrial.harness.proxy.errors import ApiError, bad_request_body
from seatrial.harness.proxy.http_server import Request, Response
from seatrial.harness.proxy.json_bodies import fields_of, read_field
from seatrial.harness.proxy.proxy import Proxy
from seatrial.harness.proxy.registry import Registry
from seatrial.harness.proxy.toxic_types import toxic_from_json
from seatrial.http_guard import cross_site_error

TOXIPROXY_VERSION = "2.12.0"
TEXT = "text/plain; charset=utf-8"
NOT_FOUND = Response(status=404, body=b"404 page not found\n", content_type=TEXT)
METHOD_NOT_ALLOWED = Response(status=405)
NO_CONTENT = Response(status=204)


class Api:
    """The request router. Pass `handle` to an HTTP server. `runtime_metrics` adds process metrics to /metrics."""

    def __init__(self, registry: Registry, *, runtime_metrics: bool = False) -> None:
        self._registry = registry
        self._requests = 0
        self.on_loopback = False  # Whether the server listens on a loopback address. It is set once the server listens.
        self._runtime_metrics = runtime_metrics

    async def handle(self, request: Request) -> Response:
        """Return the response with a request ID header, as Toxiproxy does."""
        self._requests += 1
        response = await self._answer(request)
        return replace(response, headers=(f"X-Toxiproxy-Request-Id: {self._requests:020d}",))

    async def _answer(self, request: Request) -> Response:
        if request.headers.get("user-agent", "").startswith("Mozilla/"):
            return Response(status=403, body=b"User agent not allowed\n", content_type=TEXT)
        host, origin = request.headers.get("host"), request.headers.get("origin")
        if rejection := cross_site_error(request.method, host, origin, loopback_only=self.on_loopback):
            return Response(status=403, body=f"{rejection}\n".encode(), content_type=TEXT)
        parts = [unquote(part) for part in request.target.partition("?")[0].split("/")[1:]]
        if "" in parts:
            return NOT_FOUND
        try:
            if parts[:1] == ["proxies"]:
                return await self._route_proxies(request, parts[1:])
            return await self._route(request, parts)
        except ApiError as error:
            return answer(error.status, error_json(error))

    async def _route(self, request: Request, parts: list[str]) -> Response:
        registry, query = self._registry, parse_qs(request.target.partition("?")[2])
        match request.method, *parts:
            case "POST", "reset":
                await registry.reset()
            case "GET", "version":
                shown = {"version": TOXIPROXY_VERSION, "server": "seatrial", "seatrial_version": __version__}
                return answer(200, shown)
            case "GET", "metrics":
                # Imported on first use, because the library would take a third of the server's startup time.
                from seatrial.harness.proxy.metrics import exposition

                body, content_type = exposition(registry, runtime=self._runtime_metrics)
                return Response(status=200, body=body, content_type=content_type)
            case "POST", "populate":
                return await self._populate(request)
            case "GET", "events":
                events = registry.events.since(read_number(query, "since") or 0, read_number(query, "limit"))
                body = "".join(json.dumps(event) + "\n" for event in events).encode()
                return Response(status=200, body=body, content_type="application/x-ndjson")
            case "GET", "segments":
                last, segments = registry.segments.since(read_number(query, "since") or 0)
                return answer(200, {"last": last, "segments": segments})
            case "PUT", "segments":  # The change applies only to new connections.
                names = read_json(request)
                if not isinstance(names, list) or not all(isinstance(name, str) for name in names):
                    raise bad_request_body('expected a list of proxy names, such as ["1-2"]')
                registry.segments.followed = frozenset(names)
            case "GET", "callers":
                return answer(200, {"callers": registry.callers.as_json()})
            case "PUT", "callers":
                found = registry.set_callers(read_json(request))
                return answer(200, {"callers": registry.callers.as_json(), "found": found})
            case _, "filters", number if number.isdecimal():
                return await self._filter(request, int(number))
            case _, "reset" | "version" | "metrics" | "populate" | "events" | "segments" | "callers":
                return METHOD_NOT_ALLOWED
            case _:
                return NOT_FOUND
        return NO_CONTENT

    async def _route_proxies(self, request: Request, parts: list[str]) -> Response:
        """Serve a path below /proxies. An unknown proxy or toxic is reported before an invalid body."""
        registry, get = self._registry, self._registry.get
        match request.method, parts:
            case "GET", []:
                return answer(200, {name: proxy.as_json() for name, proxy in registry.proxies.items()})
            case "POST", []:
                return answer(201, (await registry.create(read_json(request))).as_json())
            case "GET", [name]:
                return answer(200, get(name).as_json())
            case "POST" | "PATCH", [name]:
                return answer(200, (await registry.update(get(name), read_json(request))).as_json())
            case "DELETE", [name]:
                registry.delete(name)
            case "POST", [name, "reset_connections"]:
                proxy, body = get(name), fields_of(read_json(request), ("caller",)) if request.body else {}
                return answer(200, {"reset": proxy.reset_connections(read_field(body, "caller", "") or None)})
            case "POST", [name, "refuse"]:
                get(name).refuse()
            case "POST", [name, "accept"]:
                get(name).accept()
            case "PUT" | "DELETE", [name, "watch_commits"]:
                get(name).watch_commits(is_on=request.method == "PUT")
            case "GET", [name, "toxics"]:
                return answer(200, get(name).as_json()["toxics"])
            case "POST", [name, "toxics"]:
                return answer(200, get(name).add_toxic(toxic_from_json(read_json(request))).as_json())
            case "GET", [name, "toxics", toxic]:
                return answer(200, get(name).toxic(toxic).as_json())
            case "POST" | "PATCH", [name, "toxics", toxic]:
                return answer(200, get(name).update_toxic(get(name).toxic(toxic), read_json(request)).as_json())
            case "DELETE", [name, "toxics", toxic]:
                get(name).remove_toxics([get(name).toxic(toxic)])
            case _, [] | [_] | [_, "reset_connections" | "refuse" | "accept" | "toxics"] | [_, "toxics", _]:
                return METHOD_NOT_ALLOWED
            case _:
                return NOT_FOUND
        return NO_CONTENT

    async def _filter(self, request: Request, number: int) -> Response:
        """Attach, read or detach a message filter. Only a server that the harness has started has them."""
        if (messages := self._registry.messages) is None:
            return NOT_FOUND
        match request.method:
            case "PUT":
                await messages.attach(number, read_json(request))
                return answer(200, messages.report(number))
            case "GET":
                return answer(200, messages.report(number))
            case "DELETE":
                return answer(200, messages.detach(number))
        return METHOD_NOT_ALLOWED

    async def _populate(self, request: Request) -> Response:
        done: list[Proxy] = []
        try:
            await self._registry.populate(read_json(request), done.append)
        except ApiError as error:
            return answer(error.status, error_json(error) | {"proxies": [proxy.as_json() for proxy in done]})
        return answer(201, {"proxies": [proxy.as_json() for proxy in done]})


def answer(status: int, value: object) -> Response:
    return Response(status=status, body=json.dumps(value).encode() + b"\n")


def error_json(error: ApiError) -> dict[str, Any]:
    return {"error": str(error), "status": error.status}


def read_json(request: Request) -> object:
    """Return the first JSON value of the body. Like Go's decoder, this ignores whatever follows it."""
    try:
        text = request.body.decode().lstrip()
        if not text:
            raise bad_request_body("EOF")
        value: object = json.JSONDecoder().raw_decode(text)[0]
    except UnicodeDecodeError as error:
        raise bad_request_body(f"not UTF-8: {error.reason} at byte {error.start}") from None
    except (json.JSONDecodeError, RecursionError) as error:
        raise bad_request_body(f"not JSON: {error}") from None
    return value


def read_number(query: dict[str, list[str]], key: str) -> int | None:
    if key not in query:
        return None
    text = query[key][-1]
    if not text.isascii() or not text.isdigit():
        raise ApiError(f"query parameter {key} must be a whole number, not {text!r}", 400)
    return int(text)
