"""The readers of the PostgreSQL and MySQL protocols, on byte streams and without a server."""

import random

import pytest

from seatrial.harness.proxy import mysql, postgres
from seatrial.harness.proxy.connection import PROTOCOLS
from seatrial.harness.proxy.sql_session import kinds_of
from seatrial.harness.proxy.toxic import toxic_from_json


def pg(kind, body=b""):
    return kind + (len(body) + 4).to_bytes(4, "big") + body


def my(sequence, payload):
    return len(payload).to_bytes(3, "little") + bytes([sequence]) + payload


TLS_REQUEST = pg(b"", (80877103).to_bytes(4, "big"))
PG_LOGIN = [(TLS_REQUEST, b"N"), (pg(b"", b"\0\3\0\0user\0u\0\0"), pg(b"R", bytes(4)) + pg(b"Z", b"I"))]
MY_OK = b"\0\1\0\2\0\0\0"
MY_LOGIN = [(b"", my(0, b"\x0a10.11\0")), (my(1, b"\0\2\0\0" + bytes(28)), my(2, MY_OK))]
PG_INSERT = (
    pg(b"P", b"s\0insert into t values (1)\0\0\0") + pg(b"B", b"\0s\0" + bytes(6)) + pg(b"E", bytes(5)) + pg(b"S")
)
MY_PREPARE = (my(0, b"\x16insert into t values (1)"), my(1, b"\0\7\0\0\0" + bytes(7)))
MY_EXECUTE = my(0, b"\x17\7\0\0\0" + bytes(5))


def replay(protocol, exchanges, toxic="drop_response", piece=1):
    """Return the bytes that reached the server and the client, whether the connection was closed, and the counters."""
    to_server, to_client, closed = bytearray(), bytearray(), []
    session = PROTOCOLS[protocol](to_server.extend, to_client.extend, closed.append)
    session.toxics = [toxic_from_json({"type": toxic})]
    for exchange in exchanges:
        for data, receive in zip(exchange, (session.from_client, session.from_server), strict=True):
            for start in range(0, len(data), piece):
                receive(data[start : start + piece])
    session.ended(by_client=True)
    session.ended(by_client=False)
    return bytes(to_server), bytes(to_client), bool(closed), session.toxics[0].counters


def joined(exchanges):
    return tuple(b"".join(side) for side in zip(*exchanges, strict=True))


@pytest.mark.parametrize("piece", [1, 1000])
@pytest.mark.parametrize(
    ("protocol", "before", "request_", "response", "is_commit"),
    [
        ("postgres", PG_LOGIN, PG_INSERT, pg(b"1") + pg(b"2") + pg(b"C", b"INSERT 0 1\0") + pg(b"Z", b"I"), True),
        ("postgres", PG_LOGIN, PG_INSERT, pg(b"1") + pg(b"2") + pg(b"C", b"INSERT 0 0\0") + pg(b"Z", b"I"), False),
        ("postgres", PG_LOGIN, PG_INSERT, pg(b"C", b"INSERT 0 1\0") + pg(b"E", b"C23505\0\0") + pg(b"Z", b"I"), False),
        ("postgres", PG_LOGIN, pg(b"Q", b"begin; select 1; commit\0"), pg(b"C", b"COMMIT\0") + pg(b"Z", b"I"), False),
        ("mysql", [*MY_LOGIN, MY_PREPARE], MY_EXECUTE, my(1, MY_OK), True),
        ("mysql", [*MY_LOGIN, MY_PREPARE], MY_EXECUTE, my(1, b"\xff\x26\x04#23000"), False),
        ("mysql", MY_LOGIN, my(0, b"\3select 'commit'"), my(1, b"\1") + my(2, b"\3def"), False),
    ],
)
def test_only_the_response_to_an_applied_write_is_dropped(protocol, before, request_, response, is_commit, piece):
    *passed, closed, counters = replay(protocol, [*before, (request_, response)], piece=piece)
    assert tuple(passed) == joined([*before, (request_, b"" if is_commit else response)])
    assert closed == is_commit == counters.requests_affected


@pytest.mark.parametrize(
    ("protocol", "exchanges"),
    [
        ("postgres", [(TLS_REQUEST, b"S"), (b"\x16\3\1 secret", b"\x16\3\3 secret")]),
        ("postgres", [(b"\x16\3\1 direct TLS", b"\x16\3\3 secret")]),
        ("mysql", [MY_LOGIN[0], (my(1, b"\0\x0a\0\0" + bytes(28)) + b"\x16\3\1 secret", b"\x16\3\3 secret")]),
    ],
)
def test_an_encrypted_connection_passes_unchanged_and_is_counted(protocol, exchanges):
    *passed, closed, counters = replay(protocol, exchanges, piece=5)
    assert (tuple(passed), closed, counters.connections_unreadable) == (joined(exchanges), False, 1)


@pytest.mark.parametrize(("protocol", "login"), [("postgres", PG_LOGIN), ("mysql", MY_LOGIN)])
def test_malformed_messages_pass_unchanged(protocol, login):
    rng = random.Random(1)

    def noise():
        body = bytes(rng.choices(b"\0\0\1\3\x16\x17\xfe\xffSI", k=rng.randrange(6)))
        return pg(bytes([rng.choice(b"PBECQSZGc")]), body) if protocol == "postgres" else my(rng.randrange(2), body)

    for _ in range(300):
        exchanges = [*login, *((noise(), noise()) for _ in range(5))]
        assert replay(protocol, exchanges, "noop", piece=7)[:2] == joined(exchanges)


@pytest.mark.parametrize(
    ("reader", "sql", "kinds"),
    [
        (postgres, b"/* commit; */ -- x\n Insert into t values ('a;commit')", ("write",)),
        (postgres, b"select $x$; delete$x$, E'\\'; delete'; COMMIT", ("commit",)),
        (postgres, b"with a as (update t set x = 1 returning x) select * from a", ("write",)),
        (postgres, b"with a as (select 1) select * from a for update", ()),
        (postgres, b"rollback to savepoint a; copy t from stdin; copy t to stdout", ("write",)),
        (mysql, b"# a\nSTART TRANSACTION; replace t set a = 'x\\';commit'; rollback", ("begin", "write", "rollback")),
    ],
)
def test_statements_are_classified_without_their_strings_and_comments(reader, sql, kinds):
    assert kinds_of(sql, reader._QUOTED) == kinds
