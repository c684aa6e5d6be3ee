"""A cluster that belongs to one test: its keys, its nodes, its final verdict and the files that it keeps."""

import asyncio
import json
import os
import signal
import time
from pathlib import Path

import httpx
import pytest
from aiokafka import AIOKafkaProducer
from tests import warm
from tests.scenario.control.stores import LAGGING_STORE, REFUSING_STORE, post, python_store, raft_variant, up

from seatrial.harness.workloads.base import Endpoint
from seatrial.harness.workloads.kafka.aiokafka_final_reads import create_topic

pytestmark = [pytest.mark.slow, pytest.mark.full]
# It applies the first write of each key, but drops the connection instead of responding.
HANGING_UP_STORE = REFUSING_STORE.replace(
    "values[self.path] = value", "if values.setdefault(self.path, value) is value:\n            return"
)


@pytest.fixture(scope="module")
def raft(tmp_path_factory):
    return raft_variant(tmp_path_factory.mktemp("raft"))


def put_with_own_client(control, key, value):
    url = control.get("/nodes").json()[post(control, "/leader")["node"] - 1]["http"]
    httpx.put(f"{url}/api/v1/kv/{key}", content=value, follow_redirects=True, trust_env=False).raise_for_status()


def test_a_sound_run_passes_after_faults_that_were_not_healed_and_leaves_no_file(raft, tmp_path):
    with up(raft, tmp_path) as control:
        assert post(control, "/verify")["validity"] == "VALID"  # It has only seen a leader.
        old = post(control, "/leader")["node"]
        post(control, "/kv/put", key="x", value="1")
        post(control, "/faults", fault="partition", groups=[[old]])
        new = post(control, "/leader", other_than=old)["node"]
        assert post(control, "/kv/get", key="x", via=new) == {"value": "1"}
        while control.get("/status").json()[old - 1]["leader"] not in (old, None):  # It may have lost an election.
            time.sleep(0.05)
        lost = control.post("/kv/put", json={"key": "x", "value": "2", "via": old, "timeout_s": 0.3}).json()
        assert lost["code"] == "unavailable"
        post(control, "/nodes/kill", nodes=[new])
        late = control.post("/leader", json={"timeout_s": 0.2}).json()
        assert late["code"] == "timeout" and f"node {new}: down" in late["error"]
        assert "started in term 0" in control.get(f"/nodes/{new}/log").json()["log"]
        assert control.get(f"/nodes/{new}/log?lines=1").json()["log"].count("\n") == 1
        verdict = post(control, "/verify")
        assert (verdict["validity"], verdict["report"]) == ("VALID", None), verdict["summary"]
    assert not list(tmp_path.iterdir())


def test_only_the_keys_that_the_test_leaves_to_the_api_are_checked(raft, tmp_path):
    with up(raft, tmp_path, "--nodes", "1") as control:
        put_with_own_client(control, "read", "5")
        assert post(control, "/kv/get", key="read") == {"value": "5"}
        post(control, "/kv/put", key="shared", value="1")
        put_with_own_client(control, "shared", "2")
        verdict = post(control, "/verify")
        assert verdict["validity"] == "INVALID" and "declare the key as unchecked" in verdict["summary"]
        assert Path(verdict["report"]).is_file()
        post(control, "/kv/unchecked", keys=["sha*"])
        verdict = post(control, "/verify")
        assert verdict["validity"] == "VALID" and "were not checked: read, shared" in verdict["warnings"][-1]


@pytest.mark.parametrize(("is_expected", "validity"), [(False, "INVALID"), (True, "VALID")])
def test_a_restart_does_not_hide_a_crash(raft, tmp_path, is_expected, validity):
    with up(raft, tmp_path) as control:
        if is_expected:
            post(control, "/nodes/expect-crash", nodes=[2])
        os.kill(control.get("/nodes").json()[1]["pid"], signal.SIGSEGV)
        while control.get("/nodes").json()[1]["state"] != "down":
            time.sleep(0.05)
        post(control, "/nodes/start", nodes=[2])
        verdict = post(control, "/verify")
        assert verdict["validity"] == validity, verdict["summary"]
        if not is_expected:
            log = Path(verdict["run_directory"], "nodes/2/stderr.log").read_text()
            assert log.count("started in term") == 2


