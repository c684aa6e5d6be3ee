"""The server side of SCRAM-SHA-256 and SCRAM-SHA-512 (RFC 5802, RFC 7677).

The exchange never reveals the password to the server, which stores only keys derived from it.
"""

from __future__ import annotations

import hashlib
import hmac
from base64 import b64decode, b64encode
from collections.abc import Callable, Mapping
from typing import Final

from seatrial.server.state.security import Credential

MECHANISMS: Final[Mapping[str, int]] = {"SCRAM-SHA-256": 1, "SCRAM-SHA-512": 2}  # Kafka's numbers
HASHES: Final[Mapping[int, str]] = {1: "sha256", 2: "sha512"}
ITERATIONS_MIN: Final = 4096
ITERATIONS_MAX: Final = 16_384


class WrongCredentials(Exception):
    """The credentials are wrong, or the client violated the mechanism's protocol."""


def salted_password(password: str, mechanism: int, salt: bytes, iterations: int) -> bytes:
    """Compute SCRAM's salted password, which deliberately takes a millisecond or more."""
    return hashlib.pbkdf2_hmac(HASHES[mechanism], password.encode(), salt, iterations)


def derived(user: str, mechanism: int, salt: bytes, iterations: int, salted: bytes) -> Credential:
    """Derive the stored credential from a salted password."""
    name = HASHES[mechanism]
    client_key = hmac.digest(salted, b"Client Key", name)
    stored_key = hashlib.new(name, client_key).digest()
    return Credential(user, mechanism, iterations, salt, stored_key, hmac.digest(salted, b"Server Key", name))


def is_password(password: str, credential: Credential) -> bool:
    """Return whether the credential was derived from this password. This is as slow as `salted_password`."""
    mechanism, salt, iterations = credential.mechanism, credential.salt, credential.iterations
    salted = salted_password(password, mechanism, salt, iterations)
    same = derived(credential.user, mechanism, salt, iterations, salted)
    return hmac.compare_digest(same.stored_key, credential.stored_key)


class ScramExchange:
    """One login, with two client messages and two responses. `user` is authenticated once `is_done` is set."""

    def __init__(self, find: Callable[[str], Credential | None], nonce: str) -> None:
        self._find = find
        self._nonce = nonce
        self._credential: Credential | None = None
        self._header = ""
        self._so_far = ""  # the start of the message that both sides sign
        self.user = ""
        self.is_done = False

    def answer(self, token: bytes) -> bytes:
        """Process a client message and return the response. Raises WrongCredentials."""
        try:
            text = token.decode()
            return (self._first(text) if self._credential is None else self._final(text)).encode()
        except (ValueError, KeyError) as error:
            raise WrongCredentials("malformed SCRAM message") from error

    def _first(self, text: str) -> str:
        binding, identity, bare = text.split(",", 2)
        if binding not in ("n", "y"):
            raise WrongCredentials("channel binding is not supported")
        fields = dict(part.split("=", 1) for part in bare.split(","))
        user = fields["n"].replace("=2C", ",").replace("=3D", "=")
        if identity.removeprefix("a=") not in ("", fields["n"]):
            raise WrongCredentials("the authorization ID must match the user name")
        credential = self._find(user)
        if credential is None:
            raise WrongCredentials("there is no such user")
        self._credential, self.user = credential, user
        self._nonce = fields["r"] + self._nonce
        self._header = f"{binding},{identity},"
        told = f"r={self._nonce},s={b64encode(credential.salt).decode()},i={credential.iterations}"
        self._so_far = f"{bare},{told}"
        return told

    def _final(self, text: str) -> str:
        credential = self._credential
        assert credential is not None
        unsigned, _, proof = text.rpartition(",p=")
        fields = dict(part.split("=", 1) for part in unsigned.split(","))
        if fields["r"] != self._nonce or b64decode(fields["c"]).decode() != self._header:
            # Kafka 4 also rejects this (CVE-2024-56128).
            raise WrongCredentials(
                "the client returned a different nonce or header than expected; if it uses librdkafka, upgrade to "
                "2.6.1 or later"
            )
        name, signed = HASHES[credential.mechanism], f"{self._so_far},{unsigned}".encode()
        signature, given = hmac.digest(credential.stored_key, signed, name), b64decode(proof)
        if len(given) != len(signature):
            raise WrongCredentials("the client proof has the wrong length")
        client_key = bytes(one ^ other for one, other in zip(signature, given, strict=True))
        if not hmac.compare_digest(hashlib.new(name, client_key).digest(), credential.stored_key):
            raise WrongCredentials("the password is wrong")
        self.is_done = True
        return f"v={b64encode(hmac.digest(credential.server_key, signed, name)).decode()}"
