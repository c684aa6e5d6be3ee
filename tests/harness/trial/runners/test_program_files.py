"""A failed run stores the digests of its programs. tests/cli/test_tested_build.py compares them."""

import os

import pytest

from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.runners.program_files import store_digests, stored_digests


@pytest.fixture
def run(tmp_path):
    run = RunDirectory(tmp_path / "run")
    run.node(1).mkdir(parents=True)
    for name in ("a.jar", "b.jar"):
        (tmp_path / name).write_text(name)
    run.command_line(1).write_text(f"java -cp {tmp_path}/a.jar:{tmp_path}/b.jar Main {run.trial}")
    run.trial.touch()
    return run


def test_each_entry_of_a_class_path_has_a_digest(run, tmp_path):
    store_digests(run, None)
    assert list(stored_digests(run)) == [f"{tmp_path}/a.jar", f"{tmp_path}/b.jar"]


def test_a_file_that_was_written_during_the_run_has_none(run):
    os.utime(run.trial, (0, 0))
    store_digests(run, None)
    assert stored_digests(run) == {}


def test_a_damaged_file_is_named(run):
    run.programs.write_text("{")
    with pytest.raises(ValueError, match=r"cannot read .*programs\.json"):
        stored_digests(run)
