"""What a driver, a client or a fault is told of one node of a cluster."""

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
        return cls(*parse_address(text, strict=False))


@dataclass(frozen=True, slots=True, kw_only=True)
class KafkaLogin:
    """How Kafka clients come in: whom they trust, what they show, and who they are; nothing of it where anybody may."""

    authority: str = ""  # file with the authority of the nodes' certificates; "": they talk in clear
    certificate: str = ""  # file with the client's own; "": none is asked for
    key: str = ""
    mechanism: str = ""  # of SASL; "": nobody logs in
    user: str = ""
    password: str = field(default="", repr=False)

    @property
    def protocol(self) -> str:
        """By Kafka's names."""
        return ("SASL_" if self.mechanism else "") + ("SSL" if self.authority else "PLAINTEXT")


@dataclass(frozen=True, slots=True, kw_only=True)
class Node:
    """One node: its number, where it listens, under which addresses it reaches its peers, itself included.

    `http`, `kafka`, `endpoints`: where clients reach it.  `directory`: what it stores is below it.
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
        """Where it listens on this port, by the name that the driver gives it.  Raises ValueError."""
        if port not in self.ports:
            raise ValueError(f"node {self.id} has no port {port!r}; there are: {', '.join(self.ports) or 'none'}")
        return self.ports[port]

    def peer(self, other: int, port: str = "peer") -> Address:
        """Where this node reaches another one, or tells others that it is, by this port: through a proxy that faults of
        the network act on.  Raises ValueError."""
        known = {"peer": self.peers, **self.reached}
        if port not in known or other not in known[port]:
            raise ValueError(f"there is no port {port!r} of node {other}; there are: {', '.join(known)}")
        return known[port][other]
