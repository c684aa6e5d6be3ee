"""The scenarios that pass on etcd also pass on examples/raft, through its own client, or are skipped for a feature."""

from __future__ import annotations

import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

HERE = Path(__file__).parent
RAFT = HERE.parents[2] / "examples" / "raft"
DEADLINE_S = 700
PASSING = 48


@pytest.mark.slow
@pytest.mark.timeout(DEADLINE_S + 30)
def test_the_example_passes(tmp_path: Path) -> None:
    subprocess.run([shutil.which("cc") or "gcc", "-o", tmp_path / "raftkv", RAFT / "raftkv.c"], check=True)
    system = shutil.copy(RAFT / "raftkv.toml", tmp_path)
    scenarios = [str(HERE / name) for name in tomllib.loads((HERE / "etcd.toml").read_text())["passed"]]
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", f"--cluster-directory={tmp_path}"]
    command += ["--cluster-env=local", f"--cluster-system={system}", *scenarios]
    done = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S)
    said = done.stdout[-8000:] + done.stderr[-2000:]
    assert done.returncode == 0 and f"{PASSING} passed" in said, said