def test_lost_data_is_found_by_the_final_reads(raft, tmp_path):
    with up(raft, tmp_path) as control:
        post(control, "/kv/put", key="x", value="1")
        post(control, "/nodes/kill", nodes=[1, 2, 3])
        post(control, "/nodes/wipe", nodes=[1, 2, 3])
        verdict = post(control, "/verify")
        assert verdict["validity"] == "INVALID" and "linearizability: INVALID" in verdict["summary"]


def test_a_network_fault_is_rejected_if_the_nodes_bypass_the_proxies(raft, tmp_path):
    direct = 'sprintf(peers[i].address, "%.*s.%d:7000", (int)(strrchr(argv[3], 46) - argv[3]), argv[3], i);'
    system = raft_variant(tmp_path, ("    load();", f"for (int i = 1; i <= nodes; i++) {direct} load();"))
    with up(system, tmp_path) as control:
        response = control.post("/faults", json={"fault": "partition", "groups": [[1]]})
        assert response.status_code == 409 and "bypass the proxies: node" in response.json()["error"]


def test_a_network_fault_that_meets_no_traffic_only_gives_a_warning(tmp_path):
    with up(python_store(tmp_path, REFUSING_STORE), tmp_path, "--nodes", "2") as control:
        post(control, "/faults", fault="partition", groups=[[1]])
        verdict = post(control, "/verify")
        assert verdict["validity"] == "VALID" and "had no effect" in verdict["warnings"][-1]


def test_the_failure_of_a_test_does_not_make_its_system_invalid(raft, tmp_path):
    with up(raft, tmp_path, "--nodes", "1") as control:
        verdict = post(control, "/verify", failure="it failed", blames_system=False)
        assert (verdict["validity"], verdict["findings"]) == ("UNKNOWN", "")
        assert "<dd>a/test</dd>" in Path(verdict["report"]).read_text()
        assert "raftkv 1 " in Path(verdict["run_directory"], "nodes/1/command.txt").read_text()


@pytest.mark.parametrize("loses", [False, True])
def test_records_are_checked(tmp_path, loses):
    with up("builtin", tmp_path, "--nodes", "1") as control:
        post(control, "/topics", topic="t", partitions=2)
        assert [post(control, "/topics/produce", topic="t", partition=1, value=v)["offset"] for v in "7b"] == [0, 1]
        assert post(control, "/topics/fetch", topic="t", partition=1)["records"][0] == {"offset": 0, "value": "7"}
        assert post(control, "/topics/leader", topic="t") == {"node": 1}
        for body, text in [
            ({}, "already produced"),
            ({"topic": "u"}, "not created"),
            ({"partition": 2}, "no partition"),
        ]:
            assert text in control.post("/topics/produce", json={"topic": "t", "value": "b"} | body).json()["error"]
        if loses:
            post(control, "/nodes/kill", nodes=[1])
            post(control, "/nodes/wipe", nodes=[1])
            post(control, "/nodes/start", nodes=[1])
            create_topic_with_own_client(control, "t", 2)
        verdict = post(control, "/verify")
        assert verdict["validity"] == ("INVALID" if loses else "VALID"), verdict["summary"]
        after_failure = post(control, "/verify", failure="it failed", blames_system=False)
        assert ("partition-log: INVALID" in after_failure["findings"]) == loses


def test_the_records_of_a_failed_test_are_no_finding_merely_because_they_were_not_read(tmp_path):
    with up("builtin", tmp_path, "--nodes", "1") as control:
        post(control, "/topics", topic="t")
        post(control, "/topics/produce", topic="t", value="a")
        verdict = post(control, "/verify", failure="it failed", blames_system=False)
        assert (verdict["validity"], verdict["findings"]) == ("UNKNOWN", "")


def test_a_topic_of_the_tests_own_producer_passes_with_a_notice(tmp_path):
    async def produce(address):
        async with AIOKafkaProducer(bootstrap_servers=address) as producer:
            for _ in range(2):
                await producer.send_and_wait("t", b"own")

    with up("builtin", tmp_path, "--nodes", "1") as control:
        post(control, "/topics", topic="t")
        asyncio.run(produce(control.get("/nodes").json()[0]["kafka"]))
        assert post(control, "/topics/fetch", topic="t")["records"] == [{"offset": n, "value": "own"} for n in (0, 1)]
        verdict = post(control, "/verify")
        assert verdict["validity"] == "VALID", verdict["summary"]
        [notice] = verdict["notices"]
        assert "the topic t was not checked for leaked" in notice and "It has values" not in notice


