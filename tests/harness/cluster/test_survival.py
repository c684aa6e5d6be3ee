"""A majority goes down only if that assumption is declared or observed."""

import asyncio

import pytest

from seatrial.harness.cluster.driver import Driver
from seatrial.harness.cluster.survival import Survival
from seatrial.harness.faults.machine import PowerFailure
from seatrial.harness.faults.network import Isolate
from seatrial.harness.faults.process import Kill


class OneDirectory:
    """One node with this data directory."""

    nodes = (1,)
    answers_at_once = False

    def __init__(self, directory, **declared):
        self.driver = type("Store", (Driver,), declared)()
        self.directory = directory
        self.survival = Survival(self)

    def log_files(self, node, pattern=""):
        return sorted(self.directory.glob(pattern))


@pytest.mark.parametrize(
    ("name", "content", "is_data"),
    [("journal", "", False), ("node.pid", "7", False), ("id", "1", False), ("id", "2", True), ("wal.log", "x", True)],
)
def test_only_what_the_nodes_write_under_load_is_data(name, content, is_data, tmp_path):
    (tmp_path / "id").write_text("1")
    survival = OneDirectory(tmp_path).survival
    survival.begin()
    (tmp_path / name).write_text(content)
    assert ("survives_on_all_nodes" not in survival.objection(Kill.traits)) == is_data
    assert not survival.objection(Isolate.traits)


def test_a_declaration_needs_no_observation(tmp_path):
    survival = OneDirectory(tmp_path, survives_on_all_nodes=["kill"]).survival
    assert not survival.objection(Kill.traits)
    assert "lacks power-failure" in survival.objection(PowerFailure.traits)


def test_a_check_that_may_assume_a_majority_also_rules_out_cuts(tmp_path):
    survival = OneDirectory(tmp_path).survival
    survival.majority_assumed_by = "the checker mine"
    assert "the checker mine may assume" in survival.objection(Isolate.traits)


def test_the_first_crash_waits_for_the_first_write(tmp_path):
    async def main():
        asyncio.get_running_loop().call_soon((tmp_path / "state").write_text, "granted")
        await survival.await_first_data(Kill.traits)
        return survival.objection(Kill.traits)

    survival = OneDirectory(tmp_path).survival
    survival.begin()
    assert not asyncio.run(main())
