"""The readers of the database protocols, on byte streams and without a server."""

import random
from types import SimpleNamespace

import pytest

from seatrial.harness.proxy import mysql, postgres
from seatrial.harness.proxy.connection import PROTOCOLS
from seatrial.harness.proxy.sql_text import Transaction, statements_of
from seatrial.harness.proxy.toxic_types import toxic_from_json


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
    wire = SimpleNamespace(
        send_to_server=to_server.extend, send_to_client=to_client.extend, close=closed.append, count_commit=[].append
    )
    session = PROTOCOLS[protocol](wire)
    toxic = toxic_from_json({"type": toxic})
    session.configure([toxic], counts_commits=False)
    for exchange in exchanges:
        for data, receive in zip(exchange, (session.from_client, session.from_server), strict=True):
            for start in range(0, len(data), piece):
                receive(data[start : start + piece])
    session.server_ended()
    return bytes(to_server), bytes(to_client), bool(closed), toxic.counters


def joined(exchanges):
    return tuple(b"".join(side) for side in zip(*exchanges, strict=True))


@pytest.mark.parametrize("piece", [1, 1000])
@pytest.mark.parametrize(
    ("protocol", "before", "request_", "response", "is_commit"),
    [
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
    ("of_client", "of_server", "prefix"),
    [(1 << 27, 0, b""), (1 << 27, 1 << 27, b"\0\1"), (0, 1 << 27, b""), (1 << 26 | 0x20, 0, b"")],
)
def test_a_capability_of_mysql_applies_only_if_both_sides_announce_it(of_client, of_server, prefix):
    offered = of_server.to_bytes(4, "little")
    greeting = b"\x0a8.4\0" + b"\xff" * 12 + b"\0" + offered[:2] + b"\xff" * 3 + offered[2:] + b"\xff" * 11
    login = [(b"", my(0, greeting)), (my(1, of_client.to_bytes(4, "little") + bytes(28)), my(2, MY_OK))]
    query = my(0, b"\3" + prefix + b"insert into t values (1)")
    counters = replay("mysql", [*login, (query, my(1, MY_OK))])[3]
    assert counters.transactions == {"insert into t values (?)": 1}


@pytest.mark.parametrize("piece", [1, 1000])
@pytest.mark.parametrize(
    ("has_id", "error", "is_commit"), [(True, b"", True), (False, b"", False), (True, pg(b"E", b"C23505\0\0"), False)]
)
def test_postgres_says_whether_a_transaction_wrote(has_id, error, is_commit, piece):
    executed = pg(b"1") + pg(b"2") + pg(b"C", b"INSERT 0 1\0")
    row = pg(b"D", b"\0\1\0\0\0\x0cserializable") * has_id
    asked = pg(b"3") + pg(b"1") + pg(b"2") + row + pg(b"C", b"SELECT\0") + pg(b"3") * 2
    end = error + pg(b"Z", b"I")
    _, seen, closed, counters = replay("postgres", [*PG_LOGIN, (PG_INSERT, executed + asked + end)], piece=piece)
    assert seen == joined(PG_LOGIN)[1] + (b"" if is_commit else executed + end)
    assert closed == is_commit == counters.requests_affected


@pytest.mark.parametrize("piece", [1, 1000])
def test_published_messages_and_nested_replies_of_redis_pass_in_order(piece):
    event = b"*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n"
    exchanges = [
        (b"HELLO 3\r\n", b"%1\r\n+a\r\n*2\r\n$2\r\n\r\n\r\n_\r\n"),
        (b"SUBSCRIBE a\r\nBLPOP q 1\r\n", event + b">1\r\n+b\r\n*-1\r\n"),
    ]
    *passed, closed, _ = replay("redis", [*exchanges, (b"BLPOP q 1\r\n", b"*1\r\n+job\r\n")], piece=piece)
    assert (passed[1], closed) == (joined(exchanges)[1], True)


def test_each_transaction_is_hit_and_its_retry_is_spared():
    def hits(names, **attributes):
        toxic = toxic_from_json({"type": "drop_response", **attributes})
        return "".join(name.upper() if toxic.claims(name) else name for name in names)

    assert hits("aabbaabbab", count=2, each=1) == "AaBbAaBbab"
    assert hits("aabb", count=3) == "AABb"
    assert hits("ababab", transaction="b", skip=1) == "abaBab"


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
        (postgres, b"/* ; /* ; */ end; */ INSERT INTO t VALUES (1); COMMIT", ("write", "commit")),
        (postgres, b"/* commit; */ -- x\n Insert into t values ('a;commit')", ("write",)),
        (postgres, b"select $x$; delete$x$, E'\\'; delete'; COMMIT", ("read", "commit")),
        (postgres, b"with a as (update t set x = 1 returning x) select * from a", ("write",)),
        (postgres, b"with a as (select 1) select * from a for update", ("indirect",)),
        (postgres, b"rollback to savepoint a; copy t from stdin; copy t to stdout", ("savepoint", "write", "read")),
        (mysql, b"# a\nSTART TRANSACTION; replace t set a = 'x\\';commit'; rollback", ("begin", "write", "rollback")),
    ],
)
def test_statements_are_classified_without_their_strings_and_comments(reader, sql, kinds):
    assert tuple(statement.kind.name.lower() for statement in statements_of(sql, reader.DIALECT)) == kinds


@pytest.mark.parametrize(
    "sql",
    [
        b"INSERT INTO t2 VALUES ($1, $2)",
        b"BEGIN; SELECT a FROM b; SAVEPOINT s_17; INSERT INTO t2\n VALUES (-1.5, 'it''s'::text), (NULL, true); END",
        b"INSERT INTO t2 VALUES (1) /* trace 17 */; INSERT INTO t2 VALUES (2); SELECT lastval()",
    ],
)
def test_a_name_does_not_depend_on_values_reads_or_repetitions(sql):
    transaction = Transaction()
    for statement in statements_of(sql, postgres.DIALECT):
        transaction.add(statement)
    assert transaction.name == "INSERT INTO t2 VALUES (?)"
