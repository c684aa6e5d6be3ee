"""Run the Kafka application examples in Go, JavaScript and Java (docs/guides/applications.md)."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
UP = [sys.executable, "-c", "from seatrial.cli.launcher import main; main()", "up", "--control", "127.0.0.1:0"]
FETCH = {
    "go": "go mod download",
    "node": "npm install --loglevel=error --engine-strict --no-fund --no-audit",
    "java": "mvn -q -B dependency:resolve",
}
RUN = {"go": "go test", "node": "npm test", "java": "mvn -q -B test"}
DEADLINE_S = 300


@pytest.mark.slow
@pytest.mark.external
@pytest.mark.timeout(2 * DEADLINE_S)
@pytest.mark.parametrize("language", ["node", "go", "java"])
@pytest.mark.sampled(1)
def test_an_application_is_tested_in_its_own_language(language: str, tmp_path: Path) -> None:
    program = FETCH[language].split()[0]
    if shutil.which(program) is None:
        pytest.skip(f"there is no {program} here")
    shop = tmp_path / "shop"
    shutil.copytree(ROOT / "examples" / f"shop-{language}", shop)
    fetched = subprocess.run(FETCH[language].split(), cwd=shop, capture_output=True, text=True, timeout=DEADLINE_S)
    if fetched.returncode != 0:
        pytest.skip(f"its Kafka client cannot be had: {fetched.stdout[-300:]}{fetched.stderr[-300:]}")
    command = [*UP, "--topic", "orders", "--topic", "shipped", "--", *RUN[language].split()]
    done = subprocess.run(command, cwd=shop, capture_output=True, text=True, timeout=DEADLINE_S)
    assert done.returncode == 0, done.stdout[-4000:] + done.stderr[-4000:]
