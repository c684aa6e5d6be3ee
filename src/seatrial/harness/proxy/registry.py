"""All proxies of one server, and the API's operations on them.

The semantics are those of Toxiproxy's proxy_collection.go. A request is validated before anything is changed, as far as
that is possible without binding a port.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, TypeVar

from seatrial.env import Rng
from seatrial.harness.proxy.addresses import parse_upstream, resolve_listen
from seatrial.harness.proxy.caller_lookup import Callers
from seatrial.harness.proxy.connection import PROTOCOLS
from seatrial.harness.proxy.errors import (
    ApiError,
    bad_request_body,
    missing_field,
    proxy_already_exists,
    proxy_not_found,
    toxic_already_exists,
)
from seatrial.harness.proxy.events import EventLog
from seatrial.harness.proxy.json_bodies import describe, fields_of, json_object, read_boolean, read_string
from seatrial.harness.proxy.proxy import Proxy
from seatrial.harness.proxy.toxic import Toxic, toxic_from_json
from seatrial.harness.proxy.traffic_log import Segments

T = TypeVar("T")
# `counters` only appears in responses. It is ignored if a client sends it back.
FIELDS = ("name", "listen", "upstream", "enabled", "toxics", "counters", "protocol")


@dataclass(frozen=True, slots=True, kw_only=True)
class ProxySpec:
    """A requested proxy. `enabled` is None if it was not given."""

    name: str
    listen: str
    upstream: str
    enabled: bool | None
    toxics: list[Toxic]
    protocol: str = ""


class Registry:
    """Proxies by name, in the order they were created."""

    def __init__(self, *, rng: Rng, events: EventLog, sources: Mapping[str, str] | None = None) -> None:
        self.rng = rng
        self.sources = sources or {}
        self.events = events
        self.segments = Segments(events.clock)
        self.callers = Callers()
        self.proxies: dict[str, Proxy] = {}

    def get(self, name: str) -> Proxy:
        if (proxy := self.proxies.get(name)) is None:
            raise proxy_not_found()
        return proxy

    async def create(self, body: object) -> Proxy:
        wanted = read_proxy(body)
        if wanted.name in self.proxies:
            raise proxy_already_exists()
        proxy = await self._made(wanted)
        if wanted.name in self.proxies:  # another request created it during name resolution
            proxy.stop()
            raise proxy_already_exists()
        self._add(proxy, wanted.toxics)
        return proxy

    async def update(self, name: str, body: object) -> Proxy:
        """Change a proxy's `listen`, `upstream` or `enabled` field, and add any new toxics in the request.

        Toxiproxy clients send back the whole proxy as they last saw it, including its toxics. A toxic is therefore
        ignored if the proxy has, or once had, one of that name.
        """
        proxy = self.get(name)
        fields = fields_of(body, FIELDS)
        new = [toxic for toxic in read_toxics(fields) if toxic.name not in proxy.counters.toxics]
        listen_text = read_string(fields, "listen", proxy.listen)
        upstream = read_string(fields, "upstream", proxy.upstream)
        enabled = read_boolean(fields, "enabled", proxy.enabled)
        parse_upstream(upstream)
        if await self._differs(proxy, listen_text, upstream):
            proxy.stop()
            proxy.listen = listen_text
            proxy.set_upstream(upstream)
        if enabled and not proxy.enabled:
            await self._start(proxy)
        elif not enabled:
            proxy.stop()
        for toxic in new:
            proxy.put_toxic(toxic)
        return proxy

    async def populate(self, body: object) -> tuple[list[Proxy], ApiError | None]:
        """Create or replace the proxies in a JSON list, stopping at the first error.

        Return the proxies that were completed, and the error or None. An existing proxy keeps its connections and
        toxics if its listen address and upstream are unchanged. The toxics that the request lists for it are added or
        updated.
        """
        if not isinstance(body, list):
            return [], bad_request_body(f"expected a JSON list of proxies, not {describe(body)}")
        done: list[Proxy] = []
        try:
            for wanted in each_of(body, read_proxy, "{} at proxy {}"):
                existing = self.proxies.get(wanted.name)
                if existing is not None and not await self._differs(existing, wanted.listen, wanted.upstream):
                    await self._adjust(existing, wanted)
                    done.append(existing)
                    continue
                if existing is not None:
                    existing.stop()
                proxy = await self._made(wanted)
                self._add(proxy, wanted.toxics)
                done.append(proxy)
        except ApiError as error:
            return done, error
        return done, None

    def delete(self, name: str) -> None:
        proxy = self.get(name)
        proxy.stop()
        del self.proxies[name]
        self.events.add("proxy_deleted", proxy=name, counters=proxy.counters.as_json())

    async def reset(self) -> None:
        """Enable every proxy and remove every toxic."""
        for proxy in list(self.proxies.values()):
            if not proxy.enabled:
                await self._start(proxy)
            proxy.remove_all_toxics()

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
            listen_text=wanted.listen,
            upstream=wanted.upstream,
            rng=self.rng.child(f"proxy/{wanted.name}"),
            events=self.events,
            segments=self.segments,
            callers=self.callers,
            sources=self.sources,
            protocol=wanted.protocol,
        )
        if wanted.enabled is not False:
            await self._start(proxy)
        return proxy

    def _add(self, proxy: Proxy, toxics: list[Toxic]) -> None:
        """Register a started proxy and add its toxics.

        Call this without yielding to the event loop after the start, so that the first connection has the toxics.
        """
        self.proxies[proxy.name] = proxy
        self.events.add("proxy_created", proxy=proxy.name, listen=proxy.listen, upstream=proxy.upstream)
        for toxic in toxics:
            proxy.add_toxic(toxic)

    async def _adjust(self, proxy: Proxy, wanted: ProxySpec) -> None:
        if wanted.enabled is False:
            proxy.stop()
        elif wanted.enabled and not proxy.enabled:
            await self._start(proxy)
        for toxic in wanted.toxics:
            proxy.put_toxic(toxic)

    async def _start(self, proxy: Proxy) -> None:
        address = await resolve_listen(proxy.listen)
        if not proxy.enabled:
            proxy.start(address)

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
            raise ApiError(placed.format(error.message, number), error.status) from None
    return done


def read_proxy(body: object) -> ProxySpec:
    """Parse a proxy with its toxics. Raises ApiError."""
    fields = fields_of(body, FIELDS)
    name, upstream = read_string(fields, "name"), read_string(fields, "upstream")
    if not name:
        raise missing_field("name")
    if not upstream:
        raise missing_field("upstream")
    parse_upstream(upstream)
    if (protocol := read_string(fields, "protocol")) not in ("", *PROTOCOLS):
        raise bad_request_body(f"protocol must be {' or '.join(PROTOCOLS)}, not {describe(protocol)}")
    return ProxySpec(
        protocol=protocol,
        name=name,
        upstream=upstream,
        listen=read_string(fields, "listen"),
        enabled=read_boolean(fields, "enabled", True) if "enabled" in fields else None,
        toxics=read_toxics(fields),
    )


def read_toxics(fields: Mapping[str, Any]) -> list[Toxic]:
    """Parse a proxy's `toxics` field. Raises ApiError."""
    given = fields.get("toxics", [])
    if not isinstance(given, list):
        raise bad_request_body(f"toxics must be a list of objects, not {describe(given)}")
    toxics = each_of(given, toxic_from_json, "{} (in toxic {})")
    if len({toxic.name for toxic in toxics}) < len(toxics):
        raise toxic_already_exists()
    return toxics
