"""The handshake that identifies both ends of a connection.

The connecting side sends HELLO and continues without waiting. The accepting side checks it before processing anything
else, and responds with WELCOME or with REJECT and a reason.

Invariant: a HELLO is accepted only if the protocol version, cluster id and both node ids match, the sender has not been
removed, and its data directory is the known one. A node that lost its directory has lost its votes and acknowledgements
and cannot be trusted.
"""

from __future__ import annotations

import struct
from collections.abc import Container, Mapping
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from seatrial.server.raft.ids import NodeId
from seatrial.server.transport.codec import HELLO, REJECT, WELCOME, MalformedFrame, pack_frame

PROTOCOL_VERSION: Final = 2
HANDSHAKE_BYTES_MAX: Final = 1024  # the frame size limit until the handshake completes
CLUSTER_ID_BYTES_MAX: Final = 255
_MAGIC: Final = b"Seatrial"
_HELLO: Final = struct.Struct("<8sHBxQQQ")  # magic, version, purpose, sender, to, directory; the cluster id follows


class Purpose(IntEnum):
    """The kind of traffic that a connection carries."""

    MESSAGES = 1
    SNAPSHOTS = 2  # separate, so that snapshot chunks never delay heartbeats


class Refusal(IntEnum):
    """A code that tells the connecting node why its HELLO was rejected.

    Only the reasons that the node may have to act on have their own code.
    """

    OTHER = 0
    REMOVED = 1  # the connecting node was removed from the cluster
    DIRECTORY = 2  # the connecting node's data directory is not the one that it had before
    STRANGER = 3  # the connecting node is not known here, at least not yet


@dataclass(frozen=True, slots=True, kw_only=True)
class Hello:
    """A HELLO frame. `directory` is the id of the sender's data directory, or 0 if it has none."""

    sender: NodeId
    to: NodeId
    cluster_id: str
    purpose: Purpose
    directory: int = 0

    def packed(self) -> bytes:
        head = _HELLO.pack(_MAGIC, PROTOCOL_VERSION, self.purpose, self.sender, self.to, self.directory)
        return pack_frame(HELLO, head + self.cluster_id.encode())


class Rejected(Exception):
    """The handshake was rejected. The message and the refusal code are sent to the other side.

    `sender` is the node id that it claimed, if known.
    """

    def __init__(self, message: str, refusal: Refusal = Refusal.OTHER, sender: NodeId | None = None) -> None:
        super().__init__(message)
        self.refusal = refusal
        self.sender = sender


def check_cluster_id(cluster_id: str) -> None:
    """Raise ValueError if the cluster id is too long for a HELLO."""
    if len(cluster_id.encode()) > CLUSTER_ID_BYTES_MAX:
        raise ValueError(f"the cluster id {cluster_id!r} is longer than {CLUSTER_ID_BYTES_MAX} bytes")


def check_hello(
    body: memoryview,
    *,
    node_id: NodeId,
    cluster_id: str,
    known: Container[NodeId],
    removed: Container[NodeId] = (),
    directories: Mapping[NodeId, int] | None = None,
) -> Hello:
    """Decode and validate a HELLO. Raises Rejected, or MalformedFrame if the frame is not a HELLO.

    `node_id` and `cluster_id` identify this node. The sender must be in `known` and not in `removed`. `directories`
    maps node ids to the data directory ids that those nodes are expected to present.
    """
    if len(body) < _HELLO.size or bytes(body[: len(_MAGIC)]) != _MAGIC:
        raise MalformedFrame("the connection did not begin with a valid HELLO")
    _, version, purpose, sender, to, directory = _HELLO.unpack_from(body)
    if version != PROTOCOL_VERSION:
        raise Rejected(f"protocol version {version} is not supported; this node uses version {PROTOCOL_VERSION}")
    try:
        theirs, purpose = bytes(body[_HELLO.size :]).decode(), Purpose(purpose)
    except ValueError as error:
        raise MalformedFrame(f"malformed HELLO: {error}") from error
    if theirs != cluster_id:
        raise Rejected(f"node {sender} belongs to cluster {theirs!r}; this is cluster {cluster_id!r}")
    if to != node_id:
        raise Rejected(f"node {sender} expected to reach node {to}, but this is node {node_id}")
    if sender in removed:
        raise Rejected(f"node {sender} was removed from cluster {cluster_id!r}", Refusal.REMOVED)
    if sender not in known:
        raise Rejected(f"node {sender} is not known to node {node_id}", Refusal.STRANGER, NodeId(sender))
    if differs(directory, (directories or {}).get(sender, 0)):
        raise Rejected(
            f"node {sender} had another data directory before, so it may have lost its votes and log", Refusal.DIRECTORY
        )
    return Hello(sender=NodeId(sender), to=NodeId(to), cluster_id=theirs, purpose=purpose, directory=directory)


def differs(directory: int, known: int) -> bool:
    """Return whether two data directory ids conflict. An id of 0 means unknown and conflicts with nothing."""
    return directory != known and directory != 0 and known != 0


def packed_welcome() -> bytes:
    return pack_frame(WELCOME, b"")


def packed_reject(rejected: Rejected) -> bytes:
    """Encode a REJECT frame: one byte for the refusal code, then the message."""
    return pack_frame(REJECT, bytes([rejected.refusal]) + str(rejected).encode()[: HANDSHAKE_BYTES_MAX // 2])


def unpack_reject(body: memoryview) -> Rejected:
    """Decode a REJECT frame. An unknown refusal code becomes OTHER."""
    kinds = {refusal.value: refusal for refusal in Refusal}
    kind = kinds.get(body[0], Refusal.OTHER) if body else Refusal.OTHER
    return Rejected(bytes(body[1:]).decode(errors="replace"), kind)
