"""Reads the engine's capture of the network, and writes it as text. `native/inspection/capture.c` has the format."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

SHOWN_BYTES: Final = 4096
EXCERPT_BYTES: Final = 120
EXCERPT_MESSAGES: Final = 20  # on each side of the moment
ESCAPES: Final = {byte: f"\\x{byte:02x}" for byte in (*range(32), *range(127, 256))} | {
    ord("\0"): "\\0",
    ord("\n"): "\\n",
    ord("\r"): "\\r",
    ord("\\"): "\\\\",
}


class Party(NamedTuple):
    """One end of a message. Node 0 is the harness, with its clients."""

    node: int
    host: str
    port: int

    def __str__(self) -> str:
        return f"node {self.node}:{self.port}" if self.node else f"client:{self.port}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Message:
    """A TCP segment or a datagram. Times are those of the history, and `data` may be only the start of the payload."""

    sent_ns: int
    kind: str  # "connect", "data", "close", "reset" or "udp"
    source: Party
    target: Party
    size: int
    data: bytes
    fate: str  # "arrived", "lost" or "undelivered"
    fate_ns: int

    def text(self, shown_bytes: int = SHOWN_BYTES) -> str:
        fate = self.fate if self.fate == "undelivered" else f"{self.fate} {self.fate_ns / 1e9:.6f}"
        line = f"{self.sent_ns / 1e9:.6f} {self.source} > {self.target} ({fate}) {self.kind}"
        if not self.size:
            return line
        shown = self.data[:shown_bytes]
        more = "..." if len(shown) < self.size else ""
        return f"{line} {self.size}: {shown.decode('latin-1').translate(ESCAPES)}{more}"


def read_capture(capture: Path, origin_ns: int) -> Iterator[Message]:
    """Yield the messages in the order in which they were sent."""
    with capture.open() as file:
        outcomes = (line.split() for line in file if not line.startswith("sent"))
        fates = {number: (fate, int(time)) for fate, number, time in outcomes}
        file.seek(0)
        for line in file:
            if not line.startswith("sent"):
                continue
            _, number, time, kind, sender, source, receiver, target, size, data = line.split(" ")
            fate, fate_ns = fates.get(number, ("undelivered", 0))
            yield Message(
                sent_ns=int(time) - origin_ns,
                kind=kind,
                source=_party(sender, source),
                target=_party(receiver, target),
                size=int(size),
                data=bytes.fromhex(data),
                fate=fate,
                fate_ns=fate_ns - origin_ns,
            )


def _party(node: str, address: str) -> Party:
    host, _, port = address.rpartition(":")
    return Party(int(node), host, int(port))


def around(messages: Iterable[Message], time_ns: int) -> list[Message]:
    """Return the messages between nodes that were sent around a time, or those of the clients if there are none."""
    between_nodes: deque[Message] = deque(maxlen=2 * EXCERPT_MESSAGES)
    others: deque[Message] = deque(maxlen=2 * EXCERPT_MESSAGES)

    def is_complete(window: deque[Message]) -> bool:
        return len(window) >= EXCERPT_MESSAGES and window[-EXCERPT_MESSAGES].sent_ns >= time_ns

    for message in messages:
        nodes = {message.source.node, message.target.node} - {0}
        window = between_nodes if len(nodes) == 2 else others
        if not is_complete(window):
            window.append(message)
        elif window is between_nodes:
            break
    return list(between_nodes or others)


def write_text(messages: Iterable[Message], path: Path, shown_bytes: int = SHOWN_BYTES) -> None:
    with path.open("w") as file:
        file.writelines(f"{message.text(shown_bytes)}\n" for message in messages)
