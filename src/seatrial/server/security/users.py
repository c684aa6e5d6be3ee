"""The users of a node's clients: those of its users file, and those whose SCRAM credentials the cluster keeps.

Rule: a password is compared in constant time and never logged; what is costly by design runs in a thread of its own, so
that whoever guesses passwords does not keep the node from its heartbeats.  A user of the file hides one of that name in
the cluster.
"""

from __future__ import annotations

import asyncio
import hmac
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final

from seatrial.env import Files, Worker, secret_bytes
from seatrial.server.errors import StartError
from seatrial.server.json_logging import Logger
from seatrial.server.kafka.auth.scram import ITERATIONS_MIN, derived, is_password, salted_password
from seatrial.server.security.watched_files import WatchedFiles
from seatrial.server.state.metadata import MetadataMachine
from seatrial.server.state.security import Credential
from seatrial.server.transport_factory import read_whole

_USAGE_STATUS: Final = 64  # `process.EXIT_STATUS`


class BadUsersFile(ValueError):
    """The message names no password."""


class Users:
    """Answers whether a password is somebody's (`kafka.sasl.Users`)."""

    def __init__(
        self,
        path: str,
        files: Files,
        metadata: Callable[[], MetadataMachine],
        logger: Logger,
    ) -> None:
        """path: of the users file; "" where there is none.  Raises BadUsersFile, OSError."""
        self._files = files
        self._metadata = metadata
        self._passwords: Mapping[str, str] = {}
        self._derived: dict[tuple[str, int], Credential] = {}  # of the file's users, who have logged in by SCRAM
        self._worker: Worker | None = None
        self._key = secret_bytes(32)
        self._right: dict[Credential, bytes] = {}  # the password that was found to be right, under this node's key
        self.look: Callable[[float], None] = lambda now_s: None
        if path:
            self.look = WatchedFiles("users", [path], partial(read_whole, files), self._take, logger).look

    def credential(self, user: str, mechanism: int) -> Credential | None:
        password = self._passwords.get(user)
        if password is None:
            return self._metadata().security.credentials.get((user, mechanism))
        known = self._derived.get((user, mechanism))
        if known is None:
            salt = secret_bytes(16)
            salted = salted_password(password, mechanism, salt, ITERATIONS_MIN)
            known = self._derived[user, mechanism] = derived(user, mechanism, salt, ITERATIONS_MIN, salted)
        return known

    async def check(self, user: str, password: str) -> bool:
        own = self._passwords.get(user)
        if own is not None:
            return hmac.compare_digest(own.encode(), password.encode())
        credentials = self._metadata().security.credentials
        found = next((credentials[user, number] for number in (2, 1) if (user, number) in credentials), None)
        if found is None:
            return False
        seen = hmac.digest(self._key, password.encode(), "sha256")
        if hmac.compare_digest(self._right.get(found, b""), seen):
            return True
        is_right = await self._derive(password, found)
        if is_right:
            self._right = {one: kept for one, kept in self._right.items() if one in credentials.values()}
            self._right[found] = seen
        return is_right

    async def _derive(self, password: str, credential: Credential) -> bool:
        if self._worker is None:
            self._worker = self._files.worker("passwords")
        future: asyncio.Future[bool] = asyncio.get_running_loop().create_future()

        def done(result: bool | BaseException) -> None:
            if not future.done():
                future.set_result(result is True)

        self._worker.submit(lambda: is_password(password, credential), done)
        return await future

    def _take(self, contents: Sequence[bytes]) -> None:
        """The users file is there, or has changed.  Raises BadUsersFile."""
        from seatrial.inputs.files import toml_of

        try:
            table = toml_of(contents[0])
        except ValueError:  # whose message may show a line of the file
            table = {"": ""}
        if not all(name and isinstance(password, str) and password for name, password in table.items()):
            raise BadUsersFile('--users-file is no TOML file with a line for each user, such as alice = "password"')
        self._passwords = table
        self._derived.clear()

    def close(self) -> None:
        if self._worker is not None:
            self._worker.close()


def users_of(path: str, files: Files, metadata: Callable[[], MetadataMachine], logger: Logger) -> Users:
    """Raises StartError for a file that cannot be used."""
    try:
        return Users(path, files, metadata, logger)
    except (BadUsersFile, OSError) as error:
        reason = f"--users-file {path}: {error.strerror}" if isinstance(error, OSError) else str(error)
        raise StartError(_USAGE_STATUS, reason) from None
