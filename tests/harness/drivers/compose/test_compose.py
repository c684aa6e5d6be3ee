"""A Compose project runs with its replicas as nodes, and its test template as the workload."""

import json

import pytest
from tests import warm

from seatrial.checkers.base import Evidence, Validity, merge
from seatrial.harness.drivers.compose import project
from seatrial.harness.trial.judge.checking import Checks
from seatrial.harness.workloads.template import TemplateWorkload
from seatrial.history import History, Op, OpType

COMPOSE = """
x-replica: &replica
  image: "${IMAGE:-app}.tar"
  command: redis-server --protected-mode no --dir /data --appendonly yes
  depends_on: {init: {condition: service_completed_successfully}}
  healthcheck: {test: redis-cli ping}
  post_start: [{command: [touch, /hooked]}]
services:
  init:
    image: app.tar
    command: [sh, -c, 'echo $$HOSTNAME > /first/seed']
    volumes: [./host:/first]
  db1: {<<: *replica, volumes: [./host:/data], ports: ["16379:6379"]}
  db2: {<<: *replica, volumes: [second:/data], networks: {default: {aliases: [other]}}}
  client:
    image: client.tar
    environment: {BUG: "${BUG:-none}"}
    command: [sh, /settings/entrypoint]
    depends_on: {db1: {condition: service_healthy}}
    volumes: [./host:/seen:ro, ./settings:/settings]
volumes: {second: }
"""
ASSERTION = {"assert_type": "always", "message": "the seed is there", "hit": True, "must_hit": True, "condition": "?"}
COMMANDS = {
    "first_prepare": "redis-cli -h db1 set ready 1 && touch /tmp/first",
    "parallel_driver_write": "[ -e /tmp/first -a ! -e /tmp/serial ] || exit 7; redis-cli -h other incr n; sleep 0.3",
    "serial_driver_alone": "mkdir /tmp/serial && sleep 0.3 && rm -r /tmp/serial",
    "anytime_check": '[ "$BUG" != command ] || { echo planted; exit 3; }',
    "helper_unused": "exit 1",
    "finally_verify": 'holds=false\n'
    + '[ "$(cat /seen/seed)$(redis-cli -h db1 get ready)$BUG" = init1none ] && holds=true\n'
    + "echo '" + json.dumps({"antithesis_assert": ASSERTION}).replace('"?"', "'$holds'")
    + "' > $ANTITHESIS_SDK_LOCAL_OUTPUT\n"
    + "[ ! -e /tmp/serial ] && touch /settings/written",
}  # fmt: skip


@pytest.mark.parametrize(("status", "validity"), [(0, Validity.VALID), (3, Validity.INVALID)])
def test_a_command_that_outlasts_the_faults_is_judged_by_its_exit_status(status, validity):
    run = {"client": 0, "f": "run-command", "key": "template.client.singleton_driver_a"}
    result = [{"command": "singleton_driver_a", "status": status}]
    ops = [
        Op(index=0, time_ns=0, type=OpType.INVOKE, **run),
        Op(index=1, time_ns=9, type=OpType.OK, value=result, **run),
    ]
    evidence = Evidence(history=History(ops), duration_ns=5)
    assert merge(Checks.of(None, [TemplateWorkload()]).judge(evidence)) is validity


@pytest.fixture
def seatrial(build, tmp_path):
    if project.parser() is None:
        pytest.skip(project.INSTALL)
    build("app", ["redis-server", "redis-cli"])
    files = {f"opt/antithesis/test/v1/main/{name}": f"#!/bin/sh\n{text}\n" for name, text in COMMANDS.items()}
    build("client", ["redis-cli"], files=files)
    (tmp_path / "compose.yaml").write_text(COMPOSE)
    (tmp_path / "settings").mkdir()
    setup = """echo '{"antithesis_setup": {"status": "complete"}}' >> $ANTITHESIS_SDK_LOCAL_OUTPUT; exec sleep 999"""
    (tmp_path / "settings/entrypoint").write_text(setup)

    def run(*arguments, bug="none"):
        (tmp_path / ".env").write_text(f"BUG={bug}")
        command = [*warm.SEATRIAL, *arguments]
        return warm.run(command, cwd=tmp_path, timeout=280)

    return run


@pytest.mark.slow
@pytest.mark.external
@pytest.mark.parametrize(
    ("bug", "anomalies"),
    [
        pytest.param("none", set()),
        ("command", {"command-failed", "assertion-failed"}),
    ],
)
@pytest.mark.sampled(1)
def test_a_template_is_the_workload(bug, anomalies, seatrial, tmp_path):
    options = ("--faults", "kill", "--duration", "4s", "--seed", "1", "--out", "run", "--json")
    done = seatrial("run", "--compose", "compose.yaml", *options, bug=bug)
    assert done.returncode == bool(anomalies), done.stdout + done.stderr
    assert "replicas: db1 (node 1), db2 (node 2); other services: client, init" in done.stderr
    for verdict in map(json.loads, (done.stdout, seatrial("check", "run", "--json").stdout)):
        assert {one["name"] for checker in verdict["checkers"] for one in checker["anomalies"]} == anomalies
        assert {"assertions", "commands (template)"} <= {checker["checker"] for checker in verdict["checkers"]}
    assert (tmp_path / "run/nodes/1/data/volumes/data/seed").exists() and not (tmp_path / "host").exists()
    assert (tmp_path / "run/nodes/2/container/changes/hooked").exists()
    assert not (tmp_path / "settings/written").exists()
    assert json.loads(done.stdout)["reached"]["services_without_faults"] == ["client"]


@pytest.mark.slow
@pytest.mark.external
def test_up_runs_a_command_against_the_project(seatrial):
    done = seatrial(
        "up",
        "--compose",
        "compose.yaml",
        "--control",
        "127.0.0.1:0",
        "--faults",
        "pause",
        "--",
        "sh",
        "-c",
        "sleep 2; exit 5",
    )
    assert done.returncode == 5, done.stdout + done.stderr
