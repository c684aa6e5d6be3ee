"""Each flaw of a small store gets the same verdict from every entry point, and its sound twin passes in each.

The scripted entry points take the same steps, and assert nothing themselves: they write a key twice, cut the power,
start the node, and overwrite the key.
"""

import json
import os
import re
import sys
from pathlib import Path

import pytest
from tests import warm
from tests.clients import toolchains

from seatrial.harness.environments.local.linux.disk_faults import unavailable

pytestmark = [pytest.mark.slow, pytest.mark.full, pytest.mark.skipif(bool(unavailable()), reason="needs seccomp")]
ROOT = Path(__file__).parents[2]
LOST = "no value although|lost-write"
# Each flaw with a pattern of its finding.
FINDINGS = {
    "none": "",
    "forgets": LOST,
    "no-sync": LOST,
    "exits": "exited with status 0",
    "thread-dies": "died of KeyError",
}
SYSTEM = """
name = "store"
command = {command}
node_count = 1
ports.peer = 7000
endpoints.http = "http://{{peer_address}}"
"""
UP = """
import json, os, urllib.request
def post(path, **body):
    request = urllib.request.Request(os.environ["SEATRIAL_CONTROL"] + path, json.dumps(body).encode())
    urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request)
for value in "12":
    post("/kv/put", key="x", value=value, retries=False)
post("/nodes/power-failure", nodes=[1])
post("/nodes/start", nodes=[1])
post("/kv/put", key="x", value="3")
"""
PYTEST = """
import pytest

@pytest.mark.cluster(nodes=1, system="store.toml")
async def test_store(cluster):
    for value in (1, 2):
        await cluster.kv.put("x", value, retries=False)
    await cluster.power_failure()
    await cluster.start_all()
    await cluster.kv.put("x", 3)
"""
GO = """package store
import ("os"; "testing"; "example.com/store/internal/seatrial")
func TestStore(t *testing.T) {
    c := seatrial.Start(t, os.Getenv("STORE"), seatrial.Nodes(1))
    c.Put("x", "1", seatrial.Once())
    c.Put("x", "2", seatrial.Once())
    c.PowerFailure(1)
    c.Restart(1)
    c.Put("x", "3")
}
"""
RUST = """#[test]
fn store() -> seatrial::Result<()> {
    seatrial::Cluster::builder(std::env::var("STORE").unwrap()).nodes(1).out("runs").run(|cluster| {
        cluster.once().put("x", "1")?;
        cluster.once().put("x", "2")?;
        cluster.power_failure(cluster.nodes())?;
        cluster.restart(cluster.nodes())?;
        Ok(cluster.put("x", "3")?)
    })
}
"""
TRIAL = ("--system", "store.toml", "--seed", "1", "--faults", "power-failure")


@pytest.fixture(params=FINDINGS)
def flaw(request, tmp_path):
    store = str(Path(__file__).with_name("store.py"))
    command = [sys.executable, "-IS", store, "{data_dir}", "{peer_address}", request.param]
    (tmp_path / "store.toml").write_text(SYSTEM.format(command=json.dumps(command)))
    return request.param


def assert_verdict(flaw, command, directory, findings=FINDINGS):
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("PYTEST_", "COV"))}
    done = warm.run(command, cwd=directory, env=environment, timeout=400, merged=True)
    assert done.returncode == (0 if flaw == "none" else 1), done.stdout
    assert re.search(findings[flaw], " ".join(done.stdout.split())), done.stdout


def test_run_and_check(flaw, tmp_path):
    assert_verdict(flaw, [*warm.SEATRIAL, "run", *TRIAL, "--duration", "3s", "--rate", "30", "--out", "run"], tmp_path)
    assert_verdict(flaw, [*warm.SEATRIAL, "check", "run"], tmp_path)


@pytest.mark.sampled(2)
def test_search(flaw, tmp_path):
    assert_verdict(flaw, [*warm.SEATRIAL, "search", *TRIAL, "--repeat", "2", "--jobs", "1", "-x"], tmp_path)


@pytest.mark.sampled(2)
def test_doctor(flaw, tmp_path):
    findings = {**dict.fromkeys(FINDINGS, "FAILED|INVALID|probably a bug"), "none": "READY"}  # It has its own words.
    assert_verdict(flaw, [*warm.SEATRIAL, "doctor", "--system", "store.toml"], tmp_path, findings)


def test_up(flaw, tmp_path):
    options = "--system", "store.toml", "--control", "127.0.0.1:0", "--track-writes"
    assert_verdict(flaw, [*warm.SEATRIAL, "up", *options, "--", sys.executable, "-IS", "-c", UP], tmp_path)


def test_pytest(flaw, tmp_path):
    (tmp_path / "test_store.py").write_text(PYTEST)
    assert_verdict(flaw, [*warm.PYTEST, "-p", "no:asyncio", "--cluster-env=local"], tmp_path)


@pytest.fixture(scope="module")
def go(tmp_path_factory):
    project = tmp_path_factory.mktemp("go")
    (project / "store_test.go").write_text(GO)
    toolchains.run("go", "go mod init example.com/store && seatrial library go --package && go test -c", project)
    return "./store.test", project


@pytest.fixture(scope="module")
def rust(tmp_path_factory):
    project = tmp_path_factory.mktemp("rust")
    toolchains.run("rust", "cargo init --lib --vcs none --name store", project)
    toolchains.run("rust", f"cargo add --dev --path {ROOT / 'clients/rust'}", project)
    (project / "src/lib.rs").write_text(RUST)
    return "cargo test --lib", project


@pytest.mark.external
@pytest.mark.parametrize("language", toolchains.PROGRAMS)
def test_a_library(flaw, language, tmp_path, request):
    command, project = request.getfixturevalue(language)
    output = toolchains.run(language, command, project, passes=flaw == "none", STORE=str(tmp_path / "store.toml"))
    assert re.search(FINDINGS[flaw], output), output
