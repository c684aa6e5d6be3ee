"""The place of a proxy between the nodes of a cluster."""

from __future__ import annotations

from typing import NamedTuple

from seatrial.harness.proxy.errors import bad_request_body


class Route(NamedTuple):
    """A proxy from the node `source`, or from all nodes if that is None, to the named port of the node `target`."""

    source: int | None
    target: int
    port: str


def read_route(body: object) -> Route | None:
    """Parse the field `route` of a proxy. Raises ApiError."""
    match body:
        case None:
            return None
        case [int() | None as source, int(target), str(port)]:
            return Route(source, target, port)
    raise bad_request_body('route must list a source node, a target node and a port, as in [1, 2, "peer"]')


def caller_name(node: int) -> str:
    return f"n{node}"


def node_of(caller: str | None) -> int | None:
    """Undo `caller_name`."""
    number = (caller or "").removeprefix("n")
    return int(number) if number.isdecimal() else None
