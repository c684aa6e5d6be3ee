from pathlib import Path

import pytest
from msgspec.structs import replace

from seatrial.harness.drivers import registry as systems
from seatrial.harness.faults.episodes import episodes_of
from seatrial.harness.faults.generators.member_changes import growth_in
from seatrial.harness.faults.plan import FaultPlan, Load
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.search.draw.facts import Facts
from seatrial.harness.search.draw.rounds import obstacle_to_rounds, trial_of_rounds
from seatrial.harness.search.draw.trials import Space
from seatrial.harness.trial.settings.model import Trial

RAFT = (Path(__file__).parents[4] / "examples" / "raft" / "raftkv.toml").read_text()


@pytest.fixture
def space_of(tmp_path):
    def space(text=RAFT, fixed=(), faults=("partition", "kill")):
        (system := tmp_path / "raftkv.toml").write_text(text)
        base = Trial(system=str(system), faults=faults, workloads=("kv",))
        return Space(base=base, driver=systems.by_name(base.system, None, {}), fixed=fixed)

    return space


def test_rounds_have_only_the_sizes_that_the_user_and_the_facts_allow(space_of):
    def sizes(space, facts):
        return {trial_of_rounds(space, facts, number).nodes for number in range(4)}

    space, facts = space_of(), Facts()
    assert sizes(space, facts) == {3, 5}
    assert sizes(space_of(fixed={"nodes"}), facts) == {3}
    facts.add_trial(replace(space.base, nodes=5), RunSummary.not_run("no start"), is_usual_size=False)
    assert sizes(space, facts) == {3}


def test_rounds_get_no_quota_that_their_writes_could_fill(space_of):
    space = space_of(
        RAFT.replace("batch = [64, 4]", "batch = [64, 4]\nquota_kb = [4096, 1]").replace("{batch}", "{batch}{quota_kb}")
    )
    assert trial_of_rounds(space, Facts(), 0).tunables == {"batch": "4", "snapshot_every": "50"}


def test_a_search_of_an_upgrade_has_no_rounds(space_of):
    assert not obstacle_to_rounds(space_of(), Facts())
    assert "accepted" in obstacle_to_rounds(space_of(faults=("kill",)), Facts(), avoided=["kill"])
    assert "--upgrade-from" in obstacle_to_rounds(space_of(faults=("kill", "upgrade")), Facts())


def with_relapses(space, **avoided):
    """Return the trials that end with a fault of a node that is catching up, each with its episodes."""
    trials = [trial_of_rounds(space, Facts(), number, **avoided) for number in range(30)]
    pairs = [(trial, episodes_of(FaultPlan.from_data(trial.plan))) for trial in trials]
    return [(trial, episodes) for trial, episodes in pairs if episodes[-1].load is Load.RELAPSE]


def test_a_disk_error_can_hit_a_node_that_catches_up_after_rounds(space_of):
    found = with_relapses(space_of(faults=("partition", "kill", "disk-error", "remove-member")))
    assert 5 <= len(found) <= 20
    assert "disk-error" in {episodes[-1].faults[-1].kind for _, episodes in found}
    for trial, episodes in found:
        assert episodes[0].faults[0].kind == "rounds"
        assert not any(map(growth_in, episodes))
        assert trial.duration_s < 5  # The run does not wait for the longest time that its rounds may take.


def test_the_fault_of_an_earlier_finding_does_not_follow_rounds(space_of):
    found = with_relapses(space_of(faults=("partition", "kill", "disk-error")), avoided_afterwards={"disk-error"})
    assert {fault.kind for _, episodes in found for fault in episodes[-1].faults} == {"partition", "kill"}
