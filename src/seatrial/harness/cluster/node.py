"""The description of a node that drivers, clients and faults receive."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Literal, NamedTuple, Self, TypeVar, cast

from seatrial.inputs.addresses import parse_address

Method = TypeVar("Method", bound=Callable[..., Any])

NODES_MAX = 50


class Address(NamedTuple):
    """A host and a port, written "host:port"."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"{self.host}:{self.port}"

    @classmethod
    def of(cls, text: str) -> Self:
        """Parse an address.

        Args:
            text: The address as "host:port".
        """
        return cls(*parse_address(text, strict=False))


@dataclass(frozen=True, slots=True, kw_only=True)
class KafkaLogin:
    """The TLS and SASL settings of Kafka clients. All are empty if the brokers need neither."""

    authority: str = ""  # the CA file for the nodes' certificates; "" means no TLS
    certificate: str = ""  # the client's certificate file; "" if none is required
    key: str = ""
    mechanism: str = ""  # the SASL mechanism; "" means no login
    user: str = ""
    password: str = field(default="", repr=False)

    @property
    def protocol(self) -> str:
        """The value of Kafka's `security.protocol` setting, such as "SASL_SSL"."""
        return ("SASL_" if self.mechanism else "") + ("SSL" if self.authority else "PLAINTEXT")


def _also_own_address(method: Method) -> Method:
    """Make `node.peer` both a method and the node's own peer address, which `cluster.addresses(n).peer` has been."""

    class Bound(str):
        node: Node

        def __call__(self, *arguments: Any, **named: Any) -> Any:
            return method(self.node, *arguments, **named)

    class Descriptor:
        __func__ = staticmethod(method)

        def __get__(self, node: Node | None, owner: type) -> object:
            if node is None:
                return method
            bound = Bound(node.ports.get("peer", ""))
            bound.node = node
            return bound

    return cast(Method, Descriptor())


@dataclass(frozen=True, slots=True, kw_only=True)
class Node:
    """One node of a cluster.

    Attributes:
        id: The node's number.
        ports: The addresses on which it listens, by port name.
        peers: The addresses at which it reaches each node, including itself.
        directory: The directory in which it stores its data.
        http, kafka, endpoints: The addresses at which clients reach it.
        clients: The address of the proxy in front of each client port, if there is one.
        advertised: The peer address that the others use for a node that joins a running cluster; otherwise "".
        removed: The nodes that a fault has removed from the cluster. They are still among the `peers`.
        ready: A URL that returns 2xx when the node is ready, if the system has one.
        sessions: Whether the system applies a write once if it is repeated with the same Seatrial-Client-Id and
            Seatrial-Sequence headers. Clients retry writes only if this is set.
        serves, sessions_span_nodes: The driver's attributes of these names.
        rack, kafka_login, http_headers: The node's rack, and the credentials for `kafka` and `http`.
    """

    id: int
    ports: Mapping[str, Address] = field(default_factory=dict)
    peers: Mapping[int, Address] = field(default_factory=dict)
    reached: Mapping[str, Mapping[int, Address]] = field(default_factory=dict)
    directory: Path = Path()
    http: str | None = None
    kafka: str | None = None
    endpoints: Mapping[str, str] = field(default_factory=dict)
    clients: Mapping[str, str] = field(default_factory=dict)
    advertised: str = ""
    removed: tuple[int, ...] = ()
    ready: str | None = None
    sessions: bool = False
    serves: Literal["all", "leader"] | None = "all"
    sessions_span_nodes: bool = False
    rack: str | None = None
    kafka_login: KafkaLogin = field(default_factory=KafkaLogin)
    http_headers: Mapping[str, str] = field(default_factory=dict, repr=False, compare=False)

    def __hash__(self) -> int:
        return self.id

    @property
    def node(self) -> int:
        """An alias of `id`."""
        return self.id

    def address(self, port: str = "peer") -> Address:
        """Return the listen address of one of this node's ports.

        Args:
            port: The driver's name for the port.

        Raises:
            ValueError: The driver declares no such port.
        """
        if port not in self.ports:
            raise ValueError(f"node {self.id} has no port {port!r}; its ports are: {', '.join(self.ports) or 'none'}")
        return self.ports[port]

    @_also_own_address
    def peer(self, other: int, port: str = "peer") -> Address:
        """Return the address that this node must use to connect to a port of the node `other`.

        If `other` is this node, return the address that it should advertise. The address leads through a proxy, on
        which network faults act.

        Args:
            other: The id of the node to reach, which may be this node's own.
            port: The driver's name for the port.

        Raises:
            ValueError: The node or the port is unknown.
        """
        known = {"peer": self.peers, **self.reached}
        if port not in known or other not in known[port]:
            raise ValueError(f"there is no port {port!r} of node {other}; the known ports are: {', '.join(known)}")
        return known[port][other]


def through_client_proxies(node: Node) -> Node:
    """Return a node's addresses as clients should use them: a port that has a proxy gets the proxy's address."""

    def reached(url: str | None) -> str | None:
        for port, address in node.clients.items():
            url = url and url.replace(str(node.ports[port]), address)
        return url

    endpoints = {name: reached(url) or "" for name, url in node.endpoints.items()}
    ports = {**node.ports, **{port: Address.of(address) for port, address in node.clients.items()}}
    return replace(node, ports=ports, http=reached(node.http), kafka=reached(node.kafka), endpoints=endpoints)
