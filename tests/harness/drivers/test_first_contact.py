"""A system file describes an ordinary Raft system: nulls in its status, followers that refuse, a JSON interface."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from seatrial.cli.parser import run_arguments
from seatrial.harness.cluster.driver import NoAnswer, Status
from seatrial.harness.cluster.driver_calls import node_status
from seatrial.harness.drivers.toml_driver import TomlDriver
from seatrial.harness.drivers.toml_schema import StatusQuery
from seatrial.harness.drivers.toml_status import StatusReader
from seatrial.harness.environments.registry import EXACT
from seatrial.harness.trial.settings.model import BadTrial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.resolver import resolve

pytest_plugins = ["pytester"]
STORE = Path(__file__).with_name("habits.py")
JSON_CLIENT = """
[client]
read = { path = "/read", json = "{key}" }
write = { path = "/write", json = { Set = { key = "{key}", value = "{number}" } } }
value = "Ok"
"""
PYTHON_CLIENT = """
from seatrial.api import Client, Failed

class Registers(Client):
    async def call(self, path, request):
        answer = (await self.http.post(f"{self.node.http}/{path}", json=request)).json()
        if "Err" in answer:
            raise Failed("not the leader")
        return answer["Ok"]

    async def read(self, key):
        return await self.call("read", key)

    async def write(self, key, value):
        await self.call("write", {"Set": {"key": key, "value": value}})
