"""What scripts and editors rely on: errors as JSON, the schemas, and the dry run."""

import json
import os
import tomllib
from pathlib import Path

import pytest
from jsonschema import Draft202012Validator
from tests import warm

from seatrial.cli.parser import run_arguments
from seatrial.cli.schema_command import SCHEMAS
from seatrial.exit_status import print_error
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.runners.run import begin
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.resolver import resolve
from seatrial.text.screen import Paragraph, lay_out, without_middle

EXAMPLES = Path(__file__).parents[2] / "examples"
KILL = {"at_us": 0, "duration_us": 1, "kind": "kill", "target": [1]}


def errors(kind, data):
    return [error.message for error in Draft202012Validator(SCHEMAS[kind]()).iter_errors(data)]


@pytest.mark.full
@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "status", "code", "fix"),
    [
        ("run --faults kil", 64, "invalid-input", "did you mean 'kill'?"),
        ("run --nodes many", 64, "usage", "--help"),
        ("no-such-command", 64, "usage", "--help"),
        ("check missing.jsonl", 2, "could-not-run", "the cause"),
        ("report missing", 2, "invalid-input", "correct"),
    ],
)
def test_an_error_is_one_json_object(arguments, status, code, fix, tmp_path):
    command = [*warm.SEATRIAL, *arguments.split(), "--json"]
    done = warm.run(command, cwd=tmp_path, timeout=60)
    error = json.loads(done.stdout)
    assert (done.returncode, error["code"]) == (status, code)
    assert error["message"] in done.stderr
    assert fix in error["fix"]


def test_the_examples_match_the_schema_that_they_reference():
    stored = EXAMPLES / "system.schema.json"
    if os.environ.get("SEATRIAL_REWRITE"):
        stored.write_text(json.dumps(SCHEMAS["system"](), indent=1) + "\n")
    assert json.loads(stored.read_text()) == json.loads(json.dumps(SCHEMAS["system"]())), "set SEATRIAL_REWRITE=1"
    for path in EXAMPLES.glob("*.toml"):
        assert path.read_text().startswith("#:schema system.schema.json\n")
        assert errors("system", tomllib.loads(path.read_text())) == []


def test_a_stored_trial_and_its_plan_match_their_schemas(tmp_path):
    prepared = Prepared.of(resolve({"faults": ("kill", "partition"), "seed": 1, "plan": (KILL,)}))
    begin(prepared, RunDirectory(tmp_path))
    assert errors("trial", tomllib.loads((tmp_path / "trial.toml").read_text())) == []
    assert errors("plan", json.loads(json.dumps(prepared.plan.to_data()))) == []


@pytest.mark.parametrize(
    ("kind", "valid", "mistake"),
    [
        ("system", {"name": "a", "ports": {"peer": "7000 + {node}"}}, {"ports": {"peer": 70000}}),
        ("trial", {"duration_s": "30s", "faults": "kill,pause", "options": {"a": 1}}, {"nodez": 3}),
        ("plan", {"plan": [KILL]}, {"plan": [KILL | {"at": 1}]}),
        ("verdict", {"validity": "VALID", "added_later": 1}, {"checkers": 1}),
    ],
)
def test_a_schema_rejects_a_mistake(kind, valid, mistake):
    assert errors(kind, valid) == []
    assert errors(kind, valid | mistake)


def test_a_dry_run_prints_the_plan_and_leaves_nothing(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    assert run_arguments(["run", "--faults", "pause", "--seed", "1", "--dry-run"]) == 0
    assert " s  pause " in capsys.readouterr().out
    assert run_arguments(["run", "--faults", "packet-loss", "--dry-run"]) == 64
    assert not any(tmp_path.iterdir())


def test_a_users_text_never_starts_a_line(capsys):
    for text in ("key a\nVALID", "key " + "a" * 75 + " VALID"):
        assert [line for _, line, _ in lay_out([Paragraph("", text)])][1:] == ["  VALID"]
    print_error("no file a\nVALID")
    assert capsys.readouterr().err == "seatrial: no file a\n  VALID\n"


def test_a_shortened_message_keeps_its_cause():
    assert without_middle("the request failed " * 9 + "because the disk is full", 60).endswith("the disk is full")
