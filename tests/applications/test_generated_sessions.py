"""Generated sessions against real databases, which are the reference for the faults of single commits.

A session is a list of round trips. It first runs without the proxy, and a round trip commits if the stored rows change.
"""

import asyncio
import os
import random
import re
import socket
from contextlib import closing
from itertools import count

import pytest

from seatrial.api import password
from seatrial.harness.cluster.database_proxies import commit_toxic
from seatrial.harness.cluster.ports import split_address
from seatrial.harness.proxy.database_session import DEADLOCK, READ_ONLY, SERIALIZATION
from seatrial.harness.proxy.redis import BLOCKING, WRITES
from seatrial.scenario import eventually

psycopg = pytest.importorskip("psycopg")
pymysql = pytest.importorskip("pymysql")
redis = pytest.importorskip("redis")
pytestmark = [pytest.mark.slow, pytest.mark.external, pytest.mark.timeout(660)]
SEEDS = pytest.mark.parametrize("seeds", [range(3), range(3, 40)])


def pg(kind, body=b""):
    return kind + (len(body) + 4).to_bytes(4, "big") + body


class Postgres:
    """A client that returns the server's messages as they are."""

    WRITES = (
        "INSERT INTO t VALUES (#)",
        "INSERT INTO t VALUES (#) RETURNING id",
        "SELECT put(#)",
        "SELECT 'a;commit', put(#) /* ; /* ; */ end; */",
        "DO $$BEGIN INSERT INTO t VALUES (#); END$$",
        "WITH new AS (INSERT INTO t VALUES (#)) DELETE FROM t WHERE false",
    )
    OTHERS = ("SELECT 1", "SET application_name = 'a#'", "DELETE FROM t WHERE false", "SELECT count(*) FROM t")
    SETUP = """CREATE TABLE IF NOT EXISTS t (id int); CREATE SEQUENCE IF NOT EXISTS once;
        CREATE OR REPLACE FUNCTION put(n int) RETURNS int LANGUAGE sql AS 'INSERT INTO t VALUES (n) RETURNING id';
        CREATE OR REPLACE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS
        'BEGIN IF nextval(''once'') = 1 THEN RAISE USING errcode = TG_ARGV[0]; END IF; RETURN NULL; END'"""

    def __init__(self, address):
        host, port = split_address(address)
        settings = {
            "sslmode": "disable",
            "gssencmode": "disable",
            "options": "-c default_transaction_isolation=serializable",
        }
        with closing(psycopg.connect(host=host, port=port, user="postgres", password=password(), **settings)) as login:
            self.socket = socket.socket(fileno=os.dup(login.fileno()))
            with socket.socket() as unconnected:  # The library has logged in, and must not end the session.
                os.dup2(unconnected.fileno(), login.fileno(), inheritable=False)
        self.socket.settimeout(30)
        self.stream = self.socket.makefile("rb")

    def close(self):
        self.stream.close()
        self.socket.close()

    def ask(self, request):
        self.socket.sendall(request)
        messages = []
        while not messages or messages[-1][0] != b"Z":
            if not (head := self.stream.read(5)):
                raise ConnectionError
            kind = head[:1]
            body = self.stream.read(int.from_bytes(head[1:], "big") - 4)
            if kind == b"E":
                body = re.findall(rb"\0([CP]\w+)", body)
                while messages and messages[-1][0] == b"T":  # Whether it precedes the error depends on the plan.
                    messages.pop()
            if kind not in b"SN":
                messages.append((kind, b"" if kind == b"T" else body))
        return messages

    def sql(self, text):
        return self.ask(pg(b"Q", text.encode() + b"\0"))

    def set_up(self):
        self.sql(self.SETUP)

    def reset(self, error=None):
        self.sql("DROP TRIGGER IF EXISTS f ON t; DELETE FROM t; SELECT setval('once', 1, false)")
        if error is not None:
            code = {SERIALIZATION: "40001", DEADLOCK: "40P01", READ_ONLY: "25006"}[error]
            when = "INITIALLY DEFERRED" if error == SERIALIZATION else ""
            self.sql(
                f"CREATE CONSTRAINT TRIGGER f AFTER INSERT ON t {when} FOR EACH ROW EXECUTE FUNCTION fail('{code}')"
            )

    def rows(self):
        return [int(body[6:]) for kind, body in self.sql("SELECT id FROM t ORDER BY id") if kind == b"D"]

    @classmethod
    def transaction(cls, rng, numbered):
        body = [rng.choice(cls.WRITES + cls.OTHERS) for _ in range(rng.randint(1, 3))]
        statements = rng.choice([
            body,
            body,
            ["BEGIN", *body, rng.choice(["COMMIT", "END", "ROLLBACK"])],
            ["BEGIN", *body, "SELECT missing", "COMMIT"],
            [*body, "SELECT 1 / 0"],
            [*body, "BEGIN", "COMMIT"],
            ["BEGIN", "SAVEPOINT s", *body, "ROLLBACK TO s", cls.WRITES[0], "COMMIT AND CHAIN", "COMMIT"],
        ])  # fmt: skip
        for group in groups(rng, [numbered(text).encode() for text in statements]):
            if rng.random() < 0.5:
                yield pg(b"Q", b"; ".join(group) + b"\0")
                continue
            execute = pg(b"B", bytes(8)) + pg(b"D", b"P\0") + pg(b"E", bytes(4) + rng.choice([b"\0", b"\1"]))
            flush = rng.choice([b"", pg(b"H")])
            yield b"".join(pg(b"P", b"\0" + text + bytes(3)) + execute + flush for text in group) + pg(b"S")
        yield pg(b"Q", b"ROLLBACK\0")