"""
EMPTY_FOLLOWERS = "witnesses = [2, 3]\n"  # Node 1 holds all data.
CLIENTS = {"built-in": "", "json": JSON_CLIENT, "python": '[client]\npython = "client.py:Registers"'}


def describe(directory, habits="", more=""):
    command = [sys.executable, "-I", "-S", str(STORE), habits, "{node}", "{data_dir}", "{peer_host}", "{peer_port}"]
    (directory / "client.py").write_text(PYTHON_CLIENT)
    (file := directory / "store.toml").write_text(f"""
        name = "store"
        command = {json.dumps(command)}
        ports = {{ peer = 7000 }}
        health.url = "http://{{peer_address}}/status"
        status = {{ url = "http://{{peer_address}}/status", leader = "leader.id", term = "term" }}
        endpoints.http = "http://{{peer_address}}"
        {more}
    """)
    return file


def run(file, capsys, *options):
    arguments = ["--system", str(file), "--rate", "30", "--seed", "1", "--convergence-timeout", "5s", "--json"]
    arguments += ["--faults", "none"]
    run_arguments(["run", *arguments, "--out", str(file.with_name("run")), *(options or ("--duration", "1s"))])
    return json.loads(capsys.readouterr().out)


def test_a_path_that_meets_a_null_has_the_value_null():
    query = StatusQuery(leader="leader.id", term="term", last_applied="applied.index", digest="state.hash")
    answer = '{"term": 3, "leader": null, "applied": null, "state": {"hash": null}}'
    assert StatusReader(query).statuses(answer, 1, {"1": 1}) == [Status(term=3)]
    with pytest.raises(NoAnswer, match=r"no field 'leader\.id'"):
        StatusReader(query).statuses('{"leader": {"node": 1}}', 1, {"1": 1})


def test_a_file_declares_that_its_status_is_atomic(tmp_path):
    file = describe(tmp_path)
    assert not TomlDriver(file).status_is_atomic
    file.write_text(file.read_text().replace('leader = "leader.id"', 'role = "role", atomic = true'))
    (status,) = StatusReader(StatusQuery(role="role")).statuses('{"role": "Leader"}', 2, {})
    assert (driver := TomlDriver(file)).status_is_atomic and node_status(driver, 2, status).leader == 2


@pytest.mark.slow
@pytest.mark.full
def test_a_term_is_checked_while_the_leader_is_null(tmp_path, capsys):
    plan = tmp_path / "kill.toml"
    plan.write_text(
        'plan = [{kind = "kill", target = [1], at_us = 500_000, duration_us = 100_000, over_budget = true}]'
    )
    verdict = run(describe(tmp_path, "forgets-term"), capsys, "--nodes", "1", "--plan", str(plan), "--duration", "2s")
    assert [one["name"] for checker in verdict["checkers"] for one in checker["anomalies"]] == ["term-went-back"]


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("client", CLIENTS)
def test_a_system_whose_followers_refuse_is_valid_with_a_note(tmp_path, capsys, client):
    verdict = run(describe(tmp_path, more=EMPTY_FOLLOWERS + CLIENTS[client]), capsys)
    assert verdict["validity"] == "VALID", verdict
    assert "the followers were not read" in str(verdict["checkers"])


@pytest.mark.slow
@pytest.mark.full
def test_a_follower_that_answers_is_checked_although_only_the_leader_should_serve(tmp_path, capsys):
    verdict = run(describe(tmp_path, "stale", f'serves = "leader"\n{JSON_CLIENT}'), capsys)
    assert verdict["validity"] == "INVALID"


@pytest.mark.slow
@pytest.mark.full
def test_pytest_reads_the_client_from_the_file(pytester):
    file = describe(pytester.path, more=f'{EMPTY_FOLLOWERS}serves = "leader"\n{JSON_CLIENT}refused = "ForwardToLeader"')
    pytester.makepyfile("""
        async def test_traffic(cluster):
            async with cluster.traffic() as traffic:
                await traffic.progress(more=10, timeout=60)
            await traffic.assert_valid()
    """)
    pytester.runpytest_subprocess("--cluster-env=local", f"--cluster-system={file}").assert_outcomes(passed=1)


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(("habit", "validity"), [("skips-no-op", "VALID"), ("never-applies", "UNKNOWN")])
def test_a_library_may_skip_its_own_entries_but_not_those_of_clients(tmp_path, capsys, habit, validity):
    file = describe(tmp_path, habit)
    file.write_text(file.read_text().replace('term = "term"', 'commit_index = "commit", last_applied = "applied"'))
    verdict = run(file, capsys, "--nodes", "1", "--duration", "1s", "--convergence-timeout", "20s")
    assert verdict["validity"] == validity, verdict
    assert ("no replica has applied anything" in str(verdict["checkers"])) == (habit == "never-applies")


def doctor(file, capsys, *options):
    status = run_arguments(["doctor", "--system", str(file), "--json", *options])
    return status, json.loads(capsys.readouterr().out)


@pytest.mark.slow
@pytest.mark.full
def test_doctor_names_an_error_in_a_successful_response(tmp_path, capsys):
    status, report = doctor(describe(tmp_path, "errors-in-200"), capsys, "--nodes", "1")
    assert status == 2 and "status 200 and 'no such key', which no client wrote" in report["problem"][0]


@pytest.mark.slow
@pytest.mark.full
def test_a_system_is_not_ready_if_a_run_without_faults_is_invalid(tmp_path, capsys):
    status, report = doctor(describe(tmp_path, "stale", JSON_CLIENT), capsys, "--nodes", "2")
    assert status == 1 and "is INVALID" in report["problem"][0]
    assert Path(report["report"][0]).exists()


@pytest.mark.slow
@pytest.mark.full
def test_doctor_tells_a_stale_read_after_a_restart_from_a_lost_write(tmp_path, capsys):
    _, report = doctor(describe(tmp_path, "late-replay"), capsys, "--nodes", "1")
    (restart,) = (check for check in report["check"] if "all nodes restart" in check)
    assert restart.startswith("FAILED") and "lost-write" not in restart
    assert "survives_on_all_nodes" not in str(report.get("add"))


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("workload", ["kv", "set"])
@pytest.mark.sampled(1)
def test_doctor_shows_a_write_with_a_read_of_it(tmp_path, capsys, workload):
    _, report = doctor(describe(tmp_path), capsys, "--nodes", "1", "--workload", workload)
    assert report["read"] == [report["write"][0].replace("write", "read")]


@pytest.mark.slow
@pytest.mark.full
def test_doctor_tries_each_operation(tmp_path, capsys):
    operations = """
        maintenance = { snapshot = "http://{peer_address}/admin/snapshot", trim = "http://{peer_address}/admin/trim" }
        operations.transfer_leadership = "http://{peer_address}/admin/transfer/{other_node}"
    """
    status, report = doctor(describe(tmp_path, more=operations), capsys, "--nodes", "2")
    trim, transfer = report["problem"]
    assert (status, report["tried"]) == (2, ["maintenance: snapshot on node 1"])
    assert "HTTP status 404" in trim and "/admin/trim" in trim and "/admin/transfer/2" in transfer


@pytest.mark.slow
@pytest.mark.full
def test_doctor_starts_the_nodes_with_each_value_of_a_tunable(tmp_path, capsys):
    file = describe(tmp_path, more='tunables.flag = ["-B", "-q", "--misspelled"]')
    file.write_text(file.read_text().replace('"-S"', '"-S", "{flag}"'))
    status, report = doctor(file, capsys, "--nodes", "1")
    assert (status, report["tried"]) == (2, ["tunables: flag=-q"])
    assert report["problem"][0].startswith("with flag=--misspelled: node 1")


@pytest.mark.slow
@pytest.mark.full
def test_doctor_runs_its_trial_under_exact_replay(tmp_path, capsys):
    if reason := EXACT.unavailable():
        pytest.skip(reason)
    status, report = doctor(describe(tmp_path, more=CLIENTS["python"]), capsys, "--nodes", "1", "--env", "exact")
    assert status == 0 and "--env exact, is VALID" in report["trial"][0], report
    (restart,) = (check for check in report["check"] if "all nodes restart" in check)
    assert restart.startswith("passed") and "survives_on_all_nodes" not in str(report.get("add")), report


@pytest.mark.slow
@pytest.mark.full
def test_the_control_api_lists_the_endpoints_of_the_file(tmp_path):
    script = "import httpx, os; print(httpx.get(os.environ['SEATRIAL_CONTROL'] + '/nodes', trust_env=False).text)"
    file = describe(tmp_path, more='endpoints.admin = "admin://{peer_address}"')
    up = [sys.executable, "-m", "seatrial", "up", "--system", file, "--nodes", "1", "--control", "127.0.0.1:0"]
    (node,) = json.loads(subprocess.check_output([*up, "--", sys.executable, "-c", script], timeout=100))
    assert node["http"].startswith("http://127.") and node["admin"] == node["http"].replace("http", "admin")


@pytest.mark.parametrize(
    ("table", "message"),
    [
        ("[client]\ntimeout = 3", "needs exactly one of"),
        ('[client]\nheaders = { a = "b\\r\\nc: d" }', "not a valid HTTP header"),
        (f'{JSON_CLIENT}command = ["x"]', "needs exactly one of"),
        ('[client]\npython = "client.py:Register"', "Registers"),
        ('[client]\npython = "absent.py:Registers"', "absent.py"),
        ('[client]\nread = { path = "/{key}" }', "write is missing"),
        (JSON_CLIENT.replace("{number}", "{numbr}"), r"\{number\}"),
        (JSON_CLIENT.replace('"{number}"', "1"), "write does not use"),
        (JSON_CLIENT.replace('"/read"', '"read"'), "path must be a path"),
        (f'{JSON_CLIENT}refused = "("', "refused is not a valid regular expression"),
        (f'{JSON_CLIENT}headers = {{ a = "b\\r\\nc: d" }}', "not a valid HTTP header"),
        ('serves = "leaders"', 'must be "all" or "leader"'),
    ],
)
def test_a_mistake_in_the_file_is_named(tmp_path, table, message):
    with pytest.raises(ValueError, match=message):
        TomlDriver(describe(tmp_path, more=table))


def test_only_a_client_that_describes_a_deletion_deletes_keys(tmp_path):
    plain = TomlDriver(describe(tmp_path, more=JSON_CLIENT))
    assert plain.supports_deletion is None and not hasattr(plain.clients["kv"], "delete")
    deleting = TomlDriver(describe(tmp_path, more=f'{JSON_CLIENT}delete = {{ path = "/keys/{{key}}?id={{client}}" }}'))
    assert deleting.supports_deletion and hasattr(deleting.clients["kv"], "delete")
    assert deleting.clients["kv"].delete_request.method == "DELETE"


def test_a_consistency_level_needs_no_other_client(tmp_path):
    file = describe(tmp_path, more='[client]\nconsistency = "eventual"')
    workloads = Prepared.of(resolve({"system": str(file)})).workloads
    assert {one.name: (one.kind, one.consistency) for one in workloads} == dict.fromkeys(
        ("kv", "set"), (None, "eventual")
    )
    assert resolve({"system": str(file), "consistency": "linearizable"}).consistency == "linearizable"
    with pytest.raises(BadTrial, match="did you mean 'eventual'"):
        resolve({"system": str(describe(tmp_path, more='[client]\nconsistency = "eventually"'))})


@pytest.mark.slow
@pytest.mark.full
def test_the_default_interface_sends_the_headers_of_the_file(tmp_path, capsys):
    table = '[client]\nheaders = { Authorization = "Bearer 7" }'
    assert run(describe(tmp_path, "needs-token", EMPTY_FOLLOWERS + table), capsys)["validity"] == "VALID"


def test_a_client_of_another_workload_is_told_how_to_choose_it(tmp_path):
    (tmp_path / "jobs.py").write_text(
        "from seatrial.api import Client\nclass Jobs(Client):\n    enqueue = dequeue = drain = print"
    )
    file = describe(tmp_path, more='[client]\npython = "jobs.py:Jobs"')
    with pytest.raises(BadTrial, match=r'read and write; .* default_workloads = \["queue"\]'):
        Prepared.of(resolve({"system": str(file)}))
