"""With a generated plan and default options, the sound store is VALID and no planted bug is."""

import json
import runpy
import subprocess
import sys
from pathlib import Path

import pytest

DRIVER = Path(__file__).with_name("driver.py")
BUGS = runpy.run_path(str(DRIVER))["BUGS"]
pytestmark = [pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(600)]


def verdict_of(directory, *arguments):
    command = [sys.executable, "-m", "seatrial", "run", "--system", f"{DRIVER}:Store", "--seed", "1", "--json"]
    done = subprocess.run([*command, *arguments], cwd=directory, capture_output=True, text=True, timeout=580)
    assert done.returncode in (0, 1, 2) and "Traceback" not in done.stderr, done.stderr
    return json.loads(done.stdout)


def test_the_sound_store_is_valid(tmp_path):
    verdict = verdict_of(tmp_path, "--faults", "kill,partition", "--duration", "15s")
    assert verdict["validity"] == "VALID", verdict


@pytest.mark.nightly
@pytest.mark.parametrize("bug", BUGS)
def test_a_planted_bug_is_not_valid(bug, tmp_path):
    verdict = verdict_of(tmp_path, "--faults", BUGS[bug][0], "--option", f"bug={bug}")
    assert verdict["validity"] != "VALID", BUGS[bug][1]
