"""The notice about a system that lacks the newest edition."""

import sys

import pytest
from tests import warm

from seatrial.api import Driver
from seatrial.assumptions import Edition
from seatrial.harness.drivers import registry
from seatrial.harness.drivers.notices import notices_about

NEWEST = Edition.newest().line
SYSTEM = 'name = "s"\ncommand = ["sleep", "{node}"]\nports.peer = 7000\nendpoints.http = "http://{peer_address}"\n'


@pytest.mark.parametrize(("line", "advice"), [("", f"add {NEWEST}"), ('edition = "0.7"', f"change that to {NEWEST}")])
def test_an_earlier_edition_gets_the_newest_as_advice(tmp_path, line, advice):
    (tmp_path / "s.toml").write_text(SYSTEM + line)
    (notice,) = notices_about(registry.by_name(str(tmp_path / "s.toml"), None, {}))
    assert advice in notice


def test_a_driver_in_python_gets_it_too():
    class Store(Driver):
        def command(self, node):
            return ["true"]

    assert NEWEST in notices_about(Store(None, {}))[0]


def test_a_system_with_nothing_to_add_gets_none(tmp_path):
    (tmp_path / "s.toml").write_text(SYSTEM + NEWEST)
    for system in (str(tmp_path / "s.toml"), "own", "etcd", f"maelstrom:lin-kv:{sys.executable}"):
        assert notices_about(registry.by_name(system, None, {})) == []


@pytest.mark.slow
def test_run_says_it_once_and_keeps_its_json_clean(tmp_path):
    (tmp_path / "s.toml").write_text(SYSTEM)
    done = warm.run([*warm.SEATRIAL, "run", "--system", "s.toml", "--dry-run", "--json"], cwd=tmp_path, check=True)
    assert done.stderr.count(NEWEST) == 1 and "has no edition" not in done.stdout
