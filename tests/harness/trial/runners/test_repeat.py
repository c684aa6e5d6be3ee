"""`seatrial run --repeat` and `--budget`, and the workflow for GitHub Actions that uses them."""

import json
import signal
import subprocess
import time
from pathlib import Path
from xml.etree import ElementTree

import psutil
import pytest
from tests import warm

from seatrial.cli.parser import run_arguments
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.trial.runners.finished import Finished
from seatrial.harness.trial.runners.repeat import _at_home
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.resolver import resolve

ROOT = Path(__file__).parents[4]
RUN = [*warm.SEATRIAL, "run", "--faults", "none", "--nodes", "1", "--workload", "kv", "--seed", "4", "--out", "runs"]
BY_SEED = """
import os
from seatrial.api import Anomaly

def judge(run):
    directory = run.history._file._path.parent.name
    if directory in ("seed-5", "runs"):
        yield Anomaly(name="mine", message="five")
    if directory == "seed-6":
        os._exit(9)
"""


@pytest.mark.slow
@pytest.mark.full
def test_the_worst_verdict_counts_and_only_what_is_not_valid_is_kept(tmp_path):
    (tmp_path / "mine.py").write_text(BY_SEED)
    words = ["--checker", "mine.py:judge", "--duration", "1s", "--repeat", "3", "--jobs", "2", "--junit", "j.xml"]
    done = warm.run([*RUN, *words, "--json"], cwd=tmp_path, timeout=110)
    assert done.returncode == 1, done.stderr
    runs = json.loads(done.stdout)["runs"]
    assert [(run["seed"], run["validity"]) for run in runs] == [(4, "VALID"), (5, "INVALID"), (6, "UNKNOWN")]
    assert "status 9" in runs[2]["reason"]
    assert sorted(path.name for path in (tmp_path / "runs").iterdir()) == ["seed-5", "seed-6", "trial.toml"]
    suite = ElementTree.parse(tmp_path / "j.xml").getroot()
    assert [suite.get(name) for name in ("tests", "failures", "errors")] == ["3", "1", "1"]
    assert "--seed 5" in suite.find("testcase/failure").text


@pytest.mark.slow
@pytest.mark.full
def test_the_first_seed_has_the_same_plan_as_a_single_run(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "mine.py").write_text(BY_SEED)
    words = ["--checker", "mine.py:judge", "--faults", "kill", "--duration", "3s", "--seed=5"]
    warm.run([*RUN, *words], timeout=55)
    (tmp_path / "runs").rename(tmp_path / "single")
    warm.run([*RUN, *words, "--repeat", "1"], timeout=55)
    plan = Trial.load(tmp_path / "single/trial.toml").stored_plan
    assert any(fault.get("episode_name") for fault in plan)
    for path in ("runs/seed-5/trial.toml", "runs/trial.toml"):
        trial = resolve({}, Trial.read_fields(tmp_path / path))
        assert Prepared.of(trial).plan == FaultPlan.from_data(plan)


@pytest.mark.slow
@pytest.mark.full
def test_a_system_that_does_not_start_is_not_tried_with_every_seed(tmp_path):
    words = ["--option", "users_file=missing.toml", "--repeat", "500", "--json"]
    done = warm.run([*RUN, *words], cwd=tmp_path, timeout=110)
    told = json.loads(done.stdout)
    assert (done.returncode, len(told["runs"])) == (2, 3)
    assert "no more are started" in told["reason"] and "missing.toml" in told["runs"][0]["reason"]


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(("number", "status"), [(signal.SIGTERM, 2), (signal.SIGKILL, -9)])
def test_no_run_outlives_the_search(tmp_path, request, number, status):
    search = subprocess.Popen([*RUN, "--duration", "10m", "--repeat", "2"], cwd=tmp_path)
    request.addfinalizer(search.kill)
    deadline = time.monotonic() + 60
    while not (tmp_path / "runs/seed-4/history.jsonl").exists():
        assert time.monotonic() < deadline, "the first run has not begun"
        time.sleep(0.05)
    below = psutil.Process(search.pid).children(recursive=True)
    search.send_signal(number)
    assert search.wait(30) == status
    pids = {process.pid for process in below}
    while alive := [p for p in psutil.process_iter(["status"]) if p.pid in pids and p.info["status"] != "zombie"]:
        assert time.monotonic() < deadline + 30, alive
        time.sleep(0.05)


@pytest.mark.parametrize(
    ("words", "said"),
    [
        ("--repeat 0", "greater than 0"),
        ("--shrink --jobs 0", "greater than 0"),
        ("--jobs 2", "add --repeat"),
        ("--repeat 2 --view", "--view shows one run"),
        ("--repeat 2 --faults kil", "did you mean 'kill'"),
    ],
)
def test_nonsense_is_refused_before_the_first_run(words, said, tmp_path, capsys):
    assert run_arguments(["run", *words.split(), "--out", str(tmp_path / "runs")]) == 64
    assert said in capsys.readouterr().err
    assert not (tmp_path / "runs").exists()


@pytest.mark.parametrize("environment", ["exact", "local"])
def test_a_seed_is_replayed_from_its_own_trial_file_if_that_was_kept(environment, tmp_path):
    plan = ({"at_us": 1, "duration_us": 1, "kind": "kill", "target": "one"},) if environment == "local" else ()
    trial = Trial(environment=environment, plan=plan)
    kept = _at_home(trial, 4, tmp_path, Finished(RunSummary()), {"trial.toml": b""}).summary
    assert kept.replay == f"seatrial run {tmp_path}/seed-4/trial.toml"
    assert (
        _at_home(trial, 5, tmp_path, Finished(RunSummary()), {}).summary.replay
        == f"seatrial run {tmp_path}/trial.toml --seed 5"
    )
