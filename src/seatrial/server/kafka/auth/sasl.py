"""Client authentication with SASL PLAIN or SCRAM: the SaslHandshake and SaslAuthenticate requests.

Invariant: until a client is authenticated, only ApiVersions and these two requests are served.

A failed login gets Kafka's error after a short delay, and the connection is closed. If sessions expire (KIP-368), the
client reauthenticates on the same connection as the same user.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from struct import pack
from typing import Any, Final, Protocol

from seatrial.server.kafka.auth.scram import MECHANISMS, ScramExchange, WrongCredentials
from seatrial.server.kafka.context import Call, ClientContext, CloseConnection
from seatrial.server.kafka.protocol.apis import ApiKey
from seatrial.server.kafka.protocol.codec import message
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.state.security import Credential

PLAIN: Final = "PLAIN"
FAILED_S: Final = 0.1  # delay before a failed login's response, as in Kafka, to slow down guessing
_BEFORE: Final = frozenset({ApiKey.API_VERSIONS, ApiKey.SASL_HANDSHAKE, ApiKey.SASL_AUTHENTICATE})


class Users(Protocol):
    """The store of users and their credentials."""

    def credential(self, user: str, mechanism: int) -> Credential | None:
        """Return the user's SCRAM credential for a mechanism, if any."""

    def check(self, user: str, password: str) -> Awaitable[bool]:
        """Verify the user's password."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SaslSettings:
    """The SASL settings of one listener.

    `session_s` is the time until a client must reauthenticate, or 0 for never. `admit` is called with the principal of
    each authenticated client.
    """

    mechanisms: Sequence[str]
    users: Users
    session_s: float
    nonce: Callable[[], str]
    now: Callable[[], float]
    admit: Callable[[ClientContext, str], None]


class SaslSession:
    """The SASL state of one connection."""

    def __init__(self, settings: SaslSettings) -> None:
        self._settings = settings
        self._mechanism = ""  # the negotiated mechanism, during a login
        self._scram: ScramExchange | None = None
        self._wants_raw = False  # tokens are sent without a request wrapper (SaslHandshake version 0)
        self._known: tuple[str, str] | None = None  # the authenticated user and the mechanism that was used
        self._until_s = float("inf")

    @property
    def takes_tokens(self) -> bool:
        """Whether the client's next frame is a raw SASL token instead of a Kafka request, as after SaslHandshake v0."""
        return self._wants_raw and bool(self._mechanism)

    @property
    def is_known(self) -> bool:
        """Whether the client has logged in."""
        return self._known is not None

    def why_early(self, key: ApiKey) -> str | None:
        """Return an error message if the client must authenticate before it sends a request of the API `key`, or None.

        This also applies when the client's SASL session has expired.
        """
        if key in _BEFORE:
            return None
        if self._known is None:
            return f"{key.name} was sent before authentication"
        if self._settings.now() > self._until_s:
            return f"{key.name} was sent after the SASL session expired; the client must authenticate again"
        return None

    def begin(self, mechanism: str, *, raw: bool) -> ErrorCode:
        """Start a login with the SASL mechanism that the client chose, and return the handshake's error code.

        `raw` is true if the client will send its tokens without SaslAuthenticate requests, as in SaslHandshake v0.
        """
        if self._known is not None and not self._settings.session_s:
            return ErrorCode.ILLEGAL_SASL_STATE
        if mechanism not in self._settings.mechanisms:
            return ErrorCode.UNSUPPORTED_SASL_MECHANISM
        self._mechanism, self._wants_raw = mechanism, raw
        number = MECHANISMS.get(mechanism)
        self._scram = None
        if number is not None:
            users = self._settings.users
            self._scram = ScramExchange(lambda user: users.credential(user, number), self._settings.nonce())
        return ErrorCode.NONE

    async def answer(self, client: ClientContext, token: bytes) -> tuple[bytes, int]:
        """Process a token and return (response token, session lifetime in ms). Raises WrongCredentials."""
        try:
            if self._scram is None:
                user, told = await self._plain(token), b""
            else:
                told = self._scram.answer(token)
                if not self._scram.is_done:
                    return told, 0
                user = self._scram.user
            if self._known not in (None, (user, self._mechanism)):
                raise WrongCredentials("Cannot change principals or mechanisms during re-authentication")
        except WrongCredentials:
            self._mechanism = ""
            await asyncio.sleep(FAILED_S)
            raise
        self._known, self._mechanism = (user, self._mechanism), ""
        lifetime_s = self._settings.session_s
        if lifetime_s:
            self._until_s = self._settings.now() + lifetime_s
        self._settings.admit(client, f"User:{user}")
        return told, int(lifetime_s * 1000)

    async def _plain(self, token: bytes) -> str:
        try:
            acts_for, user, password = token.decode().split("\0")
        except ValueError as error:
            raise WrongCredentials("malformed SASL PLAIN message") from error
        if acts_for not in ("", user) or not user or not await self._settings.users.check(user, password):
            raise WrongCredentials("wrong user or password")
        return user

    @property
    def is_agreed(self) -> bool:
        """Whether the client has chosen a SASL mechanism in a handshake and has not yet completed that login."""
        return bool(self._mechanism)

    @property
    def mechanism(self) -> str:
        return self._mechanism

    @property
    def mechanisms(self) -> Sequence[str]:
        return self._settings.mechanisms

    async def answer_raw(self, client: ClientContext, token: bytes) -> list[Any]:
        """Process a SASL token that was sent without a Kafka request header, and return the framed response.

        This exchange has no error codes, so wrong credentials raise CloseConnection.
        """
        mechanism = self._mechanism
        try:
            told, _ = await self.answer(client, token)
        except WrongCredentials as error:
            raise CloseConnection(f"{mechanism} authentication failed: {error}") from error
        return [pack(">i", len(told)), told]


def sasl_handshake(call: Call) -> Any:
    """Handle SaslHandshake versions 0 and 1. After version 0, the client sends bare tokens."""
    session, codec = call.client.sasl, message("SaslHandshakeResponse")
    if session is None:
        return codec.new(error_code=ErrorCode.ILLEGAL_SASL_STATE)
    error = session.begin(call.request.mechanism, raw=call.version == 0)
    if error:
        call.client.farewell = f"cannot authenticate with mechanism {call.request.mechanism!r}: {error.name}"
    return codec.new(error_code=error, mechanisms=list(session.mechanisms))


async def sasl_authenticate(call: Call) -> Any:
    """Handle SaslAuthenticate versions 0 to 2, which carry the mechanism's tokens."""
    session, client, codec = call.client.sasl, call.client, message("SaslAuthenticateResponse")
    if session is None or not session.is_agreed:
        if session is not None:
            client.farewell = "the client did not select a SASL mechanism"
        text = "SaslAuthenticate request received without, or after, a SaslHandshake that it could belong to"
        return codec.new(error_code=ErrorCode.ILLEGAL_SASL_STATE, error_message=text)
    mechanism = session.mechanism
    try:
        told, lifetime_ms = await session.answer(client, bytes(call.request.auth_bytes))
    except WrongCredentials as error:
        client.farewell = f"{mechanism} authentication failed: {error}"
        text = f"Authentication failed during authentication due to invalid credentials with SASL mechanism {mechanism}"
        if mechanism == PLAIN:
            text = "Authentication failed: Invalid username or password"
        return codec.new(error_code=ErrorCode.SASL_AUTHENTICATION_FAILED, error_message=text)
    return codec.new(error_message=None, auth_bytes=told, session_lifetime_ms=lifetime_ms)
