"""TLS for client connections. Certificates are validated when loaded and reloaded when they change.

Invariant: a mismatched certificate and key, or a certificate that no client would accept, is never used. Open
connections keep the certificate that they started with.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from seatrial.env import Files
from seatrial.server.errors import StartError
from seatrial.server.json_logging import Logger
from seatrial.server.security.watched_files import WatchedFiles
from seatrial.server.transport.tls import BadCertificate, TlsFiles, listening_context
from seatrial.server.transport_factory import read_whole

HANDSHAKE_S: Final = 10.0  # a slower client is disconnected
GOODBYE_S: Final = 2.0
_USAGE_STATUS: Final = 64  # `process.EXIT_STATUS`


class ClientTls:
    """One listener's server certificate and its requirements for client certificates."""

    def __init__(self, files: TlsFiles, read_file: Callable[[str], bytes], logger: Logger) -> None:
        """Load the certificates. Raises BadCertificate or OSError."""
        self._files = files
        self._read_file = read_file
        # The listening socket's context cannot be replaced, so each handshake switches to the newest one.
        self._front = listening_context(files, read_file)
        self._front.sni_callback = self._choose
        paths = [path for path in (files.certificate, files.key, files.authority) if path]
        self.reload_if_changed = WatchedFiles("certificates", paths, read_file, self._take, logger).reload_if_changed

    def _take(self, content: Sequence[bytes]) -> None:
        self._current = checked_context(self._files, self._read_file)

    def _choose(self, connection: ssl.SSLObject, name: str | None, context: ssl.SSLContext) -> None:
        connection.context = self._current

    @property
    def listening(self) -> dict[str, Any]:
        """The TLS keyword arguments to pass to asyncio's `loop.create_server`."""
        return {"ssl": self._front, "ssl_handshake_timeout": HANDSHAKE_S, "ssl_shutdown_timeout": GOODBYE_S}


def checked_context(files: TlsFiles, read_file: Callable[[str], bytes]) -> ssl.SSLContext:
    """Return a server context. Raises BadCertificate, also for a certificate that every client would reject."""
    context = listening_context(files, read_file)
    refusal = _refusal_by_clients(files)
    if refusal is not None:
        raise BadCertificate(f"{files.options}-cert {files.certificate} would be rejected by clients: {refusal}")
    return context


def _refusal_by_clients(files: TlsFiles) -> str | None:
    """Run an in-memory handshake with a client that trusts this certificate, and return its error or None.

    This detects certificates that every client would reject, such as expired ones or those with the wrong key usage.
    """
    listening = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    listening.load_cert_chain(files.certificate, files.key)
    dialling = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    dialling.check_hostname = False
    dialling.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    dialling.load_verify_locations(files.certificate)
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    client, server = dialling.wrap_bio(back, there), listening.wrap_bio(there, back, server_side=True)
    for side in (client, server, client):
        try:
            side.do_handshake()
        except ssl.SSLWantReadError:
            continue
        except ssl.SSLCertVerificationError as error:
            return str(error.verify_message)
    return None


def client_tls(paths: TlsFiles, files: Files, logger: Logger) -> ClientTls | None:
    """Load a listener's TLS certificate and key, or return None if no certificate is configured.

    Raises StartError if the files are unusable.
    """
    if not paths.certificate:
        return None
    try:
        return ClientTls(paths, partial(read_whole, files), logger)
    except (BadCertificate, OSError) as error:
        raise StartError(_USAGE_STATUS, str(error)) from error
