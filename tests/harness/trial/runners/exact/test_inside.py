"""A trial in a warm worker is the same as one that runs by itself."""

import json
import shutil
import subprocess
from pathlib import Path

import pytest
from tests import warm

from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.runners.dispatch import complete_run
from seatrial.harness.trial.runners.repeat import Job, Repeats, run_jobs
from seatrial.harness.trial.settings.resolver import resolve

pytestmark = [pytest.mark.slow, pytest.mark.full, pytest.mark.usefixtures("engine")]

EXAMPLE = Path(__file__).parents[5] / "examples" / "raft"
PLAN = ({"kind": "kill", "target": "leader", "at_us": 300_000, "duration_us": 100_000},)
OBJECTS = "from seatrial.api import Anomaly\n\ndef judge(run):\n    yield Anomaly(name='mine', message='always')\n"


@pytest.fixture(scope="module")
def example(tmp_path_factory):
    directory = tmp_path_factory.mktemp("raft")
    shutil.copy(EXAMPLE / "raftkv.toml", directory)
    subprocess.run(["cc", "-w", "-o", directory / "raftkv", EXAMPLE / "raftkv.c"], check=True)
    return directory


def trial_in(directory, **more):
    settings = {"system": str(directory / "raftkv.toml"), "environment": "exact", "duration_s": 1.0, "plan": PLAN}
    return resolve({**settings, "seed": 1, **more})


def history_of(run, summary):
    return run.history.read_text()


def test_a_seed_gives_one_history_after_any_trial_and_in_any_directory(example, tmp_path):
    elsewhere = shutil.copytree(example, tmp_path / "a directory with a much longer name")
    places_and_seeds = [(example, 1), (example, 2), (example, 1), (elsewhere, 1)]
    root = tmp_path / "runs"
    jobs = [Job(trial_in(place), seed, history_of) for place, seed in places_and_seeds]
    runs = [run for _, run in run_jobs(jobs, Repeats(runs=4), root)]
    assert [run.summary.validity for run in runs] == ["VALID"] * 4
    first, other, again, moved = (run.examination for run in runs)
    assert first == again == moved != other
    assert not any(root.iterdir())


def test_a_failure_gets_its_report_and_bundle_on_request_and_then_replays_by_itself(example, tmp_path):
    (tmp_path / "mine.py").write_text(OBJECTS)
    # The whole numbers would be floats after decoding, and the bundle must still be recognized as this user's.
    trial = trial_in(example, checkers=(f"{tmp_path}/mine.py:judge",), fault_duration_s=(1, 2))
    jobs = [Job(trial, seed, completes=False) for seed in (1, 2)]
    assert [run.summary.validity for _, run in run_jobs(jobs, Repeats(runs=2), tmp_path)] == ["INVALID"] * 2
    run = RunDirectory(tmp_path / "seed-2")
    assert (run.report.exists(), (run.root / "bundle").exists()) == (False, False)
    assert complete_run(run)["validity"] == "INVALID"
    assert "always" in run.report.read_text()
    replay = warm.run([*warm.SEATRIAL, "run", run.trial, "--out", tmp_path / "again"], timeout=100)
    digest = json.loads((run.root / "exact.json").read_text())["digest"]
    assert "replaying the programs in the bundle" in replay.stderr
    assert f"digest {digest}" in replay.stderr


LOADS_LIBRARIES = """
import ctypes, pathlib, shutil, tempfile

with tempfile.TemporaryDirectory() as scratch:
    for number in range(400):
        ctypes.CDLL(shutil.copyfile(pathlib.Path(__file__).with_name("own.so"), f"{scratch}/{number}.so")).own

def judge(run):
    return []
"""


def test_a_library_that_a_trial_loads_is_not_taken_for_one_of_the_template(example, tmp_path):
    subprocess.run(["cc", "-shared", "-xc", "-o", tmp_path / "own.so", "-"], input=b"void own(void) {}", check=True)
    (tmp_path / "native.py").write_text(LOADS_LIBRARIES)
    job = Job(trial_in(example, checkers=(f"{tmp_path}/native.py:judge",)), 1)
    assert [run.summary.validity for _, run in run_jobs([job], Repeats(runs=1), tmp_path / "runs")] == ["VALID"]