def test_a_fetch_returns_the_committed_records_as_they_were_stored(tmp_path):
    async def produce(address):
        async with AIOKafkaProducer(bootstrap_servers=address, transactional_id="own") as producer:
            await producer.begin_transaction()
            await producer.send_and_wait("t", b"aborted")
            await producer.abort_transaction()
            async with producer.transaction():
                for value in (b"007", b"\xff"):
                    await producer.send_and_wait("t", value)

    with up("builtin", tmp_path, "--nodes", "1") as control:
        post(control, "/topics", topic="t")
        asyncio.run(produce(control.get("/nodes").json()[0]["kafka"]))
        while not (records := post(control, "/topics/fetch", topic="t")["records"]):  # The marker may come later.
            time.sleep(0.05)
        assert [record.get("bytes", record["value"]) for record in records] == ["007", [255]]


def test_a_failure_escapes_its_key_and_its_directory_says_how_to_repeat_it(tmp_path):
    with up(python_store(tmp_path, REFUSING_STORE), tmp_path, "--nodes", "1") as control:
        post(control, "/kv/put", key="\x1b[2J", value="1")
        post(control, "/nodes/restart", nodes=[1])
        verdict, error = post(control, "/verify"), control.post("/kv/put", json={"key": "refused\x1b", "value": "1"})
    assert "\\x1b[2J" in verdict["summary"] and "\x1b" not in verdict["summary"] + error.json()["error"]
    assert "run the test again" in warm.run([*warm.SEATRIAL, "verify", verdict["run_directory"]]).stderr


def create_topic_with_own_client(control, topic, partitions):
    endpoints = [Endpoint(id=node["node"], kafka=node["kafka"]) for node in control.get("/nodes").json()]
    asyncio.run(create_topic(endpoints, topic, partitions=partitions, replication=1, timeout=60))


def test_a_cluster_that_does_not_recover_is_unknown(raft, tmp_path):
    with up(raft, tmp_path) as control:
        for node in control.get("/nodes").json():
            os.kill(node["pid"], signal.SIGSTOP)
        verdict = post(control, "/verify", timeout_s=1)
        assert verdict["validity"] == "UNKNOWN" and "did not recover" in verdict["summary"]


def test_bad_requests_get_errors_and_an_unfinished_test_keeps_its_logs(raft, tmp_path):
    with up(raft, tmp_path) as control:
        for method, path, body, status, text in [
            ("GET", "/leaders", None, 404, "no route GET /leaders; use one of: "),
            ("GET", "/verify", None, 405, "use one of: POST /verify"),
            ("POST", "/nodes/kil", {"nodes": [1]}, 404, "kill"),
            ("POST", "/nodes/kill", {"nodes": [1, 9]}, 400, "there is no node 9"),
            ("POST", "/nodes/power-failure", {"nodes": []}, 400, "needs at least one node; for all nodes, pass"),
            ("GET", "/nodes/9/log", None, 404, "there is no node 9"),
            ("POST", "/kv/get", {"key": "x", "via": 0}, 400, "there is no node 0"),
            ("POST", "/kv/delete", {"key": "x"}, 409, "does not support this delete"),
            ("POST", "/faults", {"fault": "partition", "groups": [[1, 2], [2]]}, 400, "overlap"),
            ("POST", "/faults", {"fault": "partition", "groups": [[1, 2, 3]]}, 400, "one side"),
        ]:
            response = control.request(method, path, json=body)
            assert (response.status_code, text in response.json()["error"]) == (status, True), response.text
    (run,) = (tmp_path / "runs").glob("*-a-test-*")
    assert json.loads((run / "verdict.json").read_text())["validity"] == "UNKNOWN"


def test_text_is_stored_unchanged(tmp_path):
    with up("builtin", tmp_path, "--nodes", "1") as control:
        url = control.get("/nodes").json()[0]["http"]
        for value in ["1", '"1"', "007", "", "null", "é\n"]:
            post(control, "/kv/put", key="a b/c", value=value)
            assert post(control, "/kv/get", key="a b/c") == {"value": value}
        post(control, "/kv/put", key="k", value="plain")
        assert httpx.get(f"{url}/api/v1/kv/k", trust_env=False).text == "plain"
        post(control, "/kv/delete", key="k")
        assert post(control, "/kv/get", key="k") == {"value": None}
        assert post(control, "/verify")["validity"] == "VALID"


