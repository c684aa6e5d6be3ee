"""Finds the commits on a connection to MySQL or MariaDB, including implicit ones and those of stored programs.

The server reports the changed rows and the state of the transaction after each statement. For stored programs, the
session also reads the server's counters of written rows. To act before an autocommitted statement commits, it runs the
statement with autocommit off.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from seatrial.harness.proxy import mysql_packets as packets
from seatrial.harness.proxy.database_session import (
    CONFLICT,
    DEADLOCK,
    DELAY_REQUEST,
    DROP_REQUEST,
    READ_ONLY,
    REQUEST_ERROR,
    SERIALIZATION,
    DatabaseSession,
    Response,
    Route,
    Steps,
    Wire,
)
from seatrial.harness.proxy.mysql_packets import AUTOCOMMIT, IN_TRANSACTION, MysqlResponse, packet
from seatrial.harness.proxy.sql_text import Kind, Statement, Transaction, statements_of, tokens

DIALECT: Final = tokens(
    comment=rb"(?:--\s|\#)[^\n]*|/\*.*?(?:\*/|\Z)",
    string=rb"""'(?:[^'\\]++|\\.|'')*+'?|"(?:[^"\\]++|\\.|"")*+"?""",
    name=rb"`[^`]*`?",
)
LAST_PREPARED: Final = b"\xff" * 4  # MariaDB's id for the statement that the previous request prepared
_IMPLICIT_COMMIT: Final = re.compile(
    r"(?:create|alter|drop|truncate|rename|grant|revoke|lock)\b(?!.* temporary )", re.I
)
_AUTOCOMMIT_ON: Final = re.compile(rb"\bautocommit\s*:?=\s*'?(?:1|on|true)\b", re.I)
# A statement of the session's own would change the results of these.
_READS_DIAGNOSTICS: Final = re.compile(r"found_rows|row_count", re.I)
_CALLS_FUNCTION: Final = re.compile(r"[\w`]\(")
_COUNTERS: Final = (
    b"SHOW SESSION STATUS WHERE Variable_name IN ('Handler_write', 'Handler_update', 'Handler_delete', 'Com_rollback')"
)
_COUNTER_ROW: Final = re.compile(rb".{5}(Handler|Com)_[a-z]+.(\d+)", re.S)


def _error(code: int, text: bytes) -> bytes:
    return bytes([packets.ERROR]) + code.to_bytes(2, "little") + text


# A commit that fails Galera's certification is also reported as a deadlock.
_DEADLOCK: Final = _error(1213, b"#40001Deadlock found when trying to get lock; try restarting transaction")
_READ_ONLY: Final = _error(
    1290, b"#HY000The server is running with the --read-only option so it cannot execute this statement"
)


class _Counters(NamedTuple):
    rows_written: int
    rollbacks: int


@dataclass(slots=True)
class _PreparedStatement:
    """A prepared statement. `unsent_types` are its parameters' types, if their request never reached the server."""

    statements: Sequence[Statement]
    parameters: int
    unsent_types: bytes = b""

    @property
    def _flag_position(self) -> int:
        """The position in an EXECUTE packet of the byte that says whether types follow."""
        return 14 + (self.parameters + 7) // 8

    def keep_types(self, message: bytes) -> None:
        start = self._flag_position + 1
        if self.parameters and message[start - 1]:
            self.unsent_types = message[start : start + 2 * self.parameters]

    def with_types(self, message: bytes) -> bytes:
        """Add the unsent types to an EXECUTE packet, because some clients send them only once."""
        types = self.unsent_types
        self.unsent_types = b""
        position = self._flag_position
        if not types or message[position]:
            return message
        return packet(0, message[4:position] + b"\1" + types + message[position + 1 :])


