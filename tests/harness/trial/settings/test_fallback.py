"""On a host without the engine, a finding of the engine runs on real processes."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from seatrial.cli.tested_build import with_old_program
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.settings.fallback import for_this_host, on_real_processes
from seatrial.harness.trial.settings.model import Trial

HARNESS = Path(__file__).parents[2]


def test_only_the_environment_and_the_recording_change():
    assert on_real_processes(Trial(environment="exact", recording="exact.json", seed=7)) == Trial(seed=7)
    assert for_this_host(Trial(environment="netns")) == (Trial(environment="netns"), "")


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.usefixtures("engine")
def test_a_finding_is_verified_and_its_old_program_runs_from_the_bundle(tmp_path):
    def seatrial(words, *wrapper):
        command = [*wrapper, sys.executable, "-m", "seatrial", *words.split(), "--json"]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=300)
        assert done.returncode == 1, done.stdout + done.stderr
        assert ("the script runs with --env local" in done.stderr) == bool(wrapper)
        return json.loads(done.stdout)

    store, deny = tmp_path / "store.py", tmp_path / "deny"
    store.write_text((HARNESS / "drivers/habits.py").read_text())
    command = [sys.executable, "-IS", str(store), "errors-in-200", "{node}", "{data_dir}", "{peer_host}", "{peer_port}"]
    (tmp_path / "store.toml").write_text(
        f'name = "s"\ncommand = {json.dumps(command)}\nports.peer = 7000\nendpoints.http = "http://{{peer_address}}"'
    )
    source = HARNESS.parent / "engine/programs/deny.c"
    subprocess.run(["cc", "-DDENIED=SYS_unshare", "-o", deny, source], check=True)
    seatrial("run --system store.toml --env exact --nodes 1 --faults none --duration 1s --seed 1 --out found")
    assert seatrial("verify found", deny)["answer"] == "still fails"
    store.write_text("raise SystemExit('this build does not start')")
    with_old_program(RunDirectory(tmp_path / "found")).save(tmp_path / "old.toml")
    assert seatrial("run old.toml", deny)["stats"]["ok"] > 0
