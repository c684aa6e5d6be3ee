"""TLS certificates for a node and its peers.

A server's certificate must be unexpired, signed by a trusted CA, and valid for the host that was connected to (a name
or address in its subjectAltName). If `peer_name` is set, it must be valid for that name instead, which suits nodes
whose addresses are not known in advance or that are behind proxies.

With a cluster CA (`ca`), only that CA is trusted, in both directions. A client's certificate must then be unexpired and
signed by it, but its name is not checked, because clients have no fixed address. Without a cluster CA, the system's CAs
are trusted and clients are not verified.

Problems with the files are detected at load time. Certificates are not tied to node ids, so any certificate from the
cluster CA can act as any node, and that CA should sign nothing else.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable
from dataclasses import dataclass


class BadCertificate(ValueError):
    """A certificate, key or CA file is unusable. The message names the setting, the file and the fix."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TlsFiles:
    """The paths of the PEM files: the node's certificate chain, its key and, optionally, the cluster CA.

    `peer_name` is the name in all peers' certificates, or "" to use the host that is connected to. `options` is the
    prefix of the corresponding command-line options, for error messages.
    """

    certificate: str
    key: str
    authority: str | None = None
    peer_name: str = ""
    options: str = "--raft-tls"


@dataclass(frozen=True, slots=True, kw_only=True)
class Tls:
    """The loaded credentials, as SSL contexts for asyncio and as PEM data for gRPC."""

    listening: ssl.SSLContext
    dialling: ssl.SSLContext
    certificate: bytes
    key: bytes
    authority: bytes
    demands_certificates: bool
    peer_name: str


def load_tls(files: TlsFiles, read_file: Callable[[str], bytes]) -> Tls:
    """Load and validate the TLS files. Raises BadCertificate."""
    listening = listening_context(files, read_file)
    certificate, key = read_file(files.certificate), read_file(files.key)
    dialling = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # verifies certificate and host name
    dialling.minimum_version = ssl.TLSVersion.TLSv1_2
    _load_chain(dialling, files)
    if files.authority is None:
        dialling.load_default_certs(ssl.Purpose.SERVER_AUTH)
        authority = ssl.get_default_verify_paths().cafile
        return Tls(
            listening=listening,
            dialling=dialling,
            certificate=certificate,
            key=key,
            authority=read_file(authority) if authority is not None else b"",
            demands_certificates=False,
            peer_name=files.peer_name,
        )
    trusted = _read(files.authority, f"{files.options}-ca", read_file)
    _load_authority(dialling, files, trusted)
    return Tls(
        listening=listening,
        dialling=dialling,
        certificate=certificate,
        key=key,
        authority=trusted,
        demands_certificates=True,
        peer_name=files.peer_name,
    )


def listening_context(files: TlsFiles, read_file: Callable[[str], bytes]) -> ssl.SSLContext:
    """Build the server context, which requires client certificates if a CA is set. Raises BadCertificate."""
    for path, setting in ((files.certificate, "cert"), (files.key, "key")):
        _read(path, f"{files.options}-{setting}", read_file)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    _load_chain(context, files)
    if files.authority is not None:
        _load_authority(context, files, _read(files.authority, f"{files.options}-ca", read_file))
        context.verify_mode = ssl.CERT_REQUIRED
    return context


def _read(path: str, setting: str, read_file: Callable[[str], bytes]) -> bytes:
    try:
        return read_file(path)
    except OSError as error:
        raise BadCertificate(f"{setting} {path}: {error.strerror or error}") from None


def _load_chain(context: ssl.SSLContext, files: TlsFiles) -> None:
    def no_password() -> str:
        raise BadCertificate(f"{files.options}-key {files.key}: the key is encrypted; give one without a password")

    try:
        context.load_cert_chain(files.certificate, files.key, password=no_password)
    except ssl.SSLError as error:
        if error.reason == "KEY_VALUES_MISMATCH":
            raise BadCertificate(
                f"{files.options}-key {files.key} is not the key of {files.options}-cert {files.certificate}"
            ) from None
        raise BadCertificate(
            f"{files.options}-cert {files.certificate} and {files.options}-key {files.key} are not a certificate and "
            f"its key in PEM: {_reason(error)}"
        ) from None


def _load_authority(context: ssl.SSLContext, files: TlsFiles, trusted: bytes) -> None:
    try:
        context.load_verify_locations(cadata=trusted.decode("ascii"))
    except (ssl.SSLError, ValueError) as error:
        raise BadCertificate(
            f"{files.options}-ca {files.authority} holds no certificates in PEM: {_reason(error)}"
        ) from None


def _reason(error: Exception) -> str:
    named = getattr(error, "reason", None)
    return str(named or error).lower().replace("_", " ")
