"""`verify` names the files that it tests, and what has changed."""

import hashlib
import json
import os
import shlex
import shutil
from pathlib import Path

import pytest

from seatrial.cli.tested_build import build_of
from seatrial.engine.recording import Launch, Recording
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.runners.program_files import store_digests
from seatrial.harness.trial.settings.checkout import store_places
from seatrial.harness.trial.settings.model import Trial

UNCHANGED = "unchanged since the failure, but Seatrial compared only my store.py, storage.py"


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Return a failed run of a script that imports a module, in a checkout that is the working directory."""
    (checkout := tmp_path / "checkout").mkdir()
    monkeypatch.chdir(checkout)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    run, script = RunDirectory(Path("found/run")), checkout / "my store.py"
    script.write_text("import storage")
    Path("storage.py").write_text("PASSWORD = 'a'")
    run.node(1).mkdir(parents=True)
    Trial(system=str(checkout / "store.toml")).save(run.trial)
    run.command_line(1).write_text(shlex.join(["python3", str(script), str(run.trial.absolute())]))
    run.verdict.write_text(json.dumps({"versions": {"store": "1"}}))
    store_places(run.root)
    store_digests(run, None)
    return run


def described(run, version="1", **options):
    driver = Driver()
    driver.name, driver.program_version = "store", version
    return build_of(Trial(options=options), driver, run).describe()


def test_an_unchanged_script_is_named_with_what_was_compared(run):
    Path("storage.py").write_text("PASSWORD = 'a'")
    os.utime(run.trial, (0, 0))
    assert described(run) == f"my store.py ({UNCHANGED})"
    assert described(run, sync="on") == f"my store.py ({UNCHANGED}; with sync=on)"
    assert described(run, version="2") == "store 2 (the failure had version 1)"


@pytest.mark.parametrize("file", ["my store.py", "storage.py"])
def test_a_change_is_noticed_although_the_finding_was_copied_later(run, file):
    Path(file).write_text("# fixed")
    shutil.copytree(run.root, "copy", copy_function=shutil.copy)
    assert described(RunDirectory(Path("copy"))) == f"my store.py (changed since the failure: {file})"


def test_the_files_of_a_checkout_that_has_moved_are_compared(run, tmp_path, monkeypatch):
    monkeypatch.chdir((tmp_path / "checkout").rename(tmp_path / "moved"))
    assert described(run) == f"my store.py ({UNCHANGED})"


def test_a_compiled_program_needs_no_remark(run):
    program = Path("store").absolute()
    program.write_bytes(b"\x7fELF")
    run.command_line(1).write_text(str(program))
    run.trial.touch()
    store_digests(run, str(program))
    assert described(run) == "store (unchanged since the failure)"


def test_the_digest_of_a_script_cannot_be_compared_without_the_key(run, tmp_path, monkeypatch):
    assert hashlib.sha256(b"PASSWORD = 'a'").hexdigest()[:16] not in run.programs.read_text()
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "another cache"))
    assert described(run) == "my store.py (not compared with the failure's build)"


def test_a_run_without_digests_is_not_called_unchanged(run):
    run.programs.unlink()
    assert described(run) == "my store.py (not compared with the failure's build)"


def test_an_upgrade_of_seatrial_is_no_change_and_a_long_list_is_cut(tmp_path):
    run = RunDirectory(tmp_path)
    Trial().save(run.trial)
    (tmp_path / "seatrial/harness").mkdir(parents=True)
    files = [tmp_path / name for name in ("env.pyc", "seatrial/harness/cluster", "seatrial/env.py", *"abcdef")]
    for file in files:
        file.touch()
    unused = {"subject": "", "origin_ns": 0, "elapsed_ns": 0, "calls": 0, "digest": "", "checkpoints": []}
    inputs = dict.fromkeys(map(str, files), "an earlier digest")
    Recording(launch=Launch("", {}, [], "", ""), inputs=inputs, **unused).save(tmp_path / "exact.json")
    assert build_of(Trial(), Driver(), run).changes == ["changed since the failure: a, b, c, d and 2 more"]
