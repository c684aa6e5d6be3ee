"""Applications that Seatrial runs, and the exploration of their requests, on real databases."""

import json
import shlex
import socket
import sys
import threading
from contextlib import suppress
from pathlib import Path

import httpx
import pytest
from tests import warm

from seatrial.applications.requests import exploration as request_exploration
from seatrial.cli.parser import run_arguments
from seatrial.harness.cluster.errors import ClusterError
from seatrial.scenario import CheckFailed

SERVICE = [sys.executable, str(Path(__file__).parents[2] / "examples/payments.py")]
REQUEST = ["--system", "postgres", "--request", "POST http://127.0.0.1:8000/{n}", "--results", "SELECT 1"]
ORDERS = [sys.executable, str(Path(__file__).with_name("order_service.py"))]


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as server:
        return server.getsockname()[1]


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        (REQUEST[:4], "requires --results"),
        ([*REQUEST[:3], "POST /payments/{n}", *REQUEST[4:]], "METHOD URL"),
        ([*REQUEST[:3], "POST http://127.0.0.1:8000/", *REQUEST[4:]], "must contain {n}"),
        ([*REQUEST, "--header", "A: b\r\nC: d"], "on one line"),
        ([*REQUEST, "--retries", "-1"], "between 0 and 100"),
        ([*REQUEST, "--faults", "power"], "drop-response"),
        ([*REQUEST, "--workload", "kv"], "exclude"),
        (["--system", "own", *REQUEST[2:]], "requires PostgreSQL, MySQL or Redis"),
        ([*REQUEST, "--results", "exec: "], "must not be empty"),
        (["--system", "own", "--system", "tanker"], "--system was given more than once; using tanker"),
    ],
)
def test_bad_options_are_rejected_before_anything_starts(arguments, error, capsys):
    assert run_arguments(["explore", *arguments]) == 64
    assert error in capsys.readouterr().err


@pytest.mark.external
@pytest.mark.parametrize(
    ("second", "error"), [("own", "requires PostgreSQL, MySQL or Redis"), ("postgres", "also sets DATABASE_URL")]
)
def test_a_bad_second_system_is_rejected_before_anything_starts(second, error, capsys):
    pytest.importorskip("psycopg")  # Otherwise the driver would download it.
    assert run_arguments(["explore", *REQUEST, "--system", second]) == 64
    assert error in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.external
@pytest.mark.cluster(system="postgres", nodes=1, scope="class", options={"fsync": "off"}, timeout=300)
class TestPostgres:
    def test_an_idempotent_service_survives_every_fault(self, cluster):
        port = free_port()
        url = f"http://127.0.0.1:{port}/payments/"
        with cluster.application([*SERVICE, "atomic"], port=port) as service:
            with cluster.inject("pause", service) as pause, pytest.raises(httpx.ReadTimeout):
                httpx.get(url, timeout=0.2, trust_env=False)
            with cluster.inject("kill", "app") as kill, pytest.raises(httpx.ConnectError):
                httpx.get(url, trust_env=False)
            verdict = cluster.explore_request(url + "{n}", results="SELECT id FROM payments", settle_s=0.5)
        assert pause.bit and kill.bit and not service.exits
        assert verdict.reason == "6 faults at 1 commit of the request"
        assert "POST /payments/1" in (service.logs / "stderr.log").read_text()
        with pytest.raises(httpx.ConnectError):
            httpx.get(url, trust_env=False)

    def test_a_program_that_does_not_start_is_reported_with_its_log(self, cluster):
        failing = cluster.application("echo as $PGUSER >&2; exit 3", port=free_port())
        with pytest.raises(ClusterError, match="app exited with status 3: as postgres"), failing:
            pass


