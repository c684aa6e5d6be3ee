"""The checks that are commands. They are tests, so that they share the queue and the journal of `.ci/run`."""

import os
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
DEADLINE_S = 1200
pytestmark = [pytest.mark.slow, pytest.mark.external, pytest.mark.timeout(DEADLINE_S + 30)]


@pytest.mark.parametrize("target", ["linters", "plain", "lowest-versions", "docs", "tutorial", "stress-guide"])
def test_the_target_passes(target):
    # Some targets run pytest, which must not take itself for a worker of this run.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    subprocess.run(["make", target], cwd=ROOT, env=environment, check=True, timeout=DEADLINE_S)