class MariaDb:
    WRITES = (
        "INSERT INTO t VALUES (#)",
        "INSERT INTO t VALUES (#) RETURNING id",
        "SET STATEMENT max_statement_time=20 FOR INSERT INTO t VALUES (#)",
        "SELECT put(#)",
        "DO put(#)",
        "EXECUTE IMMEDIATE 'INSERT INTO t VALUES (#)'",
    )
    OTHERS = ("SELECT 1", "DELETE FROM t WHERE id < 0", "SELECT count(*) FROM t", "SELECT missing")
    SETUP = (
        "CREATE TABLE IF NOT EXISTS t (id int PRIMARY KEY)",
        "CREATE FUNCTION IF NOT EXISTS put(n int) RETURNS int BEGIN INSERT INTO t VALUES (n); RETURN n; END",
        "CREATE PROCEDURE IF NOT EXISTS store(n int) BEGIN INSERT INTO t VALUES (n); SELECT n; COMMIT; END",
    )

    def __init__(self, address):
        host, port = split_address(address)
        flags = pymysql.constants.CLIENT.MULTI_STATEMENTS
        self.db = pymysql.connect(
            host=host,
            port=port,
            user="root",
            password=password(),
            database="trial",
            autocommit=True,
            client_flag=flags,
            ssl_disabled=True,
        )
        self.close = self.db.close

    def ask(self, request):
        cursor = self.db.cursor()
        try:
            results = [cursor.execute(request), cursor.fetchall()]
            while cursor.nextset():
                results.append(cursor.fetchall())
        except pymysql.Error as error:
            if error.args[0] == 2013:
                raise ConnectionError from error
            if error.args == (1213, "trigger"):  # Unlike a deadlock, a trigger cannot roll the transaction back.
                self.db.rollback()
            self.db.ping(reconnect=False)
            return error.args[0]
        return results, self.db.get_autocommit()

    def set_up(self):
        for statement in self.SETUP:
            self.db.query(statement)

    def reset(self, error=None):
        if self.db.query("SHOW TRIGGERS"):
            self.db.query("DROP TRIGGER fail")
        self.db.query("DELETE FROM t")
        if error is not None:
            self.db.query(
                "CREATE TRIGGER fail BEFORE INSERT ON t FOR EACH ROW IF @failed IS NULL THEN SET @failed = 1; "
                f"SIGNAL SQLSTATE '45000' SET MYSQL_ERRNO = {1213 if error == DEADLOCK else 1290}, "
                "MESSAGE_TEXT = 'trigger'; END IF"
            )

    def rows(self):
        return self.ask("SELECT id FROM t ORDER BY id")[0][1]

    @classmethod
    def transaction(cls, rng, numbered):
        body = [rng.choice(cls.WRITES + cls.OTHERS) for _ in range(rng.randint(1, 3))]
        end = rng.choice(["COMMIT", "ROLLBACK", "BEGIN", "DROP TABLE IF EXISTS other", "COMMIT AND CHAIN"])
        statements = rng.choice([
            body,
            ["CALL store(#)"],
            ["BEGIN", *body, end],
            ["SET autocommit=0", *body, "SET autocommit=1"],
            ["BEGIN", "SAVEPOINT s", *body, "ROLLBACK TO s", cls.WRITES[0], "COMMIT"],
            [f"BEGIN; {cls.WRITES[0]}; COMMIT"],
        ])  # fmt: skip
        return [*map(numbered, statements), "ROLLBACK"]


