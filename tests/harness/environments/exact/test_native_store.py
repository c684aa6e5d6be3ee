"""The commands find, explain and debug the failures of a store in C."""

import json
import re
import shutil
import signal
import subprocess
from pathlib import Path

import psutil
import pytest
from tests import warm
from tests.harness import in_process

from seatrial.engine.coverage import Coverage

pytestmark = [pytest.mark.slow, pytest.mark.full, pytest.mark.usefixtures("one_template")]

SYSTEM = """
name = "shelf"
command = ["{here}/shelf", "{peer_host}", "{peer_port}", "{data_dir}", "{mode}"]
node_count = 1
ports = { peer = 7320 }
endpoints = { http = "http://{peer_address}" }
tunables = { mode = ["sound"] }
"""
PLAN = 'plan = [{ kind = "kill", target = [1], at_us = 2_000_000, duration_us = 100_000, when = { site = "code" } }]'
PREEMPT = 'plan = [{ kind = "preempt", target = [1], at_us = 0, duration_us = 4_000_000, settings = { rarity = 2 } }]'
TRIAL = "run --env exact --system shelf.toml --workload set --plan plan.toml --duration 4s --rate 50"
needs_gdb = pytest.mark.skipif(not shutil.which("gdb"), reason="gdb is not installed")


def seatrial(directory, command, *more):
    return in_process.run(directory, *command.split(), *more)


@pytest.fixture(scope="module")
def checkout(tmp_path_factory):
    directory = tmp_path_factory.mktemp("shelf")
    shutil.copy(Path(__file__).parents[3] / "engine/programs/shelf.c", directory)
    subprocess.run(["cc", "-w", "-g", "-pthread", "-o", "shelf", "shelf.c"], cwd=directory, check=True)
    (directory / "shelf.toml").write_text(SYSTEM)
    (directory / "plan.toml").write_text(PLAN)
    return directory


@pytest.fixture(scope="module")
def aborted(checkout):
    done = seatrial(checkout, f"{TRIAL} --option mode=abort --seed 1 --out aborted")
    assert (done.returncode, "could not run" in done.stdout + done.stderr) == (2, True), done
    return checkout / "aborted"


def test_a_gap_between_two_critical_sections_is_found_and_named(checkout):
    (checkout / "preempt.toml").write_text(PREEMPT)
    trial = TRIAL.replace("plan.toml", "preempt.toml")
    verdict = json.loads(seatrial(checkout, f"{trial} --option mode=gap --seed 1 --json --no-bundle").stdout)
    assert verdict["validity"] == "INVALID"
    assert re.search(r"held a thread in [^;]*store \(shelf\.c:\d+\)", json.dumps(verdict["explanations"]))


def test_the_sound_twin_passes_although_its_threads_are_held(checkout):
    done = seatrial(checkout, f"{TRIAL} --seed 1 --out sound --lcov sound.info")
    assert done.returncode == 0, done
    assert "never ran refuse_to_start" in done.stderr
    assert "<li><code>refuse_to_start (shelf.c:" in (checkout / "sound/report.html").read_text()
    assert "FNDA:1,store\n" in (checkout / "sound.info").read_text()
    coverage = Coverage.of_run(checkout / "sound")
    assert (bool(coverage.holds), coverage.interpreters) == (True, [])
    assert re.search(r"code:[0-9a-f]{8}.*the block at 0x", (checkout / "sound/faults.jsonl").read_text())


@pytest.mark.parametrize("omitted", ["holds", "coverage"])
def test_a_trial_can_do_without_holds_or_coverage(checkout, omitted):
    settings = 'system = "shelf.toml"\nenvironment = "exact"\nworkloads = ["set"]\nnodes = 1\nduration_s = 2\nrate = 50'
    (checkout / f"no-{omitted}.toml").write_text(f"{settings}\n{omitted} = false\n")
    done = seatrial(checkout, f"run no-{omitted}.toml --out no-{omitted}")
    assert done.returncode == 0, done
    coverage = Coverage.of_run(checkout / f"no-{omitted}")
    assert (bool(coverage.holds), bool(coverage.first_visits())) == (omitted != "holds", omitted != "coverage")


@pytest.mark.parametrize(
    "command",
    [
        "run --env exact --faults none --duration 1s",
        "search --faults kill",
    ],
)
@pytest.mark.sampled(1)
def test_the_lines_of_runs_that_were_deleted_are_in_the_lcov_file(command, checkout, tmp_path):
    options = "--system shelf.toml --workload set --repeat 1 --seed 1 --json --lcov"
    done = seatrial(checkout, f"{command} {options}", str(tmp_path / "all.info"))
    assert json.loads(done.stdout)["validity"] == "VALID"
    assert "FNDA:1,store\n" in (tmp_path / "all.info").read_text()


def test_lcov_is_refused_before_a_run_without_the_engine(checkout):
    done = seatrial(checkout, "run --system shelf.toml --lcov local.info")
    assert (done.returncode, "--lcov requires --env exact" in done.stderr) == (64, True), done


@pytest.mark.external
@needs_gdb
def test_gdb_stops_at_the_abort_that_ended_a_run_early(aborted):
    gdb = ["-nx", "-batch", "-ex=continue", "-ex=backtrace"]
    done = warm.run([*warm.SEATRIAL, "debug", ".", "--", *gdb], cwd=aborted, timeout=580)
    assert re.search(r"SIGABRT.* in refuse_to_start .*replayed exactly", done.stdout, re.DOTALL), done


@pytest.mark.external
@needs_gdb
def test_sigterm_at_gdbs_prompt_ends_both(aborted):
    command = [*warm.SEATRIAL, "debug", str(aborted), "--", "-nx", "-ex=echo attached\\n"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert b"attached\n" in process.stdout
        children = psutil.Process(process.pid).children(recursive=True)
        process.send_signal(signal.SIGTERM)
        assert process.wait(60) == 2
    assert "gdb" not in [child.name() for child in children if child.is_running()]


def test_debug_does_not_write_into_a_directory_with_the_users_files(aborted, tmp_path):
    (tmp_path / "trial.toml").write_text("mine")
    done = seatrial(aborted, "debug . --messages --out", str(tmp_path))
    assert (done.returncode, "not an empty directory" in done.stderr) == (64, True), done
    assert (tmp_path / "trial.toml").read_text() == "mine"
