"""Create the wire that a node's settings select: framed TCP or gRPC, with or without TLS.

Invalid settings are rejected before the node opens anything.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from seatrial.env import Files
from seatrial.server.config import ServerConfig
from seatrial.server.errors import StartError
from seatrial.server.transport.factory import MissingWire, make_wire
from seatrial.server.transport.tls import BadCertificate, Tls, TlsFiles, load_tls
from seatrial.server.transport.wire import Wire

_USAGE_STATUS: Final = 64  # `process.EXIT_STATUS`


def chosen_wire(config: ServerConfig, files: Files) -> Wire:
    """Create the configured wire. Raises StartError for unusable certificates or missing packages."""
    try:
        return make_wire(config.transport, _tls(config, files))
    except (BadCertificate, MissingWire) as error:
        raise StartError(_USAGE_STATUS, str(error)) from error


def _tls(config: ServerConfig, files: Files) -> Tls | None:
    if not config.raft_tls_cert:
        return None
    paths = TlsFiles(
        certificate=config.raft_tls_cert,
        key=config.raft_tls_key,
        authority=config.raft_tls_ca or None,
        peer_name=config.raft_tls_name,
    )
    return load_tls(paths, partial(read_whole, files))


def read_whole(files: Files, path: str) -> bytes:
    """Read a whole file. Raises OSError."""
    file = files.open(path)
    try:
        return file.read(0, file.size())
    finally:
        file.close()