class MysqlSession(DatabaseSession):
    """A connection to MySQL or MariaDB. Like the server, it handles one command at a time."""

    def __init__(self, wire: Wire) -> None:
        super().__init__(wire)
        self._greeting = b""
        self._capabilities = 0  # those that both sides have announced
        self._prepared: dict[bytes, _PreparedStatement] = {}
        self._response: MysqlResponse | None = None  # the one that is arriving
        self._status = AUTOCOMMIT
        self._transaction = Transaction()

    def size_of(self, data: bytearray, *, is_request: bool) -> int:
        size = int.from_bytes(data[:3], "little")
        if size == packets.PAYLOAD_MAX:
            raise ValueError("the message spans several packets")
        return size + 4

    def unfinished(self) -> Collection[Response]:
        return [self._response] if self._response else []

    def on_response(self, message: bytes) -> None:
        if self._response is None:
            self._greeting = self._greeting or message[4:]
            self.emit(message)
            return
        self._response.read(message[4:])
        self.collect(self._response, message)

    def serve(self) -> Steps[None]:
        login = yield from self.next_request()
        of_client = int.from_bytes(login[4:8], "little")
        self._capabilities = of_client & packets.capabilities_of_server(self._greeting)
        if of_client & packets.TLS or self._capabilities & packets.COMPRESSION:
            raise ValueError("the connection is encrypted or compressed")
        yield from self._call(login, Route.CLIENT, packets.CHANGE_USER)
        while True:
            message = yield from self.next_request()
            yield from self._command(message)
            if not self._status & IN_TRANSACTION:
                self._transaction = Transaction()

    def _command(self, message: bytes) -> Steps[None]:
        command = message[4]
        body = message[5:]
        prepared = self._prepared.get(body[:4])
        if command == packets.BINLOG_DUMP or (command == packets.QUERY and not body.startswith(self._no_attributes)):
            raise ValueError("the connection is used for replication, or the query has attributes")
        if command in (packets.QUIT, packets.LONG_DATA, packets.CLOSE):  # These have no response.
            if command == packets.CLOSE:
                self._prepared.pop(body[:4], None)
            self.send(message)
        elif command == packets.QUERY:
            yield from self._execute(message, statements_of(body.removeprefix(self._no_attributes), DIALECT))
        elif command == packets.EXECUTE and prepared:
            yield from self._execute(prepared.with_types(message), prepared.statements)
        elif command == packets.BULK_EXECUTE and prepared:
            yield from self._execute(message, prepared.statements)
        else:
            response = yield from self._call(message, Route.CLIENT, command)
            if command == packets.PREPARE and not response.error:
                prepared = _PreparedStatement(
                    statements_of(body, DIALECT), int.from_bytes(response.first[7:9], "little")
                )
                self._prepared[LAST_PREPARED] = self._prepared[response.first[1:5]] = prepared

    def _execute(self, message: bytes, statements: Sequence[Statement]) -> Steps[None]:
        for statement in statements:
            if statement.kind is not Kind.DEFINITION:
                self._transaction.add(statement)
        if not self.is_watched or not statements:
            yield from self._run(message, statements, Route.CLIENT)
            return
        name = self._transaction.name or statements[0].shape
        is_plain = len(statements) == 1 and _is_plain(statements[0])
        is_autocommit = self._status & (AUTOCOMMIT | IN_TRANSACTION) == AUTOCOMMIT
        if is_plain and is_autocommit and self.may_hit(name, DROP_REQUEST, DELAY_REQUEST, REQUEST_ERROR):
            yield from self._execute_then_commit(message, statements[0], name)
        elif is_plain and self.may_hit(name, REQUEST_ERROR):
            yield from self._execute_then_fail(message, statements[0], name)
        else:
            yield from self._execute_at_once(message, statements, name, is_plain=is_plain)

    def _execute_at_once(
        self, message: bytes, statements: Sequence[Statement], name: str, *, is_plain: bool
    ) -> Steps[None]:
        """Run a request that cannot be undone, so that the toxics which act before it rely on a prediction."""
        kinds = {statement.kind for statement in statements}
        commits = not is_plain and self._will_commit(statements)
        possible = {SERIALIZATION} if commits else set()
        if not is_plain and kinds & {Kind.WRITE, Kind.CALL}:
            possible |= {DEADLOCK, CONFLICT, READ_ONLY}
        if (error := self.error_for(name, possible)) is not None:
            yield from self._reject(message, error)
            return
        if commits or Kind.CALL in kinds:
            yield from self.before_commit(name, may_delay=commits)
        response, _, is_committed = yield from self._run(message, statements, Route.KEPT)
        yield from self.after_commit(name, is_applied=is_committed)
        self.deliver(response)

    def _execute_then_fail(self, message: bytes, statement: Statement, name: str) -> Steps[None]:
        """Run a statement of an open transaction, and undo it if it wrote and an error is due."""
        had_written = self._transaction.has_written
        possible = {DEADLOCK, CONFLICT}
        if not had_written and not (yield from self._ask(b"SAVEPOINT seatrial")).error:
            possible.add(READ_ONLY)
        response, wrote, is_committed = yield from self._run(message, [statement], Route.KEPT)
        can_undo = wrote and not is_committed
        can_fail = can_undo and _reports_errors(statement) and self._transaction.has_new_name()
        error = self.error_for(name, possible) if can_fail else None
        if error == READ_ONLY:  # Only the statement fails.
            yield from self._ask(b"ROLLBACK TO seatrial")
            self._transaction.has_written = False
            _replace(response, _READ_ONLY)
        elif error is not None:
            yield from self._ask(b"ROLLBACK")
            _replace(response, _DEADLOCK)
        yield from self.after_commit(name, is_applied=is_committed)
        self.deliver(response)

    def _execute_then_commit(self, message: bytes, statement: Statement, name: str) -> Steps[None]:
        """Run an autocommitted statement in two steps, so that toxics can act if it wrote."""
        yield from self._ask(b"SET autocommit=0")
        response, wrote, is_committed = yield from self._run(message, [statement], Route.KEPT)
        if wrote and not is_committed:  # A table without transactions has already been changed.
            possible = (SERIALIZATION, DEADLOCK, READ_ONLY, CONFLICT) if _reports_errors(statement) else ()
            error = self.error_for(name, possible)
            if error is None:
                yield from self.before_commit(name)
            else:
                _replace(response, _READ_ONLY if error == READ_ONLY else _DEADLOCK)
        end = yield from self._ask(b"ROLLBACK" if response.error else b"COMMIT")
        yield from self._ask(b"SET autocommit=1")
        if end.error and not response.error:
            _replace(response, end.error)
        if not response.error:
            response.set_status(self._status)
        yield from self.after_commit(name, is_applied=wrote and not response.error)
        self.deliver(response)

    def _will_commit(self, statements: Sequence[Statement]) -> bool:
        """Predict whether the statements commit a write, if each one that can write does."""
        has_written = self._transaction.has_written
        is_open = bool(self._status & IN_TRANSACTION) or not self._status & AUTOCOMMIT
        for statement in statements:
            if statement.kind is Kind.COMMIT_PREPARED or (has_written and self._commits(statement)):
                return True
            if statement.kind in (Kind.WRITE, Kind.CALL, Kind.INDIRECT):
                if not is_open:
                    return True
                has_written = True
            elif statement.kind in (Kind.BEGIN, Kind.COMMIT, Kind.ROLLBACK):
                has_written = False
                is_open = statement.kind is Kind.BEGIN or not self._status & AUTOCOMMIT
        return False

    def _commits(self, statement: Statement) -> bool:
        if statement.kind is Kind.OTHER and _AUTOCOMMIT_ON.search(statement.text):
            return not self._status & AUTOCOMMIT
        return statement.kind in (Kind.BEGIN, Kind.COMMIT) or bool(_IMPLICIT_COMMIT.match(statement.shape))

    def _run(
        self, message: bytes, statements: Sequence[Statement], route: Route
    ) -> Steps[tuple[MysqlResponse, bool, bool]]:
        """Send a request. Return its response, whether it wrote, and whether it committed a write."""
        is_opaque = route is Route.KEPT and any(map(_is_opaque, statements))
        before = (yield from self._counters()) if is_opaque else None
        response = yield from self._call(message, route, message[4])
        wrote_unseen = False
        if before is not None and not response.error:
            after = yield from self._counters()
            wrote_unseen = after.rows_written > before.rows_written
            if after.rollbacks > before.rollbacks and len(statements) == 1:
                wrote_unseen = self._transaction.has_written = False
        wrote, is_committed = self._follow(statements, response, wrote_unseen=wrote_unseen)
        if response.error and route is Route.KEPT and self._status & IN_TRANSACTION:
            # An error has no status, but may have ended the transaction.
            yield from self._call(packet(0, bytes([packets.PING])), Route.HIDDEN, packets.PING)
        return response, wrote, is_committed and not response.error

    def _follow(
        self, statements: Sequence[Statement], response: MysqlResponse, *, wrote_unseen: bool
    ) -> tuple[bool, bool]:
        """Update the transaction from the results. Return whether the request wrote, and committed a write."""
        wrote = is_committed = False
        results = response.results[-len(statements) :]  # A procedure's result sets precede its own result.
        for statement, result in zip(statements, results, strict=False):
            changed_rows = statement.kind is Kind.WRITE and result.rows > 0
            if changed_rows or statement.kind is Kind.COMMIT_PREPARED or (wrote_unseen and _is_opaque(statement)):
                wrote = self._transaction.has_written = True
            if statement.kind is Kind.ROLLBACK:
                self._transaction = Transaction()
            elif self._commits(statement) or not result.status & IN_TRANSACTION:
                is_committed |= self._transaction.has_written
                self._transaction = Transaction()
            else:
                self._transaction.add(statement)
        return wrote, is_committed

    def _reject(self, message: bytes, error: int) -> Steps[None]:
        """Fail a request without running it, and leave the server in the state that the real error leaves."""
        if message[4] == packets.EXECUTE:
            if not self._capabilities & packets.QUERY_ATTRIBUTES:
                self._prepared[message[5:9]].keep_types(message)
            yield from self._call(packet(0, bytes([packets.RESET]) + message[5:9]), Route.HIDDEN, packets.RESET)
        yield from self._ask(b"DO 0" if error == READ_ONLY else b"ROLLBACK")
        self.emit(packet(1, _READ_ONLY if error == READ_ONLY else _DEADLOCK))

    def _counters(self) -> Steps[_Counters]:
        response = yield from self._ask(_COUNTERS)
        totals = {b"Handler": 0, b"Com": 0}
        for row in filter(None, map(_COUNTER_ROW.fullmatch, response.messages)):
            totals[row[1]] += int(row[2])
        return _Counters(rows_written=totals[b"Handler"], rollbacks=totals[b"Com"])

    @property
    def _no_attributes(self) -> bytes:
        """The start of a query without attributes."""
        return b"\0\1" if self._capabilities & packets.QUERY_ATTRIBUTES else b""

    def _ask(self, sql: bytes) -> Steps[MysqlResponse]:
        return self._call(packet(0, bytes([packets.QUERY]) + self._no_attributes + sql), Route.HIDDEN, packets.QUERY)

    def _call(self, message: bytes, route: Route, command: int) -> Steps[MysqlResponse]:
        """Send a command and wait for its response. Meanwhile, forward the packets of a login or a file."""
        response = self._response = MysqlResponse(route=route, command=command, capabilities=self._capabilities)
        self.send(message)
        while not response.is_complete:
            if response.awaits_client:
                self.deliver(response)
            if response.awaits_client and (message := self.take_request()):
                self.send(message)
                response.awaits_client = command == packets.CHANGE_USER or len(message) > 4
            else:
                yield
        self._response = None
        if response.results:
            self._status = response.results[-1].status
        return response


def _is_opaque(statement: Statement) -> bool:
    """Return whether a statement can write rows that its result does not count."""
    if _READS_DIAGNOSTICS.search(statement.shape):
        return False
    if statement.kind in (Kind.READ, Kind.OTHER):
        return bool(_CALLS_FUNCTION.search(statement.shape)) and not _AUTOCOMMIT_ON.search(statement.text)
    return statement.kind in (Kind.CALL, Kind.INDIRECT)


def _reports_errors(statement: Statement) -> bool:
    """MariaDB turns the errors of `DO` into warnings."""
    return not re.match(r"(?i)do\b", statement.shape)


def _is_plain(statement: Statement) -> bool:
    """Return whether a statement can write, but cannot end a transaction."""
    return statement.kind is Kind.WRITE or (statement.kind in (Kind.INDIRECT, Kind.READ) and _is_opaque(statement))


def _replace(response: MysqlResponse, error: bytes) -> None:
    response.error = error
    response.messages = [packet(response.messages[0][3], error)]
