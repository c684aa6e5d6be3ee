"""Reads as much of PostgreSQL's protocol as the toxics on commits need, including prepared statements and pipelines.

To fail a request, the session replaces it with one that the server rejects, and then rewrites that error. The server
therefore aborts the transaction and skips the rest of a pipeline itself, as it does after the real error.
"""

from __future__ import annotations

import re
from collections import deque
from typing import Final

from seatrial.harness.proxy.sql_session import COMMIT, Exchange, SqlSession, kinds_of

ERRORS: Final = (  # in the order of the attribute `error`
    (b"40001", b"could not serialize access due to read/write dependencies among transactions"),
    (b"40P01", b"deadlock detected"),
    (b"25006", b"cannot execute this statement in a read-only transaction"),
)
ENCRYPTION_REQUESTS: Final = (80877103, 80877104)  # for TLS and for GSSAPI
STARTUP_BYTES_MAX: Final = 10_000  # the server's own limit
_QUOTED: Final = re.compile(
    rb"""--[^\n]*|/\*.*?(?:\*/|\Z)|\b[eE]'(?:[^'\\]++|\\.)*+'?|'[^']*'?|"[^"]*"?|(\$(?:[a-zA-Z_]\w*)?\$).*?(?:\1|\Z)""",
    re.S,
)
_MARKER: Final = re.compile(rb"seatrial_fault_([012])")
_NOTHING_APPLIED: Final = re.compile(rb"(?:INSERT 0 0|(?:UPDATE|DELETE|MERGE|COPY) 0|BEGIN|ROLLBACK|SET)\0")


def _message(kind: bytes, body: bytes) -> bytes:
    return kind + (len(body) + 4).to_bytes(4, "big") + body


class PostgresSession(SqlSession):
    """A connection to PostgreSQL. An exchange ends with the server's ReadyForQuery."""

    def __post_init__(self) -> None:
        super().__post_init__()
        self._started = self._negotiating = False
        self._statements: dict[bytes, tuple[str, ...]] = {}
        self._portals: dict[bytes, tuple[str, ...]] = {}
        self._pending: deque[Exchange] = deque()
        self._unsynced: Exchange | None = None  # the extended-query messages since the last Sync
        self._last_request = b""
        self._applied = self._failed = False  # the outcome so far of the oldest pending exchange
        self._errors_due = False

    def size_of(self, data: bytearray, *, is_request: bool) -> int:
        if self._negotiating and not is_request:
            return 1
        start = int(self._started or not is_request)  # The startup messages have no type.
        if len(data) < start + 4:
            return start + 4
        size = int.from_bytes(data[start : start + 4], "big")
        if not (size >= 4 if start else 8 <= size <= STARTUP_BYTES_MAX):
            raise ValueError("not a message of PostgreSQL")
        return start + size

    def request(self, message: bytes) -> None:
        kind, body = message[:1], message[5:]
        if not self._started:
            self._negotiating = int.from_bytes(message[4:8], "big") in ENCRYPTION_REQUESTS
            self._started = not self._negotiating
            self._pending += [Exchange()] * self._started
        elif kind == b"P":
            name, sql, _ = body.split(b"\0", 2)
            self._statements[name] = kinds_of(sql, _QUOTED)
        elif kind == b"B":
            portal, name, _ = body.split(b"\0", 2)
            self._portals[portal] = self._statements.get(name, ())
        elif kind == b"C":
            (self._statements if body[:1] == b"S" else self._portals).pop(body[1:-1], None)
        elif kind == b"Q":
            message = self._execute(message, kinds_of(body, _QUOTED))
        elif kind == b"E":
            message = self._execute(message, self._portals.pop(body.partition(b"\0")[0], ()))
        elif kind in b"dcf" and self._last_request == b"S" and self._pending:
            self._unsynced = self._pending.pop()  # The server ignores a Sync during COPY.
        if self._started and kind in b"QSF":
            self._pending.append(self._unsynced or Exchange())
            self._unsynced = None
        self._last_request = kind
        self.to_server += message

    def _execute(self, message: bytes, kinds: tuple[str, ...]) -> bytes:
        """Return the bytes to send for a Query or an Execute."""
        exchange = self.intercept(kinds)
        if exchange is None:
            return b""
        self._unsynced = self._unsynced or Exchange()
        self._unsynced.commits |= exchange.commits
        if exchange.error is None:
            return message
        self._errors_due = True
        marker = b"seatrial_fault_%d\0" % exchange.error  # neither valid SQL nor the name of a portal
        failing = _message(b"Q", marker) if message[:1] == b"Q" else _message(b"E", marker + bytes(4))
        if COMMIT not in kinds:
            return failing
        self._pending.append(Exchange(hidden=True))  # A commit that fails also ends the transaction.
        return _message(b"Q", b"ROLLBACK\0") + failing

    def response(self, message: bytes) -> None:
        kind = message[:1]
        if self._negotiating:
            if kind != b"N":
                raise ValueError("the connection is encrypted")
            self._negotiating = False
            self.to_client += message
            return
        if kind == b"E":
            message = self._error(message)
        oldest = self._pending[0] if self._pending else Exchange()
        if oldest.hidden and (kind == b"Z" or message[5:] == b"ROLLBACK\0" or b"\0C25P01\0" in message):
            message = b""  # 25P01 warns that there is no transaction to roll back.
        if kind == b"C":
            self._applied |= not _NOTHING_APPLIED.match(message, 5)
        if oldest.commits:
            self.hold(message)
        else:
            self.to_client += message
        if kind == b"G":  # The server waits for the data of a COPY.
            self.release()
        elif kind == b"Z" and self._pending:
            self._ready(message[5:])

    def _error(self, message: bytes) -> bytes:
        self._failed = True
        if self._pending and self._pending[0].hidden:  # After an error in a pipeline, the server skips the ROLLBACK.
            self._pending.popleft()
        if not self._errors_due or not (marker := _MARKER.search(message)):
            return message
        return _message(b"E", b"SERROR\0VERROR\0C%s\0M%s\0\0" % ERRORS[int(marker[1])])

    def _ready(self, status: bytes) -> None:
        if self._pending.popleft().commits:
            self.finish_commit(applied=self._applied and not self._failed)
        self._applied = self._failed = False
        if status and not self._pending and self._unsynced is None:
            self.in_transaction = status != b"I"
            self.has_written &= self.in_transaction
