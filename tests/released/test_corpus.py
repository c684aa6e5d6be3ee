"""Every sound but unusual user in corpus/users.toml passes, and every store in corpus/broken.toml fails.

With SEATRIAL_RELEASE=0.4.0, the users run on that release from the git history instead. Each script must then pass or
fail as those files record, and each search must pass.
"""

import os
import re
import shutil
import subprocess
import sys
import sysconfig
import tomllib
import venv
from pathlib import Path

import pytest
from tests import warm
from tests.released.history import check_out

from seatrial.harness.environments.local.linux.disk_faults import unavailable as without_disk_faults
from seatrial.harness.environments.registry import EXACT

CORPUS = Path(__file__).with_name("corpus")
USERS = tomllib.loads((CORPUS / "users.toml").read_text())
BROKEN = tomllib.loads((CORPUS / "broken.toml").read_text())
# The oldest release comes first.
COMMITS = {
    "0.4.0": "1268d4fa",
    "0.5.0": "6c81ff5d",
    "0.6.0": "ae385a67",
    "0.7.0": "01106e1a",
    "0.8.0": "9601cd7e",
    "0.9.0": "0b8c5470",
}
RELEASE = os.environ.get("SEATRIAL_RELEASE")
COMMANDS = """
seatrial() { python3 -m seatrial "$@"; }
pytest() { python3 -m pytest -q "$@"; }
"""
DEADLINE_S = 600
pytestmark = [pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(DEADLINE_S + 30)]


@pytest.fixture(scope="module")
def programs(tmp_path_factory):
    """Return the directory of the interpreter that has the Seatrial to test. A release borrows our dependencies."""
    if RELEASE is None:
        return Path(sys.executable).parent
    root = tmp_path_factory.mktemp("release")
    check_out(COMMITS[RELEASE], ["src"], root)
    venv.create(root, symlinks=True)
    (packages,) = root.glob("lib/python*/site-packages")
    (packages / "release.pth").write_text(f"{root / 'src'}\n{sysconfig.get_path('purelib')}\n")
    return root / "bin"


def releases_until(release):
    releases = list(COMMITS)
    return releases[: releases.index(release) + 1]


def cases():
    for name, user in USERS.items():
        if RELEASE is not None and user["since"] not in releases_until(RELEASE):
            continue
        yield pytest.param(user["script"], RELEASE not in user.get("broken_in", ()), id=name)
        if "search" in user:
            script = f"seatrial search --env local --repeat 1 --seed 1 --nodes 3 {user['search']}"
            yield pytest.param(script, True, id=f"{name}-search")
            if user.get("checklist"):  # `--repeat` and a shorter budget both skip it.
                yield pytest.param(script.replace("--repeat 1", "--budget 10s"), True, id=f"{name}-checklist")


def run_script(script, **settings):
    """Run a script in a shell, unless it is a single command of this checkout, which can start from a warm process."""
    if RELEASE is None and re.fullmatch(r"(seatrial|pytest) [\w ,.:=+-]+", script):
        program, *arguments = script.split()
        return warm.run([sys.executable, "-m", program, *arguments], **settings)
    return subprocess.run(["bash", "-ec", COMMANDS + script], capture_output=True, text=True, **settings)


def run_in_corpus(script, programs, tmp_path):
    if "exact" in script and (reason := EXACT.unavailable()):
        pytest.skip(reason)
    if "explore" in script and (reason := without_disk_faults()):
        pytest.skip(reason)
    if script.startswith("cc ") and shutil.which("cc") is None:
        pytest.skip("the store requires a C compiler")
    shutil.copytree(CORPUS, tmp_path, dirs_exist_ok=True)
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("PYTEST_", "COV"))}
    environment["PATH"] = f"{programs}:{environment['PATH']}"
    return run_script(script, cwd=tmp_path, env=environment, timeout=DEADLINE_S)


@pytest.mark.parametrize(
    "name", [name for name in BROKEN if RELEASE is None or BROKEN[name]["since"] in releases_until(RELEASE)]
)
def test_the_broken_store_fails(name, programs, tmp_path):
    store = BROKEN[name]
    done = run_in_corpus(store["script"], programs, tmp_path)
    is_caught = done.returncode == 1 and store["anomaly"] in done.stdout
    assert is_caught is (RELEASE not in store.get("missed_in", ())), f"{done.stdout[-4000:]}{done.stderr[-2000:]}"


@pytest.mark.parametrize(("script", "passes"), list(cases()))
@pytest.mark.sampled(8)
def test_the_user_passes(script, passes, programs, tmp_path):
    done = run_in_corpus(script, programs, tmp_path)
    assert (done.returncode == 0) is passes, f"{script}\n{done.stdout[-4000:]}{done.stderr[-2000:]}"
