"""All proxies of one server, and the API's operations on them.

The semantics are those of Toxiproxy's proxy_collection.go. A request is validated before anything is changed, as far as
that is possible without binding a port.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, TypeVar

from seatrial.env import Rng
from seatrial.harness.proxy.addresses import parse_upstream, resolve_listen
from seatrial.harness.proxy.caller_lookup import Callers
from seatrial.harness.proxy.connection import PROTOCOLS
from seatrial.harness.proxy.errors import ApiError, bad_request_body
from seatrial.harness.proxy.events import EventLog
from seatrial.harness.proxy.json_bodies import describe, fields_of, json_object, read_field
from seatrial.harness.proxy.proxy import Proxy
from seatrial.harness.proxy.routes import Route, read_route
from seatrial.harness.proxy.toxic import Toxic
from seatrial.harness.proxy.toxic_types import toxic_from_json
from seatrial.harness.proxy.traffic_log import Segments

if TYPE_CHECKING:
    from seatrial.harness.proxy.messages.sessions import MessageSessions

T = TypeVar("T")
# `counters` only appears in responses. It is ignored if a client sends it back.
FIELDS = ("name", "listen", "upstream", "enabled", "toxics", "counters", "protocol", "route")


@dataclass(frozen=True, slots=True, kw_only=True)
class ProxySpec:
    """A requested proxy. `enabled` is None if it was not given."""

    name: str
    listen: str
    upstream: str
    enabled: bool | None
    toxics: list[Toxic]
    protocol: str = ""
    route: Route | None = None


class Registry:
    """Proxies by name, in the order they were created."""

    def __init__(self, *, rng: Rng, events: EventLog, sources: Mapping[str, str]) -> None:
        self.rng = rng
        self.sources = sources
        self.events = events
        self.segments = Segments(events.clock)
        self.callers = Callers()
        self.proxies: dict[str, Proxy] = {}
        self.messages: MessageSessions | None = None
        self._by_route: dict[Route, Proxy] = {}

    def get(self, name: str) -> Proxy:
        if (proxy := self.proxies.get(name)) is None:
            raise ApiError("proxy not found", 404)
        return proxy

    async def create(self, body: object) -> Proxy:
        wanted = read_proxy(body)
        if wanted.name in self.proxies:
            raise ApiError("proxy already exists", 409)
        proxy = await self._made(wanted)
        if wanted.name in self.proxies:  # another request created it during name resolution
            proxy.stop()
            raise ApiError("proxy already exists", 409)
        self._add(proxy, wanted.toxics)
        return proxy

    async def update(self, proxy: Proxy, body: object) -> Proxy:
        """Change a proxy's `listen`, `upstream` or `enabled` field, and add any new toxics in the request.

        Toxiproxy clients send back the whole proxy as they last saw it, including its toxics. A toxic is therefore
        ignored if the proxy has, or once had, one of that name.
        """
        fields = fields_of(body, FIELDS)
        new = [toxic for toxic in read_toxics(fields) if toxic.name not in proxy.counters.toxics]
        listen_text = read_field(fields, "listen", proxy.listen)
        upstream = read_field(fields, "upstream", proxy.upstream)
        enabled = read_field(fields, "enabled", proxy.enabled)
        parse_upstream(upstream)
        if await self._differs(proxy, listen_text, upstream):
            proxy.stop()
            proxy.listen, proxy.upstream = listen_text, upstream
        await self._adjust(proxy, enabled, new)
        return proxy

    async def populate(self, body: object, completed: Callable[[Proxy], None] = lambda proxy: None) -> None:
        """Create or replace the proxies in a JSON list, and pass each to `completed`. Raises the first ApiError.

        An existing proxy keeps its connections and toxics if its listen address and upstream are unchanged. The toxics
        that the request lists for it are added or updated.
        """
        if not isinstance(body, list):
            raise bad_request_body(f"expected a JSON list of proxies, not {describe(body)}")
        for wanted in each_of(body, read_proxy, "{} at proxy {}"):
            proxy = self.proxies.get(wanted.name)
            if proxy is not None and not await self._differs(proxy, wanted.listen, wanted.upstream):
                await self._adjust(proxy, wanted.enabled, wanted.toxics)
            else:
                if proxy is not None:
                    proxy.stop()
                proxy = await self._made(wanted)
                self._add(proxy, wanted.toxics)
            completed(proxy)

    def delete(self, name: str) -> None:
        proxy = self.get(name)
        proxy.stop()
        del self.proxies[name]
        if proxy.route:
            self._by_route.pop(proxy.route, None)
        self.events.add("proxy_deleted", proxy=name, counters=proxy.counters.as_json())

    async def reset(self) -> None:
        """Enable every proxy, remove every toxic and end every message filter."""
        if self.messages:
            self.messages.end_all()
        for proxy in list(self.proxies.values()):
            await self._adjust(proxy, True, [])
            proxy.remove_toxics(proxy.toxics)

    def set_callers(self, body: object) -> int:
        """Replace the map of callers, and return the number of live connections whose caller changed."""
        pids: dict[str, list[int]] = {}
        for name, given in json_object(body).items():
            those = given if isinstance(given, list) else [given]
            if not all(isinstance(pid, int) and not isinstance(pid, bool) and pid > 0 for pid in those):
                raise bad_request_body(f"caller {name}: expected a process id or a list of process ids")
            pids[name] = those
        self.callers.replace(pids)
        self.events.add("callers_set", callers=self.callers.as_json())
        if not self.callers:
            return 0
        holders = self.callers.holders()
        return sum(proxy.identify_again(holders) for proxy in self.proxies.values())

    def close(self) -> None:
        for proxy in self.proxies.values():
            proxy.stop()
        self.callers.close()

    async def _made(self, wanted: ProxySpec) -> Proxy:
        """Create a proxy and start it unless it is disabled. It is not yet registered."""
        proxy = Proxy(
            name=wanted.name,
            listen=wanted.listen,
            upstream=wanted.upstream,
            rng=self.rng.child(f"proxy/{wanted.name}"),
            events=self.events,
            segments=self.segments,
            callers=self.callers,
            sources=self.sources,
            protocol=wanted.protocol,
            route=wanted.route,
            by_route=self._by_route,
        )
        if self.messages and self.messages.covers(wanted.route):
            proxy.messages = self.messages
        await self._adjust(proxy, wanted.enabled is not False, [])
        return proxy

    def _add(self, proxy: Proxy, toxics: list[Toxic]) -> None:
        """Register a started proxy and add its toxics.

        Call this without yielding to the event loop after the start, so that the first connection has the toxics.
        """
        self.proxies[proxy.name] = proxy
        if proxy.route:
            self._by_route[proxy.route] = proxy
        self.events.add("proxy_created", proxy=proxy.name, listen=proxy.listen, upstream=proxy.upstream)
        for toxic in toxics:
            proxy.add_toxic(toxic)

    async def _adjust(self, proxy: Proxy, enabled: bool | None, toxics: list[Toxic]) -> None:
        """Start or stop a proxy, unless `enabled` is None, and add or update these toxics."""
        if enabled is False:
            proxy.stop()
        elif enabled and not proxy.enabled:
            proxy.start(await resolve_listen(proxy.listen))
        for toxic in toxics:
            proxy.put_toxic(toxic)

    async def _differs(self, proxy: Proxy, listen_text: str, upstream: str) -> bool:
        if upstream != proxy.upstream:
            return True
        return listen_text != proxy.listen and str(await resolve_listen(listen_text)) != proxy.listen


def each_of(bodies: list[object], read: Callable[[object], T], placed: str) -> list[T]:
    """Parse each element of a JSON list with `read`, and return the results.

    If `read` raises ApiError, the element's position is added to the message. `placed` is the format string for that,
    and takes the original message and the position.
    """
    done: list[T] = []
    for number, body in enumerate(bodies, 1):
        try:
            done.append(read(body))
        except ApiError as error:
            raise ApiError(placed.format(error, number), error.status) from None
    return done


def read_proxy(body: object) -> ProxySpec:
    """Parse a proxy with its toxics. Raises ApiError."""
    fields = fields_of(body, FIELDS)
    name, upstream = read_field(fields, "name", ""), read_field(fields, "upstream", "")
    if not (name and upstream):
        raise ApiError(f"missing required field: {'upstream' if name else 'name'}", 400)
    parse_upstream(upstream)
    if (protocol := read_field(fields, "protocol", "")) not in ("", *PROTOCOLS):
        raise bad_request_body(f"protocol must be {' or '.join(PROTOCOLS)}, not {describe(protocol)}")
    return ProxySpec(
        protocol=protocol,
        route=read_route(fields.get("route")),
        name=name,
        upstream=upstream,
        listen=read_field(fields, "listen", ""),
        enabled=read_field(fields, "enabled", True) if "enabled" in fields else None,
        toxics=read_toxics(fields),
    )


def read_toxics(fields: Mapping[str, Any]) -> list[Toxic]:
    """Parse a proxy's `toxics` field. Raises ApiError."""
    given = fields.get("toxics", [])
    if not isinstance(given, list):
        raise bad_request_body(f"toxics must be a list of objects, not {describe(given)}")
    toxics = each_of(given, toxic_from_json, "{} (in toxic {})")
    if len({toxic.name for toxic in toxics}) < len(toxics):
        raise ApiError("toxic already exists", 409)
    return toxics
