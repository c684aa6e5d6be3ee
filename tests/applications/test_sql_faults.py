"""The faults of single commits, and the verdict on an application, with real servers and their usual clients."""

import random
from contextlib import closing, suppress
from itertools import count
from urllib.parse import urlsplit

import pytest

from seatrial.scenario import CheckFailed, NotSupported

psycopg, pymysql = pytest.importorskip("psycopg"), pytest.importorskip("pymysql")
pytestmark = [pytest.mark.slow, pytest.mark.external]
ERRORS = (psycopg.Error, pymysql.Error)
INSERT = "INSERT INTO t VALUES (%s)"
SERIALIZABLE = "-c default_transaction_isolation=serializable"
NUMBERS = count(1_000_000)
WRITE = "INSERT INTO rows VALUES (1)"
PARTS = [
    *("BEGIN", "BEGIN NOT DEFERRABLE", "START TRANSACTION READ ONLY", "COMMIT", "END", "ROLLBACK", "ABORT"),
    *("COMMIT AND CHAIN", "COMMIT AND NO CHAIN", "ROLLBACK AND CHAIN", "SAVEPOINT a", "RELEASE a", "ROLLBACK TO a"),
    *("COMMIT PREPARED 'x'", "ROLLBACK PREPARED 'x'", "SELCT 1", "SELECT 'a", "SELECT 1/0", "SELECT 1", "VACUUM rows"),
    *("LOCK rows", "SET TRANSACTION READ ONLY", "SET TRANSACTION NOT DEFERRABLE", "DO $$BEGIN COMMIT; END$$", ""),
]


def connect(cluster, options=""):
    if cluster.system == "postgres":
        return psycopg.connect(cluster.url, autocommit=True, prepare_threshold=0, options=options)
    url = urlsplit(cluster.url)
    return pymysql.connect(
        host=url.hostname,
        port=url.port,
        user=url.username,
        password=url.password,
        database=url.path[1:],
        autocommit=True,
    )


def run(db, sql, *values):
    cursor = db.cursor()
    cursor.execute(sql, values or None)
    return cursor.fetchall() if cursor.description else None


def write(db, how, number):
    if how == "pipeline":
        with db.pipeline():
            for sql in ("BEGIN", INSERT % number, "COMMIT", "SELECT 1"):
                db.execute(sql)
    elif how == "copy":
        with db.cursor().copy("COPY t FROM STDIN") as copy:
            copy.write_row([number])
    elif how == "transaction":
        run(db, "BEGIN")
        run(db, INSERT, number)
        db.commit()
    else:
        run(db, INSERT + (" RETURNING id" if how == "returning" else ""), number)


def observed(db, queries):
    """Return the response and the transaction's status after each simple query, and the rows that were committed."""
    seen = []
    for sql in [*queries, "ROLLBACK", "DELETE FROM rows"]:
        result = db.pgconn.exec_(sql.encode())
        error = [result.error_field(ord(field)) for field in "CMP"]
        seen.append((result.command_status, error, db.pgconn.transaction_status))
    return seen


