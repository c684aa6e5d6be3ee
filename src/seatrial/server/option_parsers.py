"""Parsers for option values. Each returns the value or raises ValueError that describes the valid form.

This module imports as little as possible, because the listening sockets are opened only after it has run.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple

from seatrial.inputs import suggestions
from seatrial.inputs.addresses import is_loopback, parse_address, show_address

if TYPE_CHECKING:
    # Type only; importing its package would triple this module's import time.
    from seatrial.server.raft.ids import NodeId

UNSAFE_SWITCHES = frozenset({"ack-before-commit", "forget-vote", "stale-reads"})
MECHANISMS = ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512")
JOIN_WAIT = "wait"  # --join wait: an operator adds the node
PEERS_EXAMPLE = "--peers 1@127.0.0.1:7101,2@127.0.0.1:7102,3@127.0.0.1:7103"


class Address(NamedTuple):
    """An address to listen on or to advertise. An empty host means all interfaces."""

    host: str
    port: int

    def __str__(self) -> str:
        return show_address(self.host, self.port)

    @property
    def is_loopback(self) -> bool:
        return is_loopback(self.host)


def read_address(text: str) -> Address:
    return Address(*parse_address(text, strict=False))


def read_integer(low: int, high: int) -> Callable[[str], int]:
    def read(text: str) -> int:
        try:
            value = int(text)
        except ValueError:
            raise ValueError(f"{text!r} is not a whole number") from None
        if not low <= value <= high:
            raise ValueError(f"{value} is not between {low} and {high}")
        return value

    return read


def read_boolean(text: str) -> bool:
    lowered = text.strip().lower()
    if lowered in ("true", "yes", "on", "1"):
        return True
    if lowered in ("false", "no", "off", "0"):
        return False
    raise ValueError(f"{text!r} must be true or false")


def read_choice(*choices: str) -> Callable[[str], str]:
    def read(text: str) -> str:
        if text not in choices:
            raise ValueError(suggestions.invalid_choice_message(text, choices))
        return text

    return read


def read_name(text: str) -> str:
    if not text or len(text) > 200 or not all(c.isalnum() or c in "._-" for c in text):
        raise ValueError(f"{text!r} is not a valid name; use letters, digits, '.', '_' and '-'")
    return text


def read_peers(text: str) -> dict[NodeId, str]:
    """Parse `1@host:port,2@host:port` into {1: "host:port", …}. The node's own entry is optional."""
    peers: dict[NodeId, str] = {}
    for item in filter(None, (part.strip() for part in text.split(","))):
        number, at, address = item.partition("@")
        if not at or not number.isdigit() or not 1 <= int(number) <= 0xFFFF:
            raise ValueError(f"{item!r} is not NODE@host:port; write for example {PEERS_EXAMPLE}")
        try:
            parsed = read_address(address)
        except ValueError as error:
            raise ValueError(f"{item!r}: {error}; write for example {PEERS_EXAMPLE}") from None
        if not parsed.host or not parsed.port:
            raise ValueError(f"{item!r} needs a host and a port other than 0")
        node_id: NodeId = int(number)  # type: ignore[assignment]
        if node_id in peers:
            raise ValueError(f"node {number} is listed twice; list each node once, for example {PEERS_EXAMPLE}")
        peers[node_id] = str(parsed)
    return peers


def read_join(text: str) -> tuple[str, ...]:
    """Parse the value of --join, a list such as `http://host:port,…`, into a tuple of URLs.

    The value `wait` gives an empty tuple. It means that the node waits to be added to the cluster.
    """
    if text == JOIN_WAIT:
        return ()
    urls = tuple(filter(None, (part.strip().rstrip("/") for part in text.split(","))))
    for url in urls:
        scheme, separator, address = url.partition("://")
        if scheme not in ("http", "https") or not separator:
            raise ValueError(f"{url!r} must be a member's HTTP address (http://host:port) or the word {JOIN_WAIT}")
        read_address(address)
    if not urls:
        raise ValueError(f"give the HTTP address of a member, such as http://127.0.0.1:9644, or the word {JOIN_WAIT}")
    return urls


def read_mechanisms(text: str) -> tuple[str, ...]:
    mechanisms = tuple(filter(None, (part.strip().upper() for part in text.split(","))))
    for mechanism in mechanisms:
        if mechanism not in MECHANISMS:
            raise ValueError(suggestions.invalid_choice_message(mechanism, MECHANISMS))
    return mechanisms


def read_principals(text: str) -> frozenset[str]:
    """Parse `alice;User:bob` into Kafka principals. Semicolons separate them, since certificate names have commas."""
    users = filter(None, (part.strip().removeprefix("User:") for part in text.split(";")))
    return frozenset(f"User:{user}" for user in users)


def read_unsafe(text: str) -> frozenset[str]:
    switches = frozenset(filter(None, (part.strip() for part in text.split(","))))
    for switch in switches - UNSAFE_SWITCHES:
        raise ValueError(suggestions.invalid_choice_message(switch, sorted(UNSAFE_SWITCHES)))
    return switches
