"""A harness that stands still says so, ends, and does not blame the cluster."""

import json
import re
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path

import psutil
import pytest

from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.stored_run import check_run

pytestmark = pytest.mark.slow
STUBBORN = Path(__file__).parents[2] / "extending" / "stubborn.py"


@contextmanager
def running(directory, *words, system="Idle", client="InMemory", limits=""):
    launch = f"from seatrial.harness.trial.live import loop_watchdog; {limits}\n"
    launch += "from seatrial.cli.launcher import main; main()"
    command = [sys.executable, "-c", launch, "run", "--system", f"{STUBBORN}:{system}", "--nodes", "1", "--seed", "1"]
    command += ["--workload", "kv", "--client", f"{STUBBORN}:{client}", "--out", directory, "--json", *words]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def unknown(process):
    printed, errors = process.communicate(timeout=100)
    assert process.returncode == 2, errors
    assert "Traceback" not in errors
    return json.loads(printed)


def blamed(text):
    number = int(re.search(r"stubborn\.py:(\d+) has blocked the harness", text)[1])
    return STUBBORN.read_text().splitlines()[number - 1].strip()


@pytest.mark.full
@pytest.mark.parametrize(
    ("words", "brought"),
    [((), {"client": "Blocking"}), ((), {"system": "BlockingLeader"}), (("--faults", f"{STUBBORN}:BlockingFault"), {})],
    ids=["client", "driver", "fault"],
)
def test_a_call_that_blocks_for_ever_is_named_and_ends_the_run(tmp_path, words, brought):
    with running(tmp_path, *words, **brought, limits="loop_watchdog.LOOKS_UNTIL_GIVEN_UP = 4") as process:
        assert blamed(unknown(process)["reason"]) == "threading.Event().wait()"


@pytest.mark.full
def test_it_is_told_long_before_and_one_signal_is_enough(tmp_path):
    with running(tmp_path, client="Blocking", limits="loop_watchdog.LOOKS_UNTIL_REPORTED = 3") as process:
        assert blamed(next(line for line in process.stderr if "stubborn.py" in line)) == "threading.Event().wait()"
        started = psutil.Process(process.pid).children(recursive=True)
        process.terminate()
        assert unknown(process)["reason"].startswith("interrupted")
    assert not psutil.wait_procs(started, timeout=30)[1]


@pytest.mark.full
def test_a_cluster_is_not_unavailable_because_the_harness_was_suspended(tmp_path):
    run = RunDirectory(tmp_path)
    words = ("--duration", "8s", "--unavailability-max", "2s")
    with running(tmp_path, *words, client="NeverIdle", limits="loop_watchdog.LOOKS_UNTIL_GIVEN_UP = 4") as process:
        while not (run.history.exists() and '"write"' in run.history.read_text()):
            assert process.poll() is None, process.stderr.read()
            time.sleep(0.02)
        psutil.Process(process.pid).suspend()
        time.sleep(6)
        psutil.Process(process.pid).resume()
        verdict = unknown(process)
    for judged in (verdict, check_run(run)):
        (found,) = (checker for checker in judged["checkers"] if checker["checker"] == "availability")
        assert "the harness itself was suspended" in found["reason"]
