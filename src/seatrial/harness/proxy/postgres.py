"""Reads as much of PostgreSQL's protocol as the toxics on commits need, including prepared statements and pipelines.

While commits are watched, the session runs one statement at a time. Just before each commit, it asks the server whether
the transaction has an id, which it gets with its first write. A simple query commits as soon as it ends, so the session
puts it into an explicit transaction. It first lets the server parse a query of several statements as a whole, because a
syntax error in any of them prevents all.

To fail a statement, the session sends one that the server rejects. The server therefore aborts the transaction and
skips the rest of a pipeline itself, as it does after the real error.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from seatrial.harness.proxy.database_session import (
    CONFLICT,
    DEADLOCK,
    READ_ONLY,
    REQUEST_ERROR,
    SERIALIZATION,
    DatabaseSession,
    Response,
    Route,
    Steps,
    Wire,
)
from seatrial.harness.proxy.sql_text import SEPARATOR, Kind, Statement, Transaction, statements_of, tokens

ENCRYPTION_REQUESTS: Final = (80877103, 80877104)  # for TLS and for GSSAPI
STARTUP_BYTES_MAX: Final = 10_000  # the server's own limit
IDLE, IN_BLOCK, ABORTED = b"I", b"T", b"E"
DIALECT: Final = tokens(
    # Before Python 3.11.5, a possessive group keeps what its last, failed attempt has read. An atomic group does not.
    comment=rb"--[^\n\r]*|/\*(?>(?:/\*.*?\*/|[^*/]++|(?!\*/).)*)(?:\*/|\Z)",
    string=rb"""\b[eE]'(?:[^'\\]++|\\.|'')*+'?|'(?:[^']++|'')*+'?"""
    rb"|(?<![\w$])(?P<tag>\$(?:[a-zA-Z_\x80-\xff][\w\x80-\xff]*)?\$).*?(?:(?P=tag)|\Z)",
    name=rb'"[^"]*"?',
)
# For each request that has a response, the types of the messages that end it.
_ENDS: Final = {b"P": b"1", b"B": b"2", b"C": b"3", b"D": b"Tn", b"E": b"CIs", b"S": b"Z", b"Q": b"Z", b"F": b"Z"}
_ISOLATION_IF_WRITTEN: Final = (
    b"SELECT pg_catalog.current_setting('transaction_isolation') "
    b"WHERE pg_catalog.txid_current_if_assigned() IS NOT NULL"
)
_OWN_NAME: Final = b"seatrial\0"  # of the session's statement and portal, so that the unnamed ones stay intact
_CHANGES_TABLE: Final = re.compile(r"(?!.*\bconcurrently\b)(?:truncate|refresh|(?:create|alter|drop) table)\b", re.I)
_MAY_COMMIT: Final = re.compile(rb"\b(?:commit|rollback|call)\b", re.I)
_ALREADY_IN_BLOCK: Final = b"\0C25001\0"
_NOT_IN_BLOCK: Final = b"\0C25P01\0"
_SEVERAL_STATEMENTS: Final = b"\0Rexec_parse_message\0"  # the source of the error for a Parse that is otherwise valid


def _message(kind: bytes, body: bytes = b"") -> bytes:
    return kind + (len(body) + 4).to_bytes(4, "big") + body


def _error(code: str, text: str) -> bytes:
    return _message(b"E", f"SERROR\0VERROR\0C{code}\0M{text}\0\0".encode())


_SYNC: Final = _message(b"S")
_FLUSH: Final = _message(b"H")
_DEADLOCK: Final = _error("40P01", "deadlock detected")
_CONCURRENT_UPDATE: Final = _error("40001", "could not serialize access due to concurrent update")
_DEPENDENCIES: Final = _error("40001", "could not serialize access due to read/write dependencies among transactions")


@dataclass(eq=False, kw_only=True)
class _Response(Response):
    request: bytes  # the type of the request
    statements: deque[Statement] = field(default_factory=deque)  # those that have not completed


class _Failed(Exception):
    """A statement failed. `message` is the ErrorResponse for the client."""

    def __init__(self, message: bytes) -> None:
        self.message = message


class PostgresSession(DatabaseSession):
    """A connection to PostgreSQL."""

    def __init__(self, wire: Wire) -> None:
        super().__init__(wire)
        self._is_started = False
        self._is_negotiating = False
        self._statements: dict[bytes, Statement] = {}
        self._portals: dict[bytes, Statement] = {}
        self._pending: deque[_Response] = deque()
        self._status = IDLE
        self._transaction = Transaction()
        self._prepared_name = ""  # of the last transaction that was prepared for a two-phase commit
        self._committing = ""  # the name of a statement that commits on its own, until its outcome is known
        self._is_simple = False  # whether the current request is a simple query
        self._owns_block = False  # whether the session began the transaction block
        self._is_skipping = False  # whether the server discards all requests until the next Sync
        self._is_copying = False  # whether the server waits for the data of a COPY

    def size_of(self, data: bytearray, *, is_request: bool) -> int:
        if self._is_negotiating and not is_request:
            return 1
        start = int(self._is_started or not is_request)  # The startup messages have no type.
        if len(data) < start + 4:
            return start + 4
        size = int.from_bytes(data[start : start + 4], "big")
        if not (size >= 4 if start else 8 <= size <= STARTUP_BYTES_MAX):
            raise ValueError("not a message of PostgreSQL")
        return start + size

    def unfinished(self) -> Collection[Response]:
        return self._pending

    # -- requests

    def serve(self) -> Steps[None]:
        while not self._is_started:
            message = yield from self.next_request()
            self._is_negotiating = int.from_bytes(message[4:8], "big") in ENCRYPTION_REQUESTS
            self._is_started = not self._is_negotiating
            self.send(message)
        self._pending.append(_Response(route=Route.CLIENT, request=b"Q"))  # The login also ends with ReadyForQuery.
        previous = b"S"
        is_watched = False
        while True:
            message = yield from self.next_request()
            kind = message[:1]
            if previous in b"QSFpcf":  # The mode does not change within a pipeline.
                is_watched = self.is_watched
            if kind in b"dcf" and previous == b"S" and self._pending:
                self._pending.pop()  # The server ignores a Sync during COPY.
            statements = self._read(kind, message[5:])
            if is_watched and kind in b"QES":
                yield from self._watch(message, statements)
            else:
                self._request(message, Route.CLIENT, statements)
            if kind in b"QSF" or (kind == b"H" and not self.is_next(_SYNC)):
                self.release()
            previous = kind

    def _read(self, kind: bytes, body: bytes) -> Sequence[Statement]:
        """Track prepared statements and portals. Return the statements that the request runs."""
        if kind == b"Q":
            return _statements(body[:-1])
        if kind == b"E":
            return [self._portals.pop(body.partition(b"\0")[0], Statement())]
        if kind == b"P":
            name, sql, _ = body.split(b"\0", 2)
            self._statements[name] = next(iter(_statements(sql)), Statement())
        elif kind == b"B":
            portal, name, _ = body.split(b"\0", 2)
            self._portals[portal] = self._statements.get(name, Statement())
        elif kind == b"C":
            (self._statements if body[:1] == b"S" else self._portals).pop(body[1:-1], None)
        return ()

    def _watch(self, message: bytes, statements: Sequence[Statement]) -> Steps[None]:
        """Handle a Query, an Execute or a Sync, each of which can commit."""
        self._is_simple = message[:1] == b"Q"
        self.is_holding = True
        yield from self._catch_up()
        if self._is_skipping:
            self._request(message, Route.CLIENT)
            self.release()
        else:
            yield from self._run(message, statements)

    def _run(self, message: bytes, statements: Sequence[Statement]) -> Steps[None]:
        kind = message[:1]
        try:
            if kind == b"Q":
                yield from self._query(message, statements)
            elif kind == b"E":
                self.deliver((yield from self._execute(message, statements[0])))
            else:
                yield from self._sync()
        except _Failed as failed:
            self.emit(failed.message)
            yield from self._end_own_commit(is_applied=False)
            if self._owns_block and self._status != IDLE:
                yield from self._call(_message(b"Q", b"ROLLBACK\0"), Route.HIDDEN)
            if kind == b"S" and self._is_skipping:
                yield from self._call(_SYNC, Route.HIDDEN)
            self.release()
        self._owns_block = False
        if kind != b"E":
            self.emit(_message(b"Z", self._status))

    def _query(self, message: bytes, statements: Sequence[Statement]) -> Steps[None]:
        if len(statements) > 1 and not (yield from self._parses_as_several(message[5:])):
            statements = [Statement()]
        is_single = len(statements) <= 1
        response = Response(route=Route.KEPT)
        for statement in statements or [Statement()]:
            self.deliver(response)
            if self._owns_block and _requires_explicit_block(statement):
                yield from self._ask(b"ROLLBACK")  # The server now rejects the statement, as it would have.
            if self._status == IDLE and _runs_in_block(statement, is_single=is_single):
                yield from self._ask(b"BEGIN")
                self._owns_block = True
            query = message if is_single else _message(b"Q", statement.text + b"\0")
            try:
                response = yield from self._execute(query, statement)
            except _Failed as failed:
                raise _Failed(_shifted(failed.message, b"" if is_single else message[5:][: statement.offset])) from None
            yield from self._end_own_commit(is_applied=True)
            if statement.kind is Kind.BEGIN or self._status == IDLE:
                self._owns_block = False
        if self._owns_block:  # The server reports the completion of the last statement only after the commit.
            completion = response.messages.pop()
            self.deliver(response)
            yield from self._commit(_message(b"Q", b"COMMIT\0"), Statement(kind=Kind.COMMIT))
            self.emit(completion)
        self.deliver(response)

    def _parses_as_several(self, sql: bytes) -> Steps[bool]:
        """Return whether a query consists of several statements without a syntax error. Nothing of it is run.

        The query is sent to the server in a Parse message, which allows only one statement. The server's error shows
        whether the query was rejected for that reason or for its syntax.
        """
        has_earlier_statements = bool(self._transaction.name)  # A transaction's name lists its statements so far.
        in_implicit_transaction = self._status == IDLE and has_earlier_statements
        if in_implicit_transaction:
            return True  # The expected error would abort that transaction, so the syntax is assumed to be valid.
        needs_savepoint = self._status == IN_BLOCK  # The expected error must not abort the client's transaction.
        if needs_savepoint:
            yield from self._ask(b"SAVEPOINT seatrial")
        # The fields are an empty statement name, the query, and no parameter types. The Sync waits for the response.
        parsed = self._request(_message(b"P", b"\0" + sql + bytes(2)), Route.HIDDEN)
        yield from self._call(_SYNC, Route.HIDDEN)
        if needs_savepoint:
            yield from self._ask(b"ROLLBACK TO seatrial; RELEASE seatrial")
        return _SEVERAL_STATEMENTS in parsed.error

    def _sync(self) -> Steps[None]:
        if self._status == IDLE and self._transaction.name and not self._committing:
            yield from self._commit(_SYNC, Statement())
            return
        self._check((yield from self._call(_SYNC, Route.KEPT)))
        yield from self._end_own_commit(is_applied=True)

    def _execute(self, message: bytes, statement: Statement) -> Steps[Response]:
        """Run one statement, and return its response. Raises _Failed."""
        if statement.kind is Kind.COMMIT and self._status != ABORTED:
            return (yield from self._commit(message, statement))
        if statement.kind in (Kind.CALL, Kind.COMMIT_PREPARED) and self._status == IDLE:
            yield from self._begin_own_commit(statement)
        response = yield from self._call(message, Route.KEPT, statement)
        self._check(response)
        if not self._committing and (statement.may_write or statement.kind is Kind.READ):
            yield from self._fail_write_if_due(statement)
        return response

    def _commit(self, message: bytes, statement: Statement) -> Steps[Response]:
        """Send a request that commits the open transaction, and return its response. Raises _Failed."""
        name = self._transaction.name or "COMMIT"
        isolation = yield from self._isolation_if_written()
        if isolation == b"serializable" and self.error_for(name, (SERIALIZATION, CONFLICT)) is not None:
            yield from self._ask(b"ROLLBACK")  # A commit that fails also ends the transaction.
            yield from self._fail(_DEPENDENCIES)
        if isolation:
            yield from self.before_commit(name)
        response = yield from self._call(message, Route.KEPT, statement)
        yield from self.after_commit(name, is_applied=bool(isolation) and not response.error)
        self._check(response)
        return response

    def _begin_own_commit(self, statement: Statement) -> Steps[None]:
        """Prepare for a statement that can commit on its own. It leaves no time to ask, so it counts as a write."""
        self._transaction.add(statement)
        name = self._transaction.name
        if statement.kind is Kind.COMMIT_PREPARED:
            name = SEPARATOR.join(filter(None, (self._prepared_name, statement.shape)))
        elif (error := self.error_for(name, (DEADLOCK, CONFLICT, READ_ONLY))) is not None:
            yield from self._fail(_read_only(statement) if error == READ_ONLY else _DEADLOCK)
        yield from self.before_commit(name)
        self._committing = name

    def _end_own_commit(self, *, is_applied: bool) -> Steps[None]:
        if name := self._committing:
            self._committing = ""
            yield from self.after_commit(name, is_applied=is_applied)

    def _fail_write_if_due(self, statement: Statement) -> Steps[None]:
        """Fail the statement that has just run, if it wrote and a toxic asks for an error that is possible there."""
        transaction = self._transaction
        if not any(toxic.type_name == REQUEST_ERROR for toxic in self.toxics):
            transaction.has_written |= statement.may_write
            return
        is_first = not transaction.has_written
        isolation = yield from self._isolation_if_written()
        transaction.has_written = bool(isolation)
        if not isolation or not (is_first or statement.may_write):
            return
        errors = {DEADLOCK: _DEADLOCK}
        if is_first:
            errors[READ_ONLY] = _read_only(statement)
        if isolation == b"repeatable read":
            errors[SERIALIZATION] = errors[CONFLICT] = _CONCURRENT_UPDATE
        elif isolation != b"serializable":  # A serializable transaction fails at its commit.
            errors[CONFLICT] = _DEADLOCK
        if transaction.has_new_name() and (error := self.error_for(transaction.name, errors)) is not None:
            yield from self._fail(errors[error])

    def _fail(self, error: bytes) -> Steps[None]:
        marker = b"seatrial_fault\0"  # neither valid SQL nor the name of a portal
        rejected = _message(b"Q", marker) if self._is_simple else _message(b"E", marker + bytes(4))
        yield from self._call(rejected, Route.HIDDEN)
        raise _Failed(error)

    def _isolation_if_written(self) -> Steps[bytes]:
        """Return the isolation level of the open transaction, or nothing if it has not written."""
        response = yield from self._ask(_ISOLATION_IF_WRITTEN)
        return next((message[11:] for message in response.messages if message[:1] == b"D"), b"")

    def _ask(self, sql: bytes) -> Steps[Response]:
        """Run a statement of the session's own, without ending the client's pipeline. Raises _Failed."""
        if self._is_simple:
            response = yield from self._call(_message(b"Q", sql + b"\0"), Route.HIDDEN)
            self._check(response)
            return response
        requests = (
            _message(b"C", b"S" + _OWN_NAME),  # An error may have left it behind.
            _message(b"P", _OWN_NAME + sql + bytes(3)),
            _message(b"B", _OWN_NAME + _OWN_NAME + bytes(6)),
            _message(b"E", _OWN_NAME + bytes(4)),
            _message(b"C", b"P" + _OWN_NAME),
            _message(b"C", b"S" + _OWN_NAME),
        )
        responses = [self._request(request, Route.HIDDEN) for request in requests]
        yield from self._catch_up()
        for response in responses:
            self._check(response)
        return responses[3]

    def _check(self, response: Response) -> None:
        if not response.error:
            return
        if response.route is Route.KEPT:
            self.deliver(response)
        raise _Failed(response.error)

    def _call(self, message: bytes, route: Route, *statements: Statement) -> Steps[Response]:
        response = self._request(message, route, statements)
        yield from self._catch_up()
        return response

    def _request(self, message: bytes, route: Route, statements: Sequence[Statement] = ()) -> Response:
        kind = message[:1]
        response = _Response(route=route, request=kind, statements=deque(statements))
        self._is_skipping &= kind != b"S"
        self._is_copying &= kind not in b"cf"
        if kind in _ENDS and not self._is_skipping:
            self._pending.append(response)
        self.send(message)
        return response

    def _catch_up(self) -> Steps[None]:
        """Wait for all responses. Meanwhile, forward the data of a COPY."""
        if self._pending and _ENDS[self._pending[-1].request] != b"Z":
            self.send(_FLUSH)
        while self._pending:
            message = self.take_request() if self._is_copying else b""
            if not message:
                yield
            elif message[:1] in b"cf":
                self._is_copying = False
                self.is_holding = True
                self.send(message + _FLUSH)
            elif message != _SYNC:  # The server ignores a Sync during COPY.
                self.send(message)

    # -- responses

    def on_response(self, message: bytes) -> None:
        kind = message[:1]
        if (self._is_negotiating and kind != b"N") or kind == b"W":
            raise ValueError("the connection is encrypted, or is used for replication")
        self._is_negotiating = False
        if not self._pending or kind in b"NAS":  # Notices, notifications and settings can arrive at any time.
            if not self._is_own_notice(message):
                self.emit(message)
            return
        response = self._pending[0]
        if response.route is Route.CLIENT or (kind == b"E" and b"\0VFATAL\0" in message):
            self.emit(message)
        elif kind not in b"EZ":
            self.collect(response, message)
        if kind == b"E":
            self._on_error(response, message)
        elif kind == b"G":
            self._is_copying = True
            self.deliver(response)
            self.release()
        elif kind == b"Z":
            self._status = message[5:]
            if self._status == IDLE:
                self._transaction = Transaction()
        elif kind in b"Cs" and response.statements:
            self._on_completed(response.statements.popleft(), response.route)
        if kind in _ENDS[response.request]:
            self._pending.popleft()

    def _is_own_notice(self, message: bytes) -> bool:
        """Return whether the message is a warning that one of the session's own requests has caused."""
        if message[:1] != b"N" or not self._pending:
            return False
        if self._pending[0].route is Route.HIDDEN:
            return self._pending[0].request == b"P" or _NOT_IN_BLOCK in message
        return self._owns_block and _ALREADY_IN_BLOCK in message

    def _on_error(self, response: _Response, message: bytes) -> None:
        response.error = message
        self._is_copying = False
        if response.route is Route.CLIENT:
            self._committing = ""
            self.release()
        if _ENDS[response.request] == b"Z":
            return
        while self._pending and self._pending[0].request != b"S":
            self._pending.popleft()
        self._is_skipping = not self._pending

    def _on_completed(self, statement: Statement, route: Route) -> None:
        """Follow the transaction within a pipeline or a query, where the server does not report its status."""
        if statement.kind is Kind.PREPARE_TRANSACTION:
            self._prepared_name = self._transaction.name
        if statement.kind in (Kind.COMMIT, Kind.ROLLBACK, Kind.PREPARE_TRANSACTION):
            self._status = IN_BLOCK if statement.chains else IDLE
            self._transaction = Transaction()
        elif statement.kind in (Kind.BEGIN, Kind.SAVEPOINT):
            self._status = IN_BLOCK
            self._committing = ""
        else:
            self._transaction.add(statement)
            self._transaction.has_written |= route is Route.CLIENT and statement.may_write


def _statements(sql: bytes) -> list[Statement]:
    return [_with_body(one) if one.shape[:3].lower() == "do " else one for one in statements_of(sql, DIALECT)]


def _with_body(block: Statement) -> Statement:
    """Name a DO statement by its code, which is a string."""
    code = statements_of(re.sub(rb"\$\w*\$", b" ", block.text), DIALECT)
    kind = Kind.CALL if _MAY_COMMIT.search(block.text) else block.kind
    return replace(block, shape=" ".join(statement.shape for statement in code), kind=kind)


def _runs_in_block(statement: Statement, *, is_single: bool) -> bool:
    """Return whether a statement of a simple query does the same inside an explicit transaction."""
    if not is_single:  # The server also runs several statements in a block.
        ends_prepared = statement.shape.lower().startswith(("commit prepared", "rollback prepared"))
        return statement.may_write or ends_prepared or statement.kind in (Kind.READ, Kind.OTHER)
    return statement.kind in (Kind.WRITE, Kind.INDIRECT, Kind.READ) or bool(_CHANGES_TABLE.match(statement.shape))


def _requires_explicit_block(statement: Statement) -> bool:
    """Return whether the server rejects a statement in the implicit transaction of a query."""
    # `chains` means that the statement ends with AND CHAIN.
    return statement.kind is Kind.SAVEPOINT or (statement.kind in (Kind.COMMIT, Kind.ROLLBACK) and statement.chains)


def _read_only(statement: Statement) -> bytes:
    return _error("25006", f"cannot execute {statement.shape.partition(' ')[0].upper()} in a read-only transaction")


def _shifted(error: bytes, earlier_text: bytes) -> bytes:
    """Make an error's position count from the start of the whole query."""
    shift = len(earlier_text.decode(errors="replace"))
    return _message(b"E", re.sub(rb"(?<=\0P)\d+", lambda position: b"%d" % (int(position[0]) + shift), error[5:]))
