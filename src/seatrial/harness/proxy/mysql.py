"""Reads as much of the protocol of MySQL and MariaDB as the toxics on commits need, including prepared statements.

To fail a request, the session replaces it with one that leaves the server in the same state as the real error, and then
replaces the response.
"""

from __future__ import annotations

import re
from collections import deque
from typing import Final

from seatrial.harness.proxy.sql_session import READ_ONLY, Exchange, SqlSession, kinds_of

# A commit that fails Galera's certification is also reported as a deadlock.
_DEADLOCK: Final = 1213, b"#40001Deadlock found when trying to get lock; try restarting transaction"
_READ_ONLY: Final = 1290, b"#HY000The server is running with the --read-only option so it cannot execute this statement"
QUIT, QUERY, PING, PREPARE, EXECUTE, LONG_DATA, CLOSE, BULK_EXECUTE = 0x01, 0x03, 0x0E, 0x16, 0x17, 0x18, 0x19, 0xFA
OK, LOCAL_FILE, EOF, ERROR = 0x00, 0xFB, 0xFE, 0xFF
# Capabilities of the client
UNREADABLE: Final = 0x20 | 0x800 | 1 << 26  # compression with zlib, TLS, compression with zstd
DEPRECATE_EOF, QUERY_ATTRIBUTES = 1 << 24, 1 << 27
IN_TRANSACTION, AUTOCOMMIT, MORE_RESULTS = 1, 2, 8  # status flags of the server
LAST_PREPARED: Final = b"\xff" * 4  # MariaDB's id for the statement that the previous request prepared
PAYLOAD_MAX: Final = 0xFFFFFF  # A packet of this size is continued by the next one.
_QUOTED: Final = re.compile(
    rb"""(?:--\s|\#)[^\n]*|/\*.*?(?:\*/|\Z)|'(?:[^'\\]++|\\.)*+'?|"(?:[^"\\]++|\\.)*+"?|`[^`]*`?""", re.S
)


def _packet(sequence: int, payload: bytes) -> bytes:
    return len(payload).to_bytes(3, "little") + bytes([sequence]) + payload


def _integer(data: bytes, start: int) -> tuple[int, int]:
    """Return the length-encoded integer at `start`, and the position after it."""
    size = {0xFC: 2, 0xFD: 3, 0xFE: 8}.get(data[start], 0)
    return int.from_bytes(data[start + 1 : start + 1 + size], "little") if size else data[start], start + 1 + size


class MysqlSession(SqlSession):
    """A connection to MySQL or MariaDB. A request has the sequence number 0, and its response starts at 1."""

    def __post_init__(self) -> None:
        super().__post_init__()
        self._capabilities: int | None = None
        self._statements: dict[bytes, tuple[str, ...]] = {}
        self._pending: deque[Exchange] = deque()
        self._current = Exchange()  # the exchange whose response is arriving
        self._logged_in = False
        self._client_wraps = self._server_wraps = False  # whether a sequence number may start over within a message
        self._ends_due = 0  # the EOF packets that remain in the result set of a commit

    def size_of(self, data: bytearray, *, is_request: bool) -> int:
        size = int.from_bytes(data[:3], "little")
        if size == PAYLOAD_MAX:
            raise ValueError("the message spans several packets")
        return size + 4

    def request(self, message: bytes) -> None:
        sequence, payload = message[3], message[4:]
        if self._capabilities is None:
            self._capabilities = int.from_bytes(payload[:4], "little")
            if self._capabilities & UNREADABLE:
                raise ValueError("the connection is encrypted or compressed")
        elif sequence == 0 and not self._client_wraps:
            message = self._command(payload[0], message)
        self._client_wraps = sequence == 255 and bool(payload)
        self.to_server += message

    def _command(self, command: int, message: bytes) -> bytes:
        """Return the bytes to send for a command."""
        body, kinds = message[5:], tuple[str, ...]()
        attributes = b"\0\1" if (self._capabilities or 0) & QUERY_ATTRIBUTES else b""
        if command in (QUIT, LONG_DATA, CLOSE):  # These have no response.
            if command == CLOSE:
                self._statements.pop(body[:4], None)
            return message
        if command == PREPARE:
            self._statements[LAST_PREPARED] = kinds_of(body, _QUOTED)
            self._pending.append(Exchange(prepares=self._statements[LAST_PREPARED]))
            return message
        if command == QUERY:
            if not body.startswith(attributes):
                raise ValueError("the query has attributes")
            kinds = kinds_of(body[len(attributes) :], _QUOTED)
        elif command in (EXECUTE, BULK_EXECUTE):
            kinds = self._statements.get(body[:4], ())
        if (exchange := self.intercept(kinds)) is None:
            return b""
        self._pending.append(exchange)
        if exchange.error is None:
            return message
        # A deadlock rolls back the whole transaction. On a read-only server, only the statement fails.
        return _packet(0, bytes([PING]) if exchange.error == READ_ONLY else bytes([QUERY]) + attributes + b"ROLLBACK")

    def response(self, message: bytes) -> None:
        sequence, payload = message[3], message[4:]
        head = payload[0] if payload else None
        is_first = self._logged_in and sequence == 1 and not self._server_wraps and bool(self._pending)
        self._server_wraps = sequence == 0 and head not in (EOF, ERROR)
        if is_first:
            self.release()
            self._current, self._ends_due = self._pending.popleft(), 0
        exchange = self._current
        if is_first and exchange.prepares is not None:
            if head == OK:
                self._statements[payload[1:5]] = exchange.prepares
        elif head == OK and (is_first or not self._logged_in):
            self._logged_in = True
            status = self._outcome(payload)[1]
            self.autocommit = bool(status & AUTOCOMMIT)
            if not self._pending:
                self.in_transaction = bool(status & IN_TRANSACTION)
                self.has_written &= self.in_transaction
        if is_first and exchange.error is not None:
            code, text = _READ_ONLY if exchange.error == READ_ONLY else _DEADLOCK
            self.to_client += _packet(1, bytes([ERROR]) + code.to_bytes(2, "little") + text)
        elif exchange.commits:
            self._commit_response(message, head)
        else:
            self.to_client += message

    def _commit_response(self, message: bytes, head: int | None) -> None:
        """Withhold the response to a commit until its last packet shows whether the commit was applied."""
        applied: bool | None = None
        if head == ERROR or (head == LOCAL_FILE and not self._ends_due):
            applied = False
        elif self._ends_due:
            self._ends_due -= head == EOF
            applied = True if not self._ends_due and not self._outcome(message[4:])[1] & MORE_RESULTS else None
        elif head == OK:
            rows, status = self._outcome(message[4:])
            applied = None if status & MORE_RESULTS else bool(rows or self.held or self._current.is_explicit)
        else:  # A result set begins. Older clients also get an EOF after its columns.
            self._ends_due = 1 if (self._capabilities or 0) & DEPRECATE_EOF else 2
        self.hold(message)
        if applied is not None:
            self._current.commits = False
            self.finish_commit(applied=applied)

    def _outcome(self, payload: bytes) -> tuple[int, int]:
        """Return the affected rows and the status flags of an OK or EOF packet."""
        if payload[0] == EOF and not (self._capabilities or 0) & DEPRECATE_EOF:
            return 0, payload[3]
        rows, after = _integer(payload, 1)
        return rows, payload[_integer(payload, after)[1]]
