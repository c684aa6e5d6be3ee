"""Written rounds on the example's Raft store, under the engine and on real processes."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest
import tomli_w

from seatrial.checkers.counts import CountKind, total
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.history import OpType

pytestmark = [pytest.mark.slow, pytest.mark.full]
RAFT = Path(__file__).parents[3] / "examples" / "raft"
# The deposed leader's tail reaches past the snapshot of its successor, whichever node that is.
LONG_TAIL = {"rounds": [{"shape": "split", "stranded": 35, "served": "past-snapshot"}], "snapshot_every": 20}


@pytest.fixture
def run_rounds(result_of, tmp_path):
    subprocess.run([shutil.which("cc") or "gcc", "-o", tmp_path / "raftkv", RAFT / "raftkv.c"], check=True)

    def run(mistake, *options, settings=LONG_TAIL, has_status=True):
        system = (RAFT / "raftkv.toml").read_text()
        (tmp_path / "raftkv.toml").write_text(system if has_status else re.sub(r"\[status\][^[]*", "", system))
        rounds = {"kind": "rounds", "target": "all", "at_us": 0, "duration_us": 10**8, "settings": settings}
        (tmp_path / "plan.toml").write_text(tomli_w.dumps({"plan": [rounds]}))
        store = ("--system", "raftkv.toml", "--option", f"mistake={mistake}", "--option", "snapshot_every=20")
        trial = ("--plan", "plan.toml", "--duration", "1s", "--load-shape", "bursts", "--rate", 10, "--seed", 1)
        return RunSummary.of(result_of("run", *store, *trial, "--workload", "kv", "--out", "out", *options))

    return run


def test_a_tail_that_outlives_a_snapshot_is_found_and_told(engine, run_rounds, tmp_path):
    resetting = LONG_TAIL | {"mode": "reset"}  # A held append would replace the tail before the snapshot arrives.
    run = run_rounds("snapshot-keeps-tail", "--env", "exact", "--no-bundle", settings=resetting)
    assert run.is_invalid
    line, heal = run.leading_story.rounds
    assert heal == "2. Connect all nodes."
    assert re.fullmatch(r"1\. Cut off leader \d, and send it 35 writes .* takes over .*", line)
    assert line in (tmp_path / "out" / "report.html").read_text()


@pytest.mark.parametrize(("mistake", "has_status"), [("none", True), ("late-noop", True), ("none", False)])
def test_a_sound_store_passes_and_gets_no_other_writes(engine, run_rounds, tmp_path, mistake, has_status):
    run = run_rounds(mistake, "--env", "exact", "--no-bundle", has_status=has_status)
    assert (run.validity, total(run.established, CountKind.ROUNDS)) == ("VALID", 1)
    directory = RunDirectory(tmp_path / "out")
    _, cut, healed, ended = directory.load_faults()
    writes = [op for op in directory.load_history() if op.type is OpType.INVOKE and op.f != "read"]
    (played,) = ended.played
    assert played["stranded"]["count"] == 35
    assert sum(cut.time_ns <= op.time_ns <= healed.time_ns for op in writes) == 35 + played["served"]["count"]


def test_the_rounds_of_a_trial_file_outlast_its_duration(result_of, tmp_path):
    settings = {"rounds": [{"shape": "split", "served": 1}] * 3}
    rounds = {"kind": "rounds", "target": "all", "at_us": 0, "duration_us": 10**8, "settings": settings}
    trial = {"format": 2, "environment": "sim", "workloads": ["kv"], "faults": [], "duration_s": 0.01, "seed": 1}
    (tmp_path / "trial.toml").write_text(tomli_w.dumps(trial | {"rate": 10.0, "plan": [rounds]}))
    run = RunSummary.of(result_of("run", "trial.toml", "--out", "out"))
    assert (run.validity, total(run.established, CountKind.ROUNDS)) == ("VALID", 3)


def test_rounds_run_on_real_processes(run_rounds):
    rounds = [{"shape": "split", "stranded": 2, "served": 2}, {"shape": "star", "restart": "other"}, {"served": 1}]
    run = run_rounds("none", "--env", "local", settings={"rounds": rounds, "failover_ms": 5000})
    assert run.validity == "VALID"
    assert {"partition", "kill"} <= run.faults.bit.keys()
