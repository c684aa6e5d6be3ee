"""The transport between nodes: `NodeTransport` over framed TCP (`FramedWire`) or gRPC (`make_wire("grpc")`)."""

from seatrial.inputs.addresses import parse_address
from seatrial.server.transport.base import PeerStatus, Transport
from seatrial.server.transport.client import RaftClient
from seatrial.server.transport.codec import MalformedFrame
from seatrial.server.transport.factory import make_wire
from seatrial.server.transport.framed import FramedWire
from seatrial.server.transport.limits import Limits
from seatrial.server.transport.node_transport import NodeTransport
from seatrial.server.transport.pool import LinkPool
from seatrial.server.transport.service import RaftService
from seatrial.server.transport.tls import BadCertificate, Tls, TlsFiles, load_tls

__all__ = [
    "BadCertificate",
    "FramedWire",
    "Limits",
    "LinkPool",
    "MalformedFrame",
    "NodeTransport",
    "PeerStatus",
    "RaftClient",
    "RaftService",
    "Tls",
    "TlsFiles",
    "Transport",
    "load_tls",
    "make_wire",
    "parse_address",
]
