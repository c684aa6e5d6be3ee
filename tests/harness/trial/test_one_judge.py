"""One table of stores gives the same verdicts through `run`, `check`, `search` and pytest."""

import json
import os
import subprocess
import sys
from pathlib import Path

import httpx
import pytest

pytestmark = [pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(400)]

STORE = Path(__file__).with_name("testdata") / "shared_log.py"
SYSTEM = """
name = "shared-log"
command = ["{python}", "-IS", "{store}", "{{node}}", "{{data_dir}}", "{{http_address}}", "{bug}"]
failover_time = "100ms"
node_count = 3
survives_on_all_nodes = ["kill"]
ports = {{ peer = 7000, http = 8000 }}
health = {{ url = "http://{{http_address}}/status" }}
endpoints = {{ http = "http://{{http_address}}", sessions = true }}

[status]
url = "http://{{http_address}}/status"
leader = "leader"
term = "term"
last_applied = "applied"
digest = "digest"
"""
TEST = """
import pytest

@pytest.mark.cluster(system="store.toml", timeout=200)
async def test_a_crash_of_all_nodes(cluster):
    async with cluster.traffic(kv=True) as traffic:
        await traffic.progress(more=50, timeout=30)
        await cluster.episode("kill of all nodes", faults="kill")
        await traffic.progress(more=50, timeout=30)
    await traffic.assert_valid()
"""
ANOMALIES = {
    "none": None,
    "drops-writes": "nonlinearizable",
    "panics": "process-crashed",
    "panics-in-recovery": "process-crashed",
    "diverges": "replica-divergence",
    "forgets-term": "term-went-back",
    "repeats-retries": "retry-applied-twice",
}
NAMES_OF_ONE_BUG = {"nonlinearizable": {"nonlinearizable", "lost-write", "invisible-write"}}


def write_system(directory, bug):
    (directory / "store.toml").write_text(SYSTEM.format(python=sys.executable, store=STORE, bug=bug))


def python(directory, *arguments):
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("PYTEST_", "COV"))}
    command = [sys.executable, "-m", *arguments]
    return subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, timeout=400)


def names_in(verdict):
    failed = [checker for checker in verdict["checkers"] if checker["validity"] == "INVALID"]
    return {anomaly["name"] for checker in failed for anomaly in checker["anomalies"]}


def through_run_and_check(directory):
    options = ("--faults", "kill", "--duration", "3s", "--rate", "50", "--seed", "1", "--out", "run", "--json")
    ran = python(directory, "seatrial", "run", "--system", "store.toml", *options)
    checked = python(directory, "seatrial", "check", "run", "--json")
    of_run, of_check = json.loads(ran.stdout), json.loads(checked.stdout)
    assert (checked.returncode, of_check["checkers"]) == (ran.returncode, of_run["checkers"])
    return ran, names_in(of_run)


def through_search(directory):
    options = ("--env", "local", "--faults", "kill", "--repeat", "1", "--seed", "1", "--out", "found", "--json")
    done = python(directory, "seatrial", "search", "--system", "store.toml", "--workload", "kv", *options)
    return done, {finding["anomaly"] for finding in json.loads(done.stdout)["findings"]}


def through_pytest(directory):
    (directory / "test_store.py").write_text(TEST)
    done = python(directory, "pytest", "-p", "no:asyncio", "--cluster-env=local", "--cluster-keep", "test_store.py")
    (verdict,) = directory.glob(".seatrial/*/verdict.json")
    return done, names_in(json.loads(verdict.read_text()))


def cases():
    for bug in ANOMALIES:
        for entry_point in (through_run_and_check, through_pytest, through_search):
            is_quick = entry_point is through_pytest or (entry_point is through_run_and_check and bug == "panics")
            marks = () if is_quick else pytest.mark.nightly
            yield pytest.param(bug, entry_point, marks=marks, id=f"{bug}-{entry_point.__name__}")