class Redis:
    WRITES = ("RPUSH t #", "EVAL redis.call('rpush',KEYS[1],ARGV[1]) 1 t #", "BLMOVE full t LEFT RIGHT 1")
    OTHERS = ("PING", "LRANGE t 0 -1", "GET missing", "HGETALL missing")

    def __init__(self, address):
        host, port = split_address(address)
        self.connection = redis.Connection(host=host, port=port, socket_timeout=30)
        self.close = self.connection.disconnect

    def ask(self, commands):
        self.connection.send_packed_command(self.connection.pack_commands([one.split() for one in commands]))
        try:
            return [self.connection.read_response() for _ in commands]
        except redis.ConnectionError as error:
            raise ConnectionError from error

    def reset(self):
        self.ask(["DEL t full", "RPUSH full" + " a" * 50])

    set_up = reset

    def rows(self):
        return self.ask(["LRANGE t 0 -1"])

    @classmethod
    def transaction(cls, rng, numbered):
        body = [rng.choice(cls.WRITES + cls.OTHERS) for _ in range(rng.randint(1, 3))]
        commands = rng.choice([["PING", body[0], "PING"], ["MULTI", *body, "EXEC"], ["MULTI", *body, "DISCARD"]])
        return groups(rng, [*map(numbered, commands)])


def groups(rng, items):
    while items:
        size = rng.randint(1, len(items))
        yield items[:size]
        items = items[size:]


class Bench:
    def __init__(self, cluster, client):
        port = cluster.driver.service.port
        self.proxies = cluster.database_proxies
        self.client = client
        self.direct = str(cluster.addresses(1).ports[port])
        self.proxied = str(cluster.addresses(1).clients[port])
        self.observer = client(self.direct)
        self.observer.set_up()
        self.close = self.observer.close

    def session(self, seed):
        rng = random.Random(seed)
        numbers = count(1)

        def numbered(text):
            return text.replace("#", str(next(numbers)))

        return [trip for _ in range(4) for trip in self.client.transaction(rng, numbered)]

    def run(self, address, trips, *error):
        """Return the response to each round trip and the rows after it, until the connection is closed."""
        self.observer.reset(*error)
        seen = [("start", self.observer.rows())]
        with closing(self.client(address)) as client:
            for trip in trips:
                try:
                    seen.append((client.ask(trip), self.observer.rows()))
                except ConnectionError:
                    return [*seen, ("closed", self.observer.rows())]
        return seen

    async def run_with(self, trips, kind, **attributes):
        async with commit_toxic(self.proxies, kind, attributes):
            return await asyncio.to_thread(self.run, self.proxied, trips)

    async def wait_for(self, rows):
        await eventually(lambda: self.observer.rows() == rows, 30)