class Commits:
    ways = ("autocommit", "returning", "transaction")

    @pytest.mark.parametrize(
        ("fault", "error", "is_applied"),
        [
            ("drop-response", "", True),
            ("drop-request", "", False),
            ("request-error", "serialization-failure", False),
            ("request-error", "deadlock", False),
            ("request-error", "read-only", False),
        ],
    )
    def test_a_fault_hits_one_commit(self, cluster, fault, error, is_applied):
        with closing(connect(cluster)) as observer:
            run(observer, "CREATE TABLE IF NOT EXISTS t (id bigint)")
            for how in self.ways:
                db, hit, spared = connect(cluster, SERIALIZABLE), next(NUMBERS), next(NUMBERS)
                write(db, how, next(NUMBERS))  # The connection and its prepared statements predate the fault.
                with cluster.inject(fault, "all", **({"error": error} if error else {})) as injection:
                    run(db, "SELECT 1")
                    with pytest.raises(ERRORS) as raised:
                        write(db, how, hit)
                    if error:
                        assert self.codes[error] in (getattr(raised.value, "sqlstate", None), raised.value.args[0]), how
                        if error != "serialization-failure":  # A failed commit has already ended the transaction.
                            db.rollback()
                    write(db if error else observer, how, spared)
                found = [row[0] for row in run(observer, "SELECT id FROM t WHERE id >= %s ORDER BY id", hit)]
                assert found[:-1] == [hit] * is_applied + [spared], how
                assert (injection.bit, injection.evidence["requests_affected"]) == (True, 1)
                (name,) = injection.evidence["transactions"]
                assert name.startswith("COPY t" if how == "copy" else "INSERT INTO t VALUES (?)")
                db.close()

    @pytest.mark.parametrize("is_idempotent", [False, True])
    def test_a_retry_after_a_lost_response_needs_idempotence(self, cluster, is_idempotent):
        table = f"paid_{is_idempotent}".lower()
        guard = f" WHERE NOT EXISTS (SELECT 1 FROM {table} WHERE id = {{0}})" * is_idempotent

        def pay(number):
            for _ in range(3):
                with suppress(*ERRORS), closing(connect(cluster)) as db:
                    return run(db, f"INSERT INTO {table} SELECT {{0}}{guard}".format(number))
            raise TimeoutError

        with closing(connect(cluster)) as db:
            run(db, f"CREATE TABLE {table} (id bigint)")
        with cluster.inject("drop-response", "all", count=1), cluster.feed(pay, count=10):
            pass
        if is_idempotent:
            assert (
                cluster.check_application(results=f"SELECT id FROM {table}", settle_s=0.5).stats["acknowledged"] == 10
            )
        else:
            with pytest.raises(CheckFailed, match=r"request \d+, sent at .* was applied 2 times"):
                cluster.check_application(results=f"SELECT id FROM {table}")
        with pytest.raises(ValueError, match="the query failed"):
            cluster.check_application(results=f"DELETE FROM {table}")
        with pytest.raises(NotSupported, match="no Kafka topics"):
            cluster.check_application("payments", results=[])


@pytest.mark.cluster(system="postgres", nodes=1, scope="class", timeout=150)
class TestPostgres(Commits):
    ways = (*Commits.ways, "pipeline", "copy")
    codes = {"serialization-failure": "40001", "deadlock": "40P01", "read-only": "25006"}  # noqa: RUF012

    def test_parameters_can_be_appended_to_the_url(self, cluster):
        with psycopg.connect(f"{cluster.url}?application_name=a%20b&connect_timeout=60") as db:
            assert run(db, "SELECT current_database(), current_setting('application_name')") == [("postgres", "a b")]

    def test_queries_do_the_same_while_commits_are_watched(self, cluster):
        rng = random.Random(1)
        sessions = [[f"BEGIN; {WRITE}; COMMIT; SELCT 1"], *([f"{WRITE}; {one}", f"{one}; {WRITE}"] for one in PARTS)]
        for _ in range(150):
            sessions.append(["; ".join(rng.choices([WRITE] * 6 + PARTS, k=rng.randint(1, 4))) for _ in range(3)])
        with closing(connect(cluster)) as db:
            run(db, "CREATE TEMPORARY TABLE rows (id int)")
            unwatched = [observed(db, queries) for queries in sessions]
            with cluster.inject("request-error", "all", error="serialization-failure"):  # It cannot occur here.
                for queries, expected in zip(sessions, unwatched, strict=True):
                    assert observed(db, queries) == expected, queries


@pytest.mark.cluster(system="galera", nodes=1, scope="class", timeout=150)
class TestMariaDb(Commits):
    codes = {"serialization-failure": 1213, "deadlock": 1213, "read-only": 1290}  # noqa: RUF012