@pytest.mark.parametrize(("bug", "entry_point"), list(cases()))
def test_each_entry_point_gives_the_verdict_of_the_table(bug, entry_point, tmp_path):
    write_system(tmp_path, bug)
    done, names = entry_point(tmp_path)
    expected = ANOMALIES[bug]
    assert done.returncode == (expected is not None), done.stdout + done.stderr
    assert names & NAMES_OF_ONE_BUG.get(expected, {expected}) if expected else not names


CRASHES = """
import asyncio, contextlib, os, signal
import httpx, pytest

pytestmark = pytest.mark.cluster(system="store.toml")
shared = pytest.mark.cluster(scope="module")

async def until_down(cluster, node):
    while node in cluster.running():
        await asyncio.sleep(0.01)
    await asyncio.sleep(0.2)

async def abort(cluster, node):
    async with httpx.AsyncClient(trust_env=False) as http:
        with contextlib.suppress(httpx.HTTPError):
            await http.get(cluster.http_url(node) + "/abort")
    await until_down(cluster, node)

async def test_unnoticed_fails(cluster):
    cluster.expect_crash(1)
    await abort(cluster, 2)

async def test_examined_passes(cluster):
    await abort(cluster, 2)
    assert [crash.node for crash in cluster.crashes()] == [2]

async def test_started_again_passes(cluster):
    await abort(cluster, 2)
    await cluster.start(2)
    async with cluster.inject("kill-all") as crash:
        assert crash.targets == (1, 2, 3)
    await cluster.statuses()
    cluster.check()

async def test_own_signal_passes(cluster):
    os.kill(cluster.node_state(2).pid, signal.SIGKILL)
    await until_down(cluster, 2)

@shared
async def test_expected_passes(cluster):
    cluster.expect_crash(2)
    await abort(cluster, 2)
    await cluster.statuses()
    cluster.check()

@shared
async def test_last_of_module_errs(cluster):
    await abort(cluster, 2)
    assert cluster.crashes()
"""


def test_a_crash_fails_a_test_unless_the_test_accounts_for_it(tmp_path):
    write_system(tmp_path, "none")
    (tmp_path / "test_crashes.py").write_text(CRASHES)
    done = python(tmp_path, "pytest", "-p", "no:asyncio", "--cluster-env=local", "test_crashes.py")
    assert done.returncode == 1, done.stdout + done.stderr
    assert "1 failed, 5 passed, 1 error" in done.stdout, done.stdout
    assert "FAILED test_crashes.py::test_unnoticed_fails" in done.stdout
    assert "ERROR test_crashes.py::test_last_of_module_errs" in done.stdout
    assert "verdict: INVALID: node 2 " in done.stdout


def test_up_ends_with_the_verdict_on_a_crash(tmp_path):
    write_system(tmp_path, "none")
    command = [sys.executable, "-m", "seatrial", "up", "--system", "store.toml", "--control", "127.0.0.1:0", "--json"]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True) as process:
        try:
            node = json.loads(process.stdout.readline())["nodes"][0]
            with pytest.raises(httpx.HTTPError):
                httpx.get(f"{node['http']}/abort", trust_env=False)
            assert process.wait(60) == 1
        finally:
            process.terminate()


def test_a_test_names_a_dead_thread_and_still_passes(tmp_path):
    write_system(tmp_path, "none")
    dying = "import threading; threading.Thread(target=lambda: 1 / 0).start()\n"
    (tmp_path / "store.py").write_text(dying + STORE.read_text())
    (tmp_path / "store.toml").write_text((tmp_path / "store.toml").read_text().replace(str(STORE), "{here}/store.py"))
    (tmp_path / "test_store.py").write_text("async def test_idle(cluster):\n    await cluster.statuses()\n")
    options = "-p", "no:asyncio", "-W", "error", "--cluster-env=local", "--cluster-system=store.toml"
    done = python(tmp_path, "pytest", *options, "test_store.py")
    assert done.returncode == 0 and "a thread of node 1 died of ZeroDivisionError" in done.stdout, done.stdout