def test_a_write_that_is_answered_like_a_failed_comparison_is_not_a_success(tmp_path):
    with up(python_store(tmp_path, REFUSING_STORE), tmp_path, "--nodes", "1") as control:
        assert control.post("/kv/put", json={"key": "refused", "value": "1"}).json()["code"] == "refused"
        assert post(control, "/verify")["validity"] == "VALID"


def test_a_write_with_an_unknown_outcome_is_repeated_unless_the_test_forbids_that(tmp_path):
    with up(python_store(tmp_path, HANGING_UP_STORE), tmp_path, "--nodes", "1") as control:
        post(control, "/kv/put", key="repeated", value="100")
        once = control.post("/kv/put", json={"key": "once", "value": "100", "retries": False}).json()
        assert (once["code"], once["definite"]) == ("unavailable", False)
        assert post(control, "/verify")["validity"] == "VALID"


def test_a_write_does_not_hide_a_key_that_cannot_be_read_after_a_fault(tmp_path):
    source = REFUSING_STORE.replace("self.respond(404)", 'self.respond(500 if "damaged" in self.path else 404)')
    with up(python_store(tmp_path, source), tmp_path, "--nodes", "1") as control:
        post(control, "/kv/put", key="damaged", value="1")
        post(control, "/nodes/restart", nodes=[1])
        post(control, "/kv/put", key="damaged", value="2", timeout_s=2)
        verdict = post(control, "/verify")
        assert verdict["validity"] == "UNKNOWN" and "could not be read after a fault" in verdict["summary"]


def test_a_write_finds_the_majority_whichever_node_is_cut_off(raft, tmp_path):
    with up(raft, tmp_path) as control:
        for node in (1, 2, 3):
            post(control, "/faults", fault="partition", groups=[[node]])
            post(control, "/kv/put", key=f"key{node}", value="1")
            control.delete("/faults").raise_for_status()
        assert post(control, "/verify")["validity"] == "VALID"


@pytest.mark.parametrize(
    ("level", "lag", "anomaly"),
    [("eventual", "2", ""), ("eventual", "1e9", "diverged"), ("linearizable", "2", "nonlinearizable")],
)
def test_keys_are_checked_at_the_level_that_the_system_declares(tmp_path, level, lag, anomaly):
    system = python_store(tmp_path, LAGGING_STORE, lag, more=f'client.consistency = "{level}"')
    with up(system, tmp_path, "--nodes", "2") as control:
        post(control, "/kv/put", key="x", value="1", via=1)
        assert post(control, "/kv/get", key="x", via=2) == {"value": None}
        verdict = post(control, "/verify", timeout_s=5 if anomaly else 60)
        assert verdict["validity"] == ("INVALID" if anomaly else "VALID") and anomaly in verdict["summary"], verdict


def test_a_traffic_is_checked_at_the_declared_level_unless_it_names_another(tmp_path):
    system = python_store(tmp_path, LAGGING_STORE, "1", more='client.consistency = "eventual"')
    with up(system, tmp_path, "--nodes", "2") as control:
        for settings, validity in [({}, "VALID"), ({"consistency": "linearizable"}, "INVALID")]:
            number = post(control, "/traffic", workloads=["set"], **settings)["id"]
            post(control, f"/traffic/{number}/progress", more=5)
            verdict = post(control, f"/traffic/{number}/verdict")
            assert verdict["validity"] == validity, verdict["summary"]


def test_a_failed_command_keeps_the_logs_and_a_report(raft, tmp_path):
    words = [*warm.SEATRIAL, "up", "--control", "127.0.0.1:0", "--system", raft, "--"]
    passing = [*words[:-1], "--option=batch=4", "--", "sh", "-c", 'test "$SEATRIAL_OPTIONS" = batch=4']
    assert warm.run(passing, cwd=tmp_path).returncode == 0 and not list(tmp_path.iterdir())
    done = warm.run([*words, "false"], cwd=tmp_path)
    (run,) = (tmp_path / "runs").iterdir()
    assert done.returncode == 1 and f"report: {run}/report.html" in done.stderr
    assert "started in term" in (run / "nodes/3/stderr.log").read_text()


def test_the_exact_environment_is_a_usage_error():
    done = warm.run([*warm.SEATRIAL, "up", "--env", "exact", "--", "true"])
    assert done.returncode == 64 and "supports only local and netns" in done.stderr
