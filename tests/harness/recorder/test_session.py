"""Records the test of a store with a planted mistake, finds the mistake, and verifies its fix."""

import shutil
import sys
import tomllib
from pathlib import Path

import pytest
from tests import warm

HERE = Path(__file__).parent
ORDERS = HERE.parents[2] / "examples" / "orders"
LISTS = """
name = "lists"
command = ["python3", "./lists.py", "{data_dir}", "{peer_host}", "{peer_port}"]
node_count = 1
ports = { peer = 6400 }
client = { protocol = "resp", password = "open-sesame" }
service = { port = "peer", variables = { LISTS = "{primary}" } }
"""
UP = ["up", "--system", "store.toml", "--control", "127.0.0.1:0", "--record", "requests.jsonl"]
COHORT = """
system = "store.toml"
nodes = 1
environment = "local"
workloads = ["operations"]
objects = 30
rate = 10
load_shape = "bursts"
duration_s = 0.04
seed = 1

[[plan]]
kind = "kill"
target = "all"
at_us = 1000
duration_us = 5000
over_budget = true
ordered = true
required = true
episode = 1
load = "cohort"
"""

pytestmark = pytest.mark.full


def seatrial(directory, *arguments):
    return warm.run([*warm.SEATRIAL, *arguments], cwd=directory, merged=True)


@pytest.fixture(params=["http", "resp"])
def store(request, tmp_path):
    """Return the store's source, the arguments of its test, and the change that it forgets to log."""
    if request.param == "http":
        shutil.copytree(ORDERS, tmp_path, dirs_exist_ok=True)
        headers = '[client]\nheaders = { Authorization = "Bearer test" }\n'
        (tmp_path / "store.toml").write_text((ORDERS / "orders.toml").read_text() + headers)
        return tmp_path / "server.py", ["smoke.py"], "remove"
    shutil.copy(HERE / "lists.py", tmp_path)
    (tmp_path / "store.toml").write_text(LISTS)
    return tmp_path / "lists.py", ["lists.py", "client"], "LPOP"


@pytest.mark.sampled(1)
def test_a_planted_mistake_is_found_from_a_recording_shrunk_and_verified(tmp_path, store):
    source, test, forgotten = store
    recorded = seatrial(tmp_path, *UP, "--", sys.executable, *test)
    assert recorded.returncode == 0, recorded.stdout
    assert "sesame" not in (tmp_path / "requests.jsonl").read_text()
    with (tmp_path / "store.toml").open("a") as file:
        file.write(recorded.stdout.partition("Add these lines to store.toml:")[2])

    (tmp_path / "cohort.toml").write_text(COHORT)
    found = seatrial(tmp_path, "run", "cohort.toml", "--shrink", "--out", "found")
    assert found.returncode == 1, found.stdout
    scripts = [tomllib.loads(path.read_text()).get("sequences") for path in tmp_path.glob("found/**/trial.toml")]
    shortest = min((script[0]["changes"] for script in scripts if script), key=len)
    assert len(shortest) <= 5
    assert {step["operation"] for step in shortest} & {"LPOP", "DELETE /orders/{key}/items/{id}"}

    (tmp_path / "requests.jsonl").unlink()
    assert seatrial(tmp_path, "verify", "found", "--jobs", "1").returncode == 1
    source.write_text(source.read_text().replace("LOGGED = {", f'LOGGED = {{"{forgotten}", '))
    verified = seatrial(tmp_path, "verify", "found", "--jobs", "1")
    assert (verified.returncode, "FIXED" in verified.stdout) == (0, True), verified.stdout


def test_an_earlier_recording_is_replaced_only_on_request_and_only_by_requests(tmp_path):
    shutil.copytree(ORDERS, tmp_path, dirs_exist_ok=True)
    (tmp_path / "orders.toml").rename(tmp_path / "store.toml")
    (tmp_path / "requests.jsonl").write_text("earlier")
    refused = seatrial(tmp_path, *UP, "--", sys.executable, "smoke.py")
    assert (refused.returncode, "pass --replace-recording" in refused.stdout) == (64, True)
    done = seatrial(tmp_path, *UP, "--replace-recording", "--", "true")
    assert "no request was recorded" in done.stdout
    assert [(path.name, path.read_text()) for path in tmp_path.glob("requests*")] == [("requests.jsonl", "earlier")]
    seatrial(tmp_path, *UP, "--replace-recording", "--", sys.executable, "smoke.py")
    assert "seatrial-recording" in (tmp_path / "requests.jsonl").read_text()


def test_a_named_system_cannot_be_recorded(tmp_path):
    done = seatrial(tmp_path, "up", "--record", "requests.jsonl")
    assert (done.returncode, "--record requires a system file" in done.stdout) == (64, True)
