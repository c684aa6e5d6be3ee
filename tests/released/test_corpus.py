"""Every sound but unusual user in corpus/users.toml passes, and every store in corpus/broken.toml fails."""

import os
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from tests import warm

from seatrial.harness.environments.local.linux.disk_faults import unavailable as without_disk_faults
from seatrial.harness.environments.registry import EXACT

CORPUS = Path(__file__).with_name("corpus")
USERS = tomllib.loads((CORPUS / "users.toml").read_text())
BROKEN = tomllib.loads((CORPUS / "broken.toml").read_text())
COMMANDS = """
seatrial() { python3 -m seatrial "$@"; }
pytest() { python3 -m pytest -q "$@"; }
"""
DEADLINE_S = 600
pytestmark = [pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(DEADLINE_S + 30)]


def cases():
    for name, user in USERS.items():
        yield pytest.param(user["script"], id=name)
        if "search" in user:
            script = f"seatrial search --env local --repeat 1 --seed 1 --nodes 3 {user['search']}"
            yield pytest.param(script, id=f"{name}-search")
            if user.get("checklist"):  # `--repeat` skips it.
                yield pytest.param(script.replace("--repeat 1", "--budget 1s"), id=f"{name}-checklist")


def run_script(script, **settings):
    """Run a script in a shell, unless it is a single command, which can start from a warm process."""
    if re.fullmatch(r"(seatrial|pytest) [\w ,.:=+-]+", script):
        program, *arguments = script.split()
        return warm.run([sys.executable, "-m", program, *arguments], **settings)
    return subprocess.run(["bash", "-ec", COMMANDS + script], capture_output=True, text=True, **settings)


def run_in_corpus(script, tmp_path):
    if "exact" in script and (reason := EXACT.unavailable()):
        pytest.skip(reason)
    if "explore" in script and (reason := without_disk_faults()):
        pytest.skip(reason)
    if script.startswith("cc ") and shutil.which("cc") is None:
        pytest.skip("the store requires a C compiler")
    shutil.copytree(CORPUS, tmp_path, dirs_exist_ok=True)
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("PYTEST_", "COV"))}
    environment["PATH"] = f"{Path(sys.executable).parent}:{environment['PATH']}"
    return run_script(script, cwd=tmp_path, env=environment, timeout=DEADLINE_S)


@pytest.mark.parametrize("name", BROKEN)
def test_the_broken_store_fails(name, tmp_path):
    store = BROKEN[name]
    done = run_in_corpus(store["script"], tmp_path)
    is_caught = done.returncode == 1 and store["anomaly"] in done.stdout
    assert is_caught, f"{done.stdout[-4000:]}{done.stderr[-2000:]}"


@pytest.mark.parametrize("script", list(cases()))
@pytest.mark.sampled(8)
def test_the_user_passes(script, tmp_path):
    done = run_in_corpus(script, tmp_path)
    assert done.returncode == 0, f"{script}\n{done.stdout[-4000:]}{done.stderr[-2000:]}"
