"""Follows HTTP redirects from one node to another, as from a follower to its leader.

Invariant: a request is only ever redirected to the endpoint of a node.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple
from urllib.parse import urlsplit

from seatrial.harness.workloads.base import Endpoint

REDIRECTS: Final = frozenset({301, 302, 307, 308})  # 303 is excluded, because it follows a request that was performed.
HOPS_MAX: Final = 3


class Redirect(NamedTuple):
    node: Endpoint
    url: str


def redirect_of(response: Any, endpoints: Sequence[Endpoint]) -> Redirect | None:
    """Return the target of a response's redirect, if it is on the HTTP endpoint of a node."""
    if response.status_code not in REDIRECTS:
        return None
    try:
        location = urlsplit(str(response.headers.get("location", "")))
    except ValueError:
        return None
    for endpoint in endpoints:
        if endpoint.http is None:
            continue
        base = urlsplit(endpoint.http)
        if location.netloc in _aliases(endpoint, base.netloc, endpoints):
            return Redirect(endpoint, location._replace(scheme=base.scheme, netloc=base.netloc).geturl())
    return None


def _aliases(node: Endpoint, address: str, nodes: Sequence[Endpoint]) -> Iterator[str]:
    """Yield the address at which clients reach a node's port, its listening address, and those that the nodes use."""
    yield address
    for port, listening in node.ports.items():
        if address not in (str(listening), node.clients.get(port)):
            continue
        yield str(listening)
        for other in nodes:
            reached = other.peers if port == "peer" else other.reached.get(port, {})
            yield str(reached.get(node.id, listening))


class Exchanges:
    """A wrapper of an HTTP client that follows redirects between these nodes.

    Attributes:
        last: The response to the last request, if it got one.
        redirected_to: The node to which the last request was finally redirected, if it was.
    """

    def __init__(self, http: Any, endpoints: Sequence[Endpoint]) -> None:
        self.last: Any = None
        self.redirected_to: int | None = None
        self._endpoints = endpoints
        self._send = http.request

    async def request(self, method: str, url: Any, **options: Any) -> Any:
        """Send a request, with the arguments and exceptions of the wrapped client."""
        self.last = self.redirected_to = None
        response = await self._send(method, url, **options)
        for _ in range(0 if options.get("follow_redirects") is False else HOPS_MAX):
            target = redirect_of(response, self._endpoints)
            if target is None:
                break
            self.redirected_to = target.node.id
            response = await self._send(method, target.url, **options)
        self.last = response
        return response
