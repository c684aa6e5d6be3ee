"""The description of a node that drivers, clients and faults receive."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple, Self

from seatrial.inputs.addresses import parse_address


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


@dataclass(frozen=True, slots=True, kw_only=True)
class Node:
    """One node of a cluster.

    Attributes:
        id: The node's number.
        ports: The addresses on which it listens, by port name.
        peers: The addresses at which it reaches each node, including itself.
        directory: The directory in which it stores its data.
        http, kafka, endpoints: The addresses at which clients reach it.
    """

    id: int
    ports: Mapping[str, Address] = field(default_factory=dict)
    peers: Mapping[int, Address] = field(default_factory=dict)
    reached: Mapping[str, Mapping[int, Address]] = field(default_factory=dict)
    directory: Path = Path()
    http: str | None = None
    kafka: str | None = None
    endpoints: Mapping[str, str] = field(default_factory=dict)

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
