"""A search draws every workload that its system supports."""

import pytest

from seatrial.harness.search.draw.trials import Space
from seatrial.harness.trial.settings.model import BadTrial
from seatrial.harness.trial.settings.prepared import Prepared

pytestmark = pytest.mark.slow
STORE = 'name = "s"\ncommand = ["true"]\nports = { peer = 7000, http = 8000 }\n'
CLIENT = """from seatrial.api import Client
class Registers(Client):
    def read(self, key): pass
    def write(self, key, value): pass
"""


def space_of(system, **options):
    return Space.of({"system": str(system), "environment": "local", "faults": ("kill",), "seed": 0} | options)


@pytest.mark.parametrize(
    ("system", "version", "workloads"),
    [
        ("etcd", None, "kv set kv-txn watch txn operations"),
        ("kafka", None, "log transactions groups consumers compacted operations"),
        ("kafka", "3.9.1", "log transactions groups compacted operations"),
    ],
)
def test_the_first_trials_have_every_workload(system, version, workloads):
    trials = [Prepared.of(trial).trial for trial in map(space_of(system, version=version).trial, range(9))]
    assert {name for trial in trials for name in trial.workloads} == set(workloads.split())
    assert "operations" in trials[0].workloads


def test_a_system_file_supports_the_workloads_of_its_client(tmp_path):
    (file := tmp_path / "store.toml").write_text(STORE + 'client = { command = ["true"], workloads = ["kv", "queue"] }')
    assert space_of(file).base.workloads == ("kv", "set", "queue")


def test_a_client_of_the_user_gets_no_workload_that_it_may_lack(tmp_path):
    (file := tmp_path / "client.py").write_text(CLIENT)
    assert "txn" not in space_of("etcd", client=f"{file}:Registers").base.workloads


def test_an_option_for_some_workloads_keeps_the_search_to_those():
    assert space_of("etcd", consistency="sequential").base.workloads == ("kv", "set", "operations")


def test_a_misspelled_workload_of_a_system_is_rejected_at_once(tmp_path):
    (file := tmp_path / "store.toml").write_text(STORE + 'search_workloads = ["sett"]')
    with pytest.raises(BadTrial, match="sett"):
        space_of(file)