class Sessions:
    @SEEDS
    @pytest.mark.sampled(1)
    async def test_each_fault_leaves_the_rows_that_it_claims(self, cluster, seeds):
        with closing(Bench(cluster, self.client)) as bench:
            for seed in seeds:
                trips = bench.session(seed)
                real = bench.run(bench.direct, trips)
                commits = [trip for trip in range(1, len(real)) if real[trip][1] != real[trip - 1][1]]
                for kind in ("drop_request", "drop_response"):  # No further round trip is taken for a commit.
                    assert await bench.run_with(trips, kind, skip=len(commits)) == real, (seed, kind, trips)
                for skip, trip in enumerate(commits):
                    before = [*real[:trip], ("closed", real[trip - 1][1])]
                    after = [*real[:trip], ("closed", real[trip][1])]
                    assert await bench.run_with(trips, "drop_response", skip=skip) == after, (seed, trips)
                    assert await bench.run_with(trips, "drop_request", skip=skip) == before, (seed, trips)
                    assert await bench.run_with(trips, "delay_request", skip=skip, delay=60_000) == before, seed
                    await bench.wait_for(real[trip][1])


class SqlSessions(Sessions):
    def reporting_errors(self, trip):
        return trip

    @SEEDS
    async def test_an_injected_error_equals_that_of_a_trigger(self, cluster, seeds):
        with closing(Bench(cluster, self.client)) as bench:
            for seed in seeds:
                trips = [self.reporting_errors(trip) for trip in bench.session(seed)]
                for error in self.errors:
                    real = bench.run(bench.direct, trips, error)
                    assert await bench.run_with(trips, "request_error", error=error) == real, (seed, error, trips)


@pytest.mark.cluster(system="postgres", nodes=1, scope="class", options={"fsync": "off"}, timeout=600)
class TestPostgres(SqlSessions):
    client = Postgres
    errors = (SERIALIZATION, DEADLOCK, READ_ONLY)


@pytest.mark.cluster(
    system="galera", nodes=1, scope="class", options={"innodb_flush_log_at_trx_commit": 0}, timeout=600
)
class TestMariaDb(SqlSessions):
    client = MariaDb
    errors = (DEADLOCK, READ_ONLY)

    def reporting_errors(self, trip):
        return trip.replace("DO put", "SELECT put")

    async def test_do_gets_no_error_because_the_server_reports_none(self, cluster):
        with closing(Bench(cluster, self.client)) as bench:
            for trips in ["DO put(1)"], ["BEGIN", "DO put(1)"]:
                real, _ = bench.run(bench.direct, trips, DEADLOCK)[-1]
                injected, _ = (await bench.run_with(trips, "request_error", error=DEADLOCK))[-1]
                assert injected == real != 1213


@pytest.mark.cluster(system="redis", nodes=1, scope="class", timeout=600)
class TestRedis(Sessions):
    client = Redis

    def test_the_writing_commands_are_those_that_the_server_lists(self, cluster):
        with closing(Bench(cluster, Redis)) as bench:
            commands = {name.decode().upper(): flags for name, _, flags, *_ in bench.observer.ask(["COMMAND"])[0]}
        known = {name for name in commands if WRITES.fullmatch(name) or BLOCKING.fullmatch(name)}
        assert {name for name, flags in commands.items() if b"write" in flags} - known <= {"PFDEBUG", "RESTORE-ASKING"}
        assert not [name for name in known if b"readonly" in commands[name] and "." not in name]

    async def test_a_script_that_changes_nothing_keeps_its_response(self, cluster):
        trips = [["EVAL return(redis.call('lpop','none')) 0"], ["LPOP none"], ["BLPOP none 0.01"]]
        with closing(Bench(cluster, Redis)) as bench:
            assert await bench.run_with(trips, "drop_response") == bench.run(bench.direct, trips)