@pytest.mark.slow
@pytest.mark.external
@pytest.mark.cluster(system="postgres", nodes=1, scope="class", options={"fsync": "off"}, timeout=300)
class TestDesigns:
    @pytest.fixture
    def explore(self, cluster, monkeypatch, tmp_path):
        """Return a function that explores a design of the order service, and returns the anomalies."""
        pytest.importorskip("redis")
        monkeypatch.setattr(request_exploration, "COMPLETION_S_MIN", 0)
        monkeypatch.setattr(request_exploration, "SURVEY_S", 0)
        with pytest.importorskip("psycopg").connect(cluster.url) as db:
            db.execute("DROP TABLE IF EXISTS keys, orders")

        def explore(design, fault, table="orders", **checks):
            port = free_port()
            checks = {"results": f"SELECT id FROM {table} WHERE coalesce(id, '') NOT LIKE 'own %'", **checks}
            with cluster.application([*ORDERS, *design.split()], port=port, env={"MAILBOX": str(tmp_path / "mail")}):
                try:
                    cluster.explore_request(f"http://127.0.0.1:{port}/{{n}}", faults=[fault], settle_s=0.5, **checks)
                except CheckFailed as failed:
                    return str(failed)
            return "VALID"

        return explore

    @pytest.mark.full
    def test_a_request_whose_key_is_stored_first_never_completes(self, explore):
        assert "never-completes: after `INSERT INTO orders VALUES (?)` did not" in explore("key_first", "drop-request")

    @pytest.mark.full
    def test_a_conflict_is_right_if_the_effect_exists(self, explore):
        assert explore("atomic", "drop-response") == "VALID"

    @pytest.mark.full
    def test_a_background_writer_does_not_take_the_fault(self, explore):
        assert "duplicated: after the response to" in explore("without_key busy", "drop-response")

    @pytest.mark.parametrize("fault", ["drop-response", "delay-request", "request-error", "kill"])
    def test_a_sound_service_with_a_background_writer_passes(self, explore, fault):
        assert explore("upsert busy", fault, table="keys") == "VALID"

    @pytest.mark.full
    def test_a_row_that_belongs_to_no_request_is_found(self, explore):
        assert "stray-effect: after `UPDATE orders" in explore("blank_first", "drop-request")

    @pytest.mark.full
    def test_an_effect_outside_the_database_gets_its_own_advice(self, explore, tmp_path):
        (tmp_path / "mail").touch()
        found = explore("mailing", "drop-request", results=lambda: (tmp_path / "mail").read_text().split())
        assert "was applied 2 times. A rollback does not undo this effect" in found


def explore_orders(design, *options, directory):
    command = [*warm.SEATRIAL, "explore", "--system", "postgres", "--option", "fsync=off", "--json"]
    command += ["--app", f"{shlex.join(ORDERS)} {design}", "--request", "POST http://127.0.0.1:{port}/{uuid}"]
    command += ["--settle", "0.5s", "--out", "run", *options]
    done = warm.run(command, cwd=directory, timeout=250)
    verdict = json.loads(done.stdout)
    assert "checkers" in verdict, done.stderr
    again = warm.run([*command[:3], "check", "run", "--json"], cwd=directory)
    assert (again.returncode, json.loads(again.stdout)["checkers"]) == (done.returncode, verdict["checkers"])
    return verdict["checkers"][0]


POST = """
import http.client, os
connection = http.client.HTTPConnection("127.0.0.1", int(os.environ["PORT"]))
connection.request("POST", "/login")
print(connection.getresponse().read().decode())
"""
LOG_IN = shlex.join([sys.executable, "-ISc", POST])


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.external
def test_a_service_with_a_login_and_two_databases_is_killed_without_its_mock(tmp_path):
    pytest.importorskip("psycopg")
    pytest.importorskip("redis")
    options = ["--system", "redis", "--results", "SELECT id FROM orders", "--results", "SMEMBERS orders"]
    options += ["--login", LOG_IN, "--mock", "echo started >> starts; exec sleep 600"]
    verdict = explore_orders("indexed login", *options, "--faults", "kill-before", directory=tmp_path)
    assert (verdict["validity"], verdict["reason"]) == ("VALID", "2 faults at 2 commits of the request")
    assert verdict["stats"]["unknown"] == 0 and (tmp_path / "starts").read_text() == "started\n"


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.external
def test_a_command_can_check_an_invariant(tmp_path):
    pytest.importorskip("psycopg")
    pytest.importorskip("redis")
    options = ["--check", "touch mail; ! sort mail | uniq -d | grep .", "--faults", "drop-request"]
    (anomaly,) = explore_orders("mailing", *options, directory=tmp_path)["anomalies"]
    assert (anomaly["name"], anomaly["detail"]["faults"]) == ("check-failed", ["drop-request"])


