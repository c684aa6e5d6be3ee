"""The packets of the protocol of MySQL and MariaDB, and where a response ends."""

from __future__ import annotations

from collections.abc import Generator
from dataclasses import dataclass, field
from typing import Final, TypeAlias

from seatrial.harness.proxy.database_session import Response

# Commands
QUIT, QUERY, FIELD_LIST, PING, CHANGE_USER, BINLOG_DUMP = 0x01, 0x03, 0x04, 0x0E, 0x11, 0x12
PREPARE, EXECUTE, LONG_DATA, CLOSE, RESET, FETCH, BULK_EXECUTE = 0x16, 0x17, 0x18, 0x19, 0x1A, 0x1C, 0xFA
# The first byte of a packet from the server
OK, LOCAL_FILE, EOF, ERROR = 0x00, 0xFB, 0xFE, 0xFF
PROGRESS: Final = b"\xff\xff\xff"
# Capabilities
TLS: Final = 0x800
COMPRESSION: Final = 0x20 | 1 << 26  # with zlib or zstd
DEPRECATE_EOF, QUERY_ATTRIBUTES = 1 << 24, 1 << 27
# Status flags of the server
IN_TRANSACTION, AUTOCOMMIT, MORE_RESULTS, CURSOR_EXISTS = 1, 2, 8, 0x40
PAYLOAD_MAX: Final = 0xFFFFFF  # A packet of this size is continued by the next one.

Reader: TypeAlias = Generator[None, bytes, None]  # It is sent each payload, and returns after the last one.


def packet(sequence: int, payload: bytes) -> bytes:
    return len(payload).to_bytes(3, "little") + bytes([sequence]) + payload


def integer(data: bytes, start: int) -> tuple[int, int]:
    """Return the length-encoded integer at `start`, and the position after it."""
    size = {0xFC: 2, 0xFD: 3, 0xFE: 8}.get(data[start], 0)
    value = int.from_bytes(data[start + 1 : start + 1 + size], "little") if size else data[start]
    return value, start + 1 + size


def capabilities_of_server(greeting: bytes) -> int:
    """Return the capabilities in the payload of the server's first packet."""
    after_version = greeting.find(b"\0") + 1  # The server's version ends with a zero byte.
    low = after_version + 4 + 8 + 1  # Skip the connection's id, the start of the challenge, and a filler.
    high = low + 2 + 1 + 2  # Skip the low half of the capabilities, the character set, and the status flags.
    return int.from_bytes(greeting[low : low + 2] + greeting[high : high + 2], "little")


@dataclass(frozen=True, slots=True)
class StatementResult:
    """The end of one statement's result. `rows` were changed or returned, and `status` has the server's flags."""

    rows: int
    status: int


@dataclass(eq=False, kw_only=True)
class MysqlResponse(Response):
    """The response to a command. A login is read like CHANGE_USER."""

    command: int
    capabilities: int
    results: list[StatementResult] = field(default_factory=list)
    first: bytes = b""  # the first payload
    is_complete: bool = False
    awaits_client: bool = False  # True during a login, and while the client sends a file.

    def __post_init__(self) -> None:
        self._reader = self._read()
        next(self._reader)

    def read(self, payload: bytes) -> None:
        if payload.startswith(PROGRESS):
            return
        self.first = self.first or payload
        if payload[0] == ERROR:
            self.error = payload
            self.is_complete = True
            return
        try:
            self._reader.send(payload)
        except StopIteration:
            self.is_complete = True

    def set_status(self, status: int) -> None:
        """Replace the flags about transactions in the last stored packet."""
        message = bytearray(self.messages[-1])
        position = 4 + self._status_position(self.messages[-1][4:])
        flags = IN_TRANSACTION | AUTOCOMMIT
        message[position] = message[position] & ~flags | status & flags
        self.messages[-1] = bytes(message)

    @property
    def _has_eof(self) -> bool:
        return not self.capabilities & DEPRECATE_EOF

    def _read(self) -> Reader:
        if self.command in (QUERY, EXECUTE, BULK_EXECUTE):
            while not self.results or self.results[-1].status & MORE_RESULTS:
                yield from self._read_result()
        elif self.command in (FIELD_LIST, FETCH):
            while (yield)[0] != EOF:
                pass
        elif self.command == PREPARE:
            payload = yield
            for count in (int.from_bytes(payload[5:7], "little"), int.from_bytes(payload[7:9], "little")):
                for _ in range(count + self._has_eof if count else 0):
                    yield
        else:
            self.awaits_client = self.command == CHANGE_USER
            payload = yield
            while self.command == CHANGE_USER and payload[0] != OK:
                payload = yield
            if payload[0] == OK:
                self._end_result(payload, 0)

    def _read_result(self) -> Reader:
        payload = yield
        if payload[0] == LOCAL_FILE:
            self.awaits_client = True
            payload = yield
        count, after = integer(payload, 1 if payload[0] == OK else 0)
        if payload[0] == OK:
            self._end_result(payload, count)
            return
        for _ in range(0 if payload[after:] == b"\0" else count):  # MariaDB omits columns that the client has cached.
            yield
        if self._has_eof:
            payload = yield
            if payload[3] & CURSOR_EXISTS:
                self._end_result(payload, 0)
                return
        rows = 0
        while (payload := (yield))[0] != EOF:
            rows += 1
        self._end_result(payload, rows)

    def _end_result(self, payload: bytes, rows: int) -> None:
        self.results.append(StatementResult(rows, payload[self._status_position(payload)]))

    def _status_position(self, payload: bytes) -> int:
        if payload[0] == EOF and self._has_eof:
            return 3
        _, after_rows = integer(payload, 1)
        return integer(payload, after_rows)[1]
