"""Under the engine, a seed gives the same trial and the same history with every patch release of Python."""

import os
import platform
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

RAFT = Path(__file__).resolve().parents[3] / "examples/raft"
DRAW = """
import pathlib
from seatrial.harness.search.draw.trials import Space
Space.of({"system": "raftkv.toml", "seed": 1}).trial(1).save(pathlib.Path("drawn.toml"))
"""


def other_patch_release():
    name = f"python{sysconfig.get_python_version()}"
    for python in filter(None, (shutil.which(name, path=directory) for directory in os.get_exec_path())):
        version = subprocess.run([python, "-V"], capture_output=True, text=True).stdout.split()
        if version and version[1] != platform.python_version():
            return python
    return pytest.skip(f"the PATH has no {name} of another patch release")


def records_with(python, directory):
    """Draw and run a trial in a new virtual environment, which borrows the packages of this one."""
    subprocess.run([python, "-m", "venv", "--clear", "--without-pip", directory / "venv"], check=True)
    (packages,) = directory.glob("venv/lib/python*/site-packages")
    (packages / "borrowed.pth").write_text(f"import site; site.addsitedir({sysconfig.get_path('purelib')!r})")
    shutil.rmtree(directory / "out", ignore_errors=True)
    for arguments in (["-c", DRAW], ["-m", "seatrial", "run", "drawn.toml", "--out", "out", "--no-bundle"]):
        subprocess.run([directory / "venv/bin/python", *arguments], cwd=directory)
    names = "drawn.toml", "out/faults.jsonl", "out/history.jsonl"
    return [(directory / name).read_text().splitlines() for name in names]


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.external
def test_a_seed_gives_the_same_records(engine, tmp_path):
    other = other_patch_release()
    shutil.copytree(RAFT, tmp_path, dirs_exist_ok=True)
    subprocess.run(["cc", "-o", "raftkv", "raftkv.c"], cwd=tmp_path, check=True)
    for ours, theirs in zip(records_with(sys.executable, tmp_path), records_with(other, tmp_path), strict=True):
        assert ours and ours == theirs
