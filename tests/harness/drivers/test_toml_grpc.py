"""A system file whose client and status are gRPC calls: its mistakes, and runs of a store that it describes."""

import asyncio
import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from seatrial.cli.doctor.system import Report, _examine
from seatrial.cli.parser import run_arguments
from seatrial.harness.drivers.toml_driver import TomlDriver
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.resolver import resolve

pytestmark = pytest.mark.slow
SOURCE = Path(__file__).with_name("grpc_store")


def describe(directory, *replacements):
    shutil.copytree(SOURCE, directory, dirs_exist_ok=True)
    text = (SOURCE / "store.toml").read_text().replace('"python"', json.dumps(sys.executable))
    for old, new in replacements:
        assert old in text
        text = text.replace(old, new)
    (file := directory / "store.toml").write_text(text)
    return file


@pytest.fixture
def store(tmp_path):
    file = describe(tmp_path / "store")
    protoc = [sys.executable, "-m", "grpc_tools.protoc", "-Iimports", "-I.", "--python_out=."]
    subprocess.run([*protoc, "kv.proto", "shared/status.proto"], cwd=file.parent, check=True)
    return file


@pytest.mark.full
@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ('"kv.proto"', '"absent.proto"', r"\[client\] proto: cannot read .*absent.proto: No such file[^\n]*$"),
        ('proto = "kv.proto"', "", "rpc requires proto"),
        ('include = ["imports"]', "", r"(?s)list the directories of its imports under include.*shared/status.proto"),
        ('["imports"]', '["import"]', "include: there is no directory"),
        ("endpoints.grpc", "endpoints.http", r"proto requires grpc under \[endpoints\]"),
        ('grpc = "{peer', 'grpc = "http://{peer', "grpc must be a host and a port"),
        ('"Put"', '"Putt"', "write: there is no rpc 'Putt'; did you mean 'Put'"),
        ('"Store/Delete"', '"Delete"', "write 'test.kv.Store/Delete' or 'test.kv.Admin/Delete'"),
        ('"Get"', '"Watch"', "read: Watch is a streaming rpc"),
        ('rpc = "Get"', 'path = "/get"', "read is a gRPC call, so it needs rpc"),
        ('value = "{value}"', 'valu = "{value}"', "write: PutRequest: there is no field 'valu'; did you mean 'value'"),
        ('client = "{client}"', 'client = "{key}"', "the field client needs an integer"),
        ('client = "{client}"', "client = 5000000000", "PutRequest cannot hold"),
        ('value = "{value}"', 'value = ["{value}"]', "the field value needs a single value"),
        ("[status]", 'value = "data"\n[status]', "value: GetReply: there is no field 'data'"),
        ("[status]", 'value = "value.text"\n[status]', "value is not a message"),
        ("""acknowledged = '"outcome": "OK"'""", "", "write: a reply would count as acknowledged .* OK or TIMEOUT"),
        ('"NO_KEY"', """'"value": ""'""", "read: a reply would count as missing .* OK or TIMEOUT"),
        ('rpc = "Status"', 'rpc = "State"', r"\[status\] rpc: there is no rpc 'State'"),
        ('rpc = "Status"', 'rpc = "Status"\nurl = "x"', r"\[status\] needs either url or command, or rpc"),
        ('rpc = "Status"', 'rpc = "Status"\njson.all = true', r"\[status\] json: Empty: there is no field 'all'"),
        ('term = "term"', 'term = "terms"', r"\[status\] term: NodeStatus: there is no field 'terms'"),
        ('leader = "leader"', "", r"\[status\] needs leader or role"),
    ],
)
def test_a_mistake_is_named_before_any_node_starts(tmp_path, old, new, message):
    with pytest.raises(ValueError, match=message):
        TomlDriver(describe(tmp_path, (old, new)))


def test_a_change_to_an_imported_file_is_noticed(tmp_path):
    file = describe(tmp_path)
    assert TomlDriver(file).supports_deletion
    imported = tmp_path / "imports/shared/status.proto"
    imported.write_text(imported.read_text().replace("int64 term", "int64 epoch"))
    with pytest.raises(ValueError, match="there is no field 'term'"):
        TomlDriver(file)


def run(store, out, *options):
    load = ["--nodes", "1", "--workload", "kv", "--duration", "2s", "--rate", "100", "--seed", "1"]
    return run_arguments(["run", "--system", str(store), *load, "--out", str(out), *options])


def lines_of(file):
    return [json.loads(line) for line in file.read_text().splitlines()]


@pytest.mark.full
def test_a_sound_store_passes_with_its_deletions_and_its_status(store, tmp_path):
    assert run(store, tmp_path / "run", "--faults", "none") == 0
    acknowledged = {op["f"] for op in lines_of(tmp_path / "run/history.jsonl") if op["type"] == "ok"}
    assert acknowledged == {"read", "write", "delete"}
    assert '"term":3' in (tmp_path / "run/status.jsonl").read_text().replace(" ", "")


@pytest.mark.full
def test_a_lost_write_is_found_under_the_engine_and_replays_without_the_sources(store, tmp_path, engine, capsys):
    (plan := tmp_path / "plan.toml").write_text(
        '[[plan]]\nkind = "kill"\ntarget = [1]\nat_us = 1_000_000\nduration_us = 200_000\n'
    )
    assert run(store, tmp_path / "run", "--env", "exact", "--plan", str(plan), "--option", "flaw=volatile") == 1
    shutil.rmtree(store.parent)
    assert run_arguments(["run", str(tmp_path / "run"), "--out", str(tmp_path / "again")]) == 1
    assert (tmp_path / "again/history.jsonl").read_text() == (tmp_path / "run/history.jsonl").read_text()


@pytest.mark.full
def test_doctor_shows_the_replies_of_a_follower(store, tmp_path):
    report = Report(quiet=True)
    prepared = Prepared.of(resolve({"system": str(store), "nodes": 2, "workloads": ("kv",), "faults": (), "seed": 1}))
    assert asyncio.run(_examine(prepared, tmp_path / "doctor", report, observes=False)) == []
    write, read = report.entries["reply"]
    assert write.startswith("node 2, a follower, to a write")
    assert 'gRPC OK {"outcome": "NOT_LEADER"}\n  it counts as refused' in write
    assert read.endswith('gRPC OK {"outcome": "NOT_LEADER", "value": ""}\n  it counts as a failed read')
