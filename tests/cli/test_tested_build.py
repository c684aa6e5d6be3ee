"""`verify` names the files that it tests, and what has changed."""

import json
import os
import shlex
from pathlib import Path

import pytest

from seatrial.cli.tested_build import build_of
from seatrial.engine.recording import Launch, Recording
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.settings.checkout import store_places
from seatrial.harness.trial.settings.model import Trial


@pytest.mark.parametrize(
    ("age_s", "version", "options", "text"),
    [
        (60, "1", {}, "my store.py (unchanged since the failure)"),
        (-60, "1", {}, "my store.py (changed since the failure: my store.py)"),
        (60, "1", {"sync": "on"}, "my store.py (unchanged since the failure; with sync=on)"),
        (60, "2", {}, "store 2 (the failure had version 1)"),
    ],
)
def test_a_script_is_named_with_its_changes(age_s, version, options, text, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    run, script, driver = RunDirectory(tmp_path / "run"), tmp_path / "my store.py", Driver()
    driver.name, driver.program_version = "store", version
    script.touch()
    run.node(1).mkdir(parents=True)
    run.command_line(1).write_text(shlex.join(["python3", str(script), str(run.trial)]))
    run.verdict.write_text(json.dumps({"versions": {"store": "1"}}))
    Trial().save(run.trial)
    os.utime(run.trial, (0, script.stat().st_ctime + age_s))
    assert build_of(Trial(options=options), driver, run).describe() == text


def test_a_script_of_the_checkout_is_found_from_a_relative_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    run, script = RunDirectory(Path("found/run")), tmp_path / "server.py"
    run.node(1).mkdir(parents=True)
    run.command_line(1).write_text(shlex.join(["python3", str(script)]))
    Trial(system=str(tmp_path / "store.toml")).save(run.trial)
    store_places(run.root)
    os.utime(run.trial, (0, 0))
    script.touch()
    assert build_of(Trial(), Driver(), run).describe() == "server.py (changed since the failure: server.py)"


def test_an_upgrade_of_seatrial_is_no_change_and_a_long_list_is_cut(tmp_path):
    run = RunDirectory(tmp_path)
    Trial().save(run.trial)
    (tmp_path / "seatrial").mkdir()
    files = [tmp_path / name for name in ("env.pyc", "seatrial/former_names.txt", "seatrial/env.py", *"abcdef")]
    for file in files:
        file.touch()
    unused = {"subject": "", "origin_ns": 0, "elapsed_ns": 0, "calls": 0, "digest": "", "checkpoints": []}
    inputs = dict.fromkeys(map(str, files), "an earlier digest")
    Recording(launch=Launch("", {}, [], "", ""), inputs=inputs, **unused).save(tmp_path / "exact.json")
    assert build_of(Trial(), Driver(), run).changes == ["changed since the failure: a, b, c, d and 2 more"]
