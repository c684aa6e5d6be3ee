"""A node is replaced during other outages, and loses its disk only if the system claims to survive that."""

import pytest

from seatrial.env import Rng
from seatrial.fault_traits import Trait
from seatrial.harness.faults.episodes import Scope, Setting
from seatrial.harness.faults.generators.members import draw_lost_member
from seatrial.harness.faults.plan import parse_kinds
from seatrial.harness.search.draw.trials import Space


def episodes(kinds, nodes=3):
    scope = Scope(parse_kinds(kinds), Setting(nodes=nodes, duration_range_us=(200_000, 3_000_000)))
    return [draw_lost_member(scope, Rng(seed)) for seed in range(40)]


def test_outages_meet_the_removal_and_the_addition_but_never_stop_the_new_member():
    meetings = set()
    for episode in episodes("replace-node,kill,isolate"):
        loss, *others = episode.faults
        assert loss.kind == "replace-node" and len(loss.target) == 1
        for fault in others:
            assert fault.target != loss.target or not fault.has(Trait.STOPS_PROCESS)
            meetings.add(("removal" if fault.at_us < loss.at_us else "addition", fault.target == loss.target))
    assert meetings == {("removal", True), ("removal", False), ("addition", False)}


def test_a_lost_disk_is_the_only_fault_of_its_episode():
    assert {tuple(fault.kind for fault in one.faults) for one in episodes("wipe,kill,isolate")} == {("wipe",)}


def test_there_is_no_such_episode_without_such_a_fault_or_a_majority_of_other_nodes():
    assert not any(episodes("kill") + episodes("wipe", nodes=2))


@pytest.mark.slow
@pytest.mark.parametrize("claim", ["true", "false"])
def test_a_search_erases_a_disk_only_if_the_system_claims_to_survive_that(claim, tmp_path):
    file = tmp_path / "store.toml"
    file.write_text(f'name = "s"\ncommand = ["true"]\nsurvives_disk_loss = {claim}\n[ports]\npeer = 7000\nhttp = 8000')
    assert ("wipe" in Space.of({"system": str(file), "environment": "local"}).kinds) == (claim == "true")