@pytest.mark.slow
@pytest.mark.external
@pytest.mark.cluster(system="redis", nodes=1, scope="class", timeout=300)
class TestRedis:
    @pytest.fixture
    def db(self, cluster):
        redis = pytest.importorskip("redis")
        with redis.Redis.from_url(cluster.url) as db:
            db.flushall()
            yield db

    def test_a_job_that_is_popped_before_its_effect_is_lost(self, cluster, db):
        stop = threading.Event()

        def work():
            while not stop.is_set():
                with suppress(pytest.importorskip("redis").ConnectionError):
                    if job := db.blpop("jobs", 1):
                        db.sadd("paid", job[1])

        threading.Thread(target=work).start()
        checks = {"results": "SMEMBERS paid", "pending": "LLEN jobs", "ignore": ["RPUSH", "SADD"]}
        try:
            with pytest.raises(CheckFailed, match="lost: after the response to `BLPOP jobs` was lost"):
                cluster.explore_request(lambda n: db.rpush("jobs", n), faults=["drop-response"], **checks)
        finally:
            stop.set()

    @pytest.mark.full
    def test_a_fault_that_only_a_background_writer_met_makes_the_verdict_unknown(self, cluster, db):
        stop, was_hit = threading.Event(), threading.Event()

        def tick():
            while not stop.wait(0.02):
                with suppress(pytest.importorskip("redis").ConnectionError):
                    db.rpush("paid", 0)
                was_hit.set()

        def pay(number):
            assert was_hit.wait(60)
            db.rpush("paid", number)

        def results():
            return [number for number in db.lrange("paid", 0, -1) if number != b"0"]

        try:
            with cluster.inject("drop-response", "all"), cluster.feed(pay, count=2, retries=3):
                threading.Thread(target=tick).start()
            with pytest.raises(CheckFailed, match="UNKNOWN: no request failed, and the application also commits"):
                cluster.check_application(results=results, settle_s=0)
        finally:
            stop.set()

    def test_a_transaction_that_no_fault_hit_makes_the_verdict_unknown(self, cluster, db):
        def pay(number):
            db.sadd("paid", number)
            if number > 2:
                db.set(f"receipt:{number}", 1)

        with cluster.inject("drop-response", "all"), cluster.feed(pay, count=2, retries=3):
            pass
        with cluster.feed(pay, count=2, first=3):
            pass
        with pytest.raises(CheckFailed, match=r"UNKNOWN: no drop-response hit `SET receipt:\?`"):
            cluster.check_application(results="SMEMBERS paid", settle_s=0)
        cluster.check_application(results="SMEMBERS paid", settle_s=0, ignore=["receipt"])
        with pytest.raises(ValueError, match="not a read-only command"):
            cluster.check_application(results="DEL paid")


ASK = """
import httpx, json, os, sys
for path, body in json.loads(sys.argv[1]):
    answer = httpx.post(os.environ["SEATRIAL_CONTROL"] + path, json=body, timeout=200, trust_env=False)
print(answer.text)
"""


def verdict_of_up(options, *requests):
    command = [*warm.SEATRIAL, "up", "--nodes", "1", "--control", "127.0.0.1:0", "--seed", "1"]
    command += [*options, "--", sys.executable, "-c", ASK, json.dumps(requests)]
    done = warm.run(command, timeout=250)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


@pytest.mark.slow
@pytest.mark.external
def test_up_runs_and_kills_the_application():
    pytest.importorskip("psycopg")
    port = free_port()
    options = ["--system", "postgres", "--option", "fsync=off", "--app", f"PORT={port} {shlex.join(SERVICE)} atomic"]
    feed = "/records", {"url": f"http://127.0.0.1:{port}/payments/{{n}}", "rate": 10, "retries": 3}
    check = "/verdict", {"results": "SELECT id FROM payments", "pending": "SELECT 0"}
    verdict = verdict_of_up([*options, "--faults", "kill:app"], feed, check)
    assert verdict["validity"] == "VALID" and "kill app" in verdict["stood_still_ms"], verdict
