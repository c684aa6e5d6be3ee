"""SaslHandshake and SaslAuthenticate: who a client is, by PLAIN or SCRAM, before anything else is served.

Rule: until a client is known, nothing but ApiVersions and these two is served; who fails is told so in Kafka's words, a
moment later, and hung up on.  Where sessions end (KIP-368), a client logs in again while it is connected, as the same
user.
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
FAILED_S: Final = 0.1  # before a failed login is answered, as in Kafka: guessing takes longer so
_BEFORE: Final = frozenset({ApiKey.API_VERSIONS, ApiKey.SASL_HANDSHAKE, ApiKey.SASL_AUTHENTICATE})


class Users(Protocol):
    """Where users and their passwords are."""

    def credential(self, user: str, mechanism: int) -> Credential | None:
        """For SCRAM."""

    def check(self, user: str, password: str) -> Awaitable[bool]:
        """Whether this is the user's password."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SaslSettings:
    """Of one listener.  session_s: after which a client has to log in again; 0: never.  admit: told who a client is."""

    mechanisms: Sequence[str]
    users: Users
    session_s: float
    nonce: Callable[[], str]
    now: Callable[[], float]
    admit: Callable[[ClientContext, str], None]


class SaslSession:
    """Of one connection."""

    def __init__(self, settings: SaslSettings) -> None:
        self._settings = settings
        self._mechanism = ""  # that was agreed on, while somebody logs in
        self._scram: ScramExchange | None = None
        self._wants_raw = False  # tokens come without a request around them (SaslHandshake 0)
        self._known: tuple[str, str] | None = None  # user and mechanism
        self._until_s = float("inf")

    @property
    def takes_tokens(self) -> bool:
        """What comes next is no request, but a token alone."""
        return self._wants_raw and bool(self._mechanism)

    @property
    def is_known(self) -> bool:
        """Whether the client has logged in."""
        return self._known is not None

    def why_early(self, key: ApiKey) -> str | None:
        """Why this request cannot be served yet, or no more."""
        if key in _BEFORE:
            return None
        if self._known is None:
            return f"{key.name} came before the client had said who it is"
        if self._settings.now() > self._until_s:
            return f"{key.name} came after the session had ended: the client has to log in again"
        return None

    def begin(self, mechanism: str, *, raw: bool) -> ErrorCode:
        """Agree on a mechanism."""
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
        """What the mechanism says, and for how many milliseconds the session lasts.  Raises WrongCredentials."""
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
            raise WrongCredentials("the client does not speak PLAIN") from error
        if acts_for not in ("", user) or not user or not await self._settings.users.check(user, password):
            raise WrongCredentials("wrong user or password")
        return user

    @property
    def is_agreed(self) -> bool:
        """Whether a mechanism was agreed on, for the login that now comes."""
        return bool(self._mechanism)

    @property
    def mechanism(self) -> str:
        return self._mechanism

    @property
    def mechanisms(self) -> Sequence[str]:
        return self._settings.mechanisms

    async def answer_raw(self, client: ClientContext, token: bytes) -> list[Any]:
        """As a frame.  Raises CloseConnection: there is no other word for a login that failed."""
        mechanism = self._mechanism
        try:
            told, _ = await self.answer(client, token)
        except WrongCredentials as error:
            raise CloseConnection(f"a login by {mechanism} failed: {error}") from error
        return [pack(">i", len(told)), told]


def sasl_handshake(call: Call) -> Any:
    """SaslHandshake 0 and 1: of version 0, what follows are bare tokens."""
    session, codec = call.client.sasl, message("SaslHandshakeResponse")
    if session is None:
        return codec.new(error_code=ErrorCode.ILLEGAL_SASL_STATE)
    error = session.begin(call.request.mechanism, raw=call.version == 0)
    if error:
        call.client.farewell = f"no login by {call.request.mechanism!r}: {error.name}"
    return codec.new(error_code=error, mechanisms=list(session.mechanisms))


async def sasl_authenticate(call: Call) -> Any:
    """SaslAuthenticate 0 to 2: the mechanism's own messages."""
    session, client, codec = call.client.sasl, call.client, message("SaslAuthenticateResponse")
    if session is None or not session.is_agreed:
        if session is not None:
            client.farewell = "a login without a mechanism"
        text = "SaslAuthenticate request received without, or after, a SaslHandshake that it could belong to"
        return codec.new(error_code=ErrorCode.ILLEGAL_SASL_STATE, error_message=text)
    mechanism = session.mechanism
    try:
        told, lifetime_ms = await session.answer(client, bytes(call.request.auth_bytes))
    except WrongCredentials as error:
        client.farewell = f"a login by {mechanism} failed: {error}"
        text = f"Authentication failed during authentication due to invalid credentials with SASL mechanism {mechanism}"
        if mechanism == PLAIN:
            text = "Authentication failed: Invalid username or password"
        return codec.new(error_code=ErrorCode.SASL_AUTHENTICATION_FAILED, error_message=text)
    return codec.new(error_message=None, auth_bytes=told, session_lifetime_ms=lifetime_ms)
