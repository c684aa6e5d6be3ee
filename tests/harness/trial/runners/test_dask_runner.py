"""`--on` refuses to run where its results could differ from local ones."""

import operator
import pickle
import shutil
import subprocess
import sys

import pytest

from seatrial.harness.trial.runners.dask_runner import NoWorkers, _call, on_workers, sources
from seatrial.inputs.files import PACKAGE


@pytest.mark.slow
@pytest.mark.full
def test_the_version_check_of_dask_workers_covers_every_package(tmp_path):
    shutil.copytree(PACKAGE, tmp_path / "seatrial", ignore=shutil.ignore_patterns("__pycache__"))
    program = """
from pathlib import Path
from seatrial.harness.trial.runners.dask_runner import sources
digests = [sources()]
for name in ("env.py", "server/raft/node.py", "checkers/base.py", "simtest/core/run.py"):
    with Path("seatrial", name).open("a") as file:
        file.write("# changed")
    digests.append(sources())
assert len(set(digests)) == len(digests), digests
"""
    subprocess.run([sys.executable, "-c", program], cwd=tmp_path, check=True, timeout=100)


@pytest.mark.slow
def test_a_worker_runs_a_call_only_if_it_has_the_same_source_code():
    call = pickle.dumps((operator.neg, 1))
    assert _call(call, sources()) == -1
    with pytest.raises(NoWorkers, match="a different version of Seatrial"):
        _call(call, "another digest")


def test_without_dask_the_error_says_how_to_install_it(monkeypatch):
    monkeypatch.setitem(sys.modules, "distributed", None)
    with pytest.raises(NoWorkers, match="pip install distributed"):
        next(on_workers("", operator.neg, [1]))
