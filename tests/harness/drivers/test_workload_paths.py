"""A user's workload is found beside the system's file, however its path is written."""

import pytest

from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.resolver import resolve
from seatrial.inputs.plugins import with_file

CODE = """
from seatrial.api import Client, Request, Workload
class Taker(Client):
    def acquire(self, key): pass
class Locks(Workload):
    checkers = ["mutex"]
    def requests(self, rng): yield Request("acquire", "a")
"""
SYSTEM = """
name = "locks"
command = ["true", "{peer_address}"]
ports.peer = 7000
client = { python = "locks.py:Taker", workloads = ["%slocks.py:Locks"] }
"""


@pytest.mark.slow
@pytest.mark.parametrize("prefix", ["", "./", "{here}/"])
def test_the_workload_and_its_client_are_found_from_another_directory_and_in_a_stored_trial(prefix, tmp_path):
    (tmp_path / "locks.py").write_text(CODE)
    (tmp_path / "s.toml").write_text(SYSTEM % prefix)
    trial = resolve({"system": str(tmp_path / "s.toml"), "seed": 1, "nodes": 1})
    trial.keep(tmp_path / "run")
    for one in (trial, Trial.load(tmp_path / "run/trial.toml")):
        assert [workload.kind.__name__ for workload in Prepared.of(one).workloads] == ["Taker"]


@pytest.mark.parametrize("path", ["a", "./a", "b//a", "b/./a"])
def test_the_whole_path_is_replaced(path):
    assert with_file(f"{path}.py:Cut:leader", "/x/a.py") == "/x/a.py:Cut:leader"
    assert with_file(f"{path}.toml", "/x/a.toml") == "/x/a.toml"
