"""Client authentication and authorization for one node: certificates, users and ACLs.

Invariant: all security files are read before the node opens anything. A node without security settings never imports
this module.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final

from seatrial.env import Files, secret_bytes
from seatrial.server.config import ServerConfig
from seatrial.server.json_logging import Logger
from seatrial.server.kafka.auth.acls import ANONYMOUS, Access
from seatrial.server.kafka.auth.sasl import SaslSession, SaslSettings
from seatrial.server.kafka.context import ClientContext
from seatrial.server.net.kafka_listener import KafkaListener
from seatrial.server.security.tls import client_tls
from seatrial.server.security.users import users_of
from seatrial.server.state.metadata import MetadataMachine
from seatrial.server.transport.tls import TlsFiles

if TYPE_CHECKING:
    from starlette.types import ASGIApp

# Maps OpenSSL's attribute names to those of RFC 2253.
_ATTRIBUTES: Final = {
    "commonName": "CN",
    "countryName": "C",
    "domainComponent": "DC",
    "localityName": "L",
    "organizationName": "O",
    "organizationalUnitName": "OU",
    "stateOrProvinceName": "ST",
    "streetAddress": "STREET",
    "userId": "UID",
}
_ESCAPED: Final = frozenset(',+"\\<>;')


class ClientSecurity:
    """The TLS, SASL and ACL checks that one node applies to its clients."""

    def __init__(
        self, config: ServerConfig, files: Files, logger: Logger, metadata: Callable[[], MetadataMachine]
    ) -> None:
        """Load the TLS certificates and the users file. Raises StartError if they are unusable.

        `metadata` returns the cluster metadata, which holds the ACLs and SCRAM users. It is called only once the node
        is running.
        """
        self._config = config
        self._metadata = metadata
        kafka = TlsFiles(
            certificate=config.kafka_tls_cert,
            key=config.kafka_tls_key,
            authority=config.kafka_tls_ca or None,
            options="--kafka-tls",
        )
        http = TlsFiles(certificate=config.http_tls_cert, key=config.http_tls_key, options="--http-tls")
        self._tls, self._https = client_tls(kafka, files, logger), client_tls(http, files, logger)
        self.users = users_of(config.users_file, files, metadata, logger)
        self._sasl: SaslSettings | None = None

    def guard(self, listener: KafkaListener) -> dict[str, Any]:
        """Enable authentication on the Kafka listener.

        Return the TLS keyword arguments for asyncio's `loop.create_server`, which are empty if TLS is not configured.
        """
        config = self._config
        listener.beside += [
            watched.reload_if_changed for watched in (self.users, self._tls, self._https) if watched is not None
        ]
        listener.greet = self._greet
        if config.kafka_sasl:
            self._sasl = SaslSettings(
                mechanisms=config.kafka_sasl,
                users=self.users,
                session_s=config.kafka_sasl_session_ms / 1000,
                nonce=lambda: secret_bytes(18).hex(),
                now=listener.now,
                admit=self._admit,
            )
        return {} if self._tls is None else self._tls.listening

    @property
    def http_listening(self) -> dict[str, Any]:
        """The `create_server` arguments for the HTTP API."""
        return {} if self._https is None else self._https.listening

    def known_callers(self, app: ASGIApp) -> ASGIApp:
        """Wrap the HTTP API's ASGI app so that it authenticates the same users as the Kafka listener."""
        from seatrial.server.http.auth import KnownCallers

        return KnownCallers(app, self._config.http_token, self.users, self.access)

    def access(self, principal: str, host: str) -> Access | None:
        """Return a principal's permissions, or None if everything is allowed."""
        if not self._config.acls:
            return None
        return Access(principal, host, self._metadata(), self._config.super_users)

    def _greet(self, client: ClientContext, transport: asyncio.BaseTransport) -> None:
        certificate = transport.get_extra_info("peercert")
        subject = certificate.get("subject") if certificate else None
        self._admit(client, f"User:{distinguished_name(subject)}" if subject else ANONYMOUS)
        if self._sasl is not None:
            client.sasl = SaslSession(self._sasl)

    def _admit(self, client: ClientContext, principal: str) -> None:
        client.access = self.access(principal, client.peer.rpartition(":")[0])


def distinguished_name(subject: Sequence[Sequence[tuple[str, str]]]) -> str:
    """Format a certificate's subject as Kafka does, with the last component first (RFC 2253)."""
    return ",".join(
        "+".join(f"{_ATTRIBUTES.get(name, name)}={_escaped(value)}" for name, value in part) for part in subject[::-1]
    )


def _escaped(value: str) -> str:
    text = "".join(f"\\{letter}" if letter in _ESCAPED else letter for letter in value)
    if text[:1] in ("#", " "):
        text = f"\\{text}"
    return f"{text[:-1]}\\ " if text.endswith(" ") and len(text) > 2 else text
