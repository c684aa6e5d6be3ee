from pathlib import Path

import pytest
from msgspec.structs import replace

from seatrial.harness.drivers import registry as systems
from seatrial.harness.faults.generators.rounds import Distribution
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.faults.rounds import Pivot, Shape
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.trial.settings.obstacles import require_workable_plan
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.round_trials import RoundSpace, similar_rounds, snapshot_threshold

RAFT = (Path(__file__).parents[4] / "examples" / "raft" / "raftkv.toml").read_text()
ALL = ("partition", "kill", "reorder")


@pytest.fixture
def space_of(tmp_path):
    def space(faults=ALL, sizes=(3, 5), text=RAFT, limits=None, workloads=("kv",), **facts):
        (system := tmp_path / "raftkv.toml").write_text(text)
        base = Trial(system=str(system), faults=faults, workloads=workloads)
        driver = systems.by_name(base.system, None, {})
        limits = {"snapshot_every": "50"} if limits is None else limits
        return RoundSpace(base=base, driver=driver, sizes=sizes, small_limits=limits, **facts)

    return space


def drawn(space, count=18):
    trials = [space.trial(number, seed=number) for number in range(count)]
    return [(trial, FaultPlan.from_data(trial.plan).faults[0]) for trial in trials]


def test_the_distributions_meet_both_sizes_and_a_seed_decides_its_trial(space_of):
    space = space_of()
    pairs = {(trial.nodes, fault.episode_name) for trial, fault in drawn(space)}
    all_pairs = {(nodes, f"rounds ({one})") for nodes in (3, 5) for one in Distribution}
    assert pairs == all_pairs - {(5, "rounds (long-log)")}
    assert space.trial(1, 7) == space.trial(1, 7)
    assert space.trial(1, 7).plan != space.trial(1, 8).plan


@pytest.mark.parametrize(
    ("faults", "text", "kinds"),
    [
        (ALL, RAFT, set(ALL)),
        (("partition", "pause"), RAFT, {"partition"}),
        (("kill", "partition:leader"), RAFT, {"kill"}),
        (ALL, f"survives_on_all_nodes = []\n{RAFT}", {"partition"}),
        (ALL, f"majority_serves = false\n{RAFT}", {"kill"}),
    ],
    ids=["all", "no kill", "a fixed target", "no survival", "a fixed primary"],
)
def test_rounds_use_only_the_faults_that_the_user_and_the_system_allow(space_of, faults, text, kinds):
    assert {kind for _, fault in drawn(space_of(faults, text=text)) for kind in fault.kinds} == kinds


def test_the_distributions_have_their_ingredients(space_of):
    space = space_of()
    trials = {one: space.trial(0, 1, one) for one in Distribution}
    rounds = {one: FaultPlan.from_data(trial.plan).faults[0].build().rounds for one, trial in trials.items()}
    assert {(one.shape, one.pivot) for one in rounds[Distribution.FAILOVERS]} == {(Shape.SPLIT, Pivot.LEADER)}
    assert any(one.reorder_ms and one.kills_leader for one in rounds[Distribution.LATE_MESSAGES])
    assert all(rounds[one][0].served == "before-snapshot" for one in (Distribution.MIXED, Distribution.SNAPSHOTS))
    filling, *restarts = rounds[Distribution.LONG_LOG]
    assert filling.served >= 150
    assert all(one.stops_nodes for one in restarts)
    assert [one for one, trial in trials.items() if not trial.tunables] == [Distribution.LONG_LOG]


@pytest.mark.parametrize(
    ("limits", "has_boundaries"),
    [
        (None, True),
        ({"max_state": "50"}, True),
        ({"batch": "4"}, False),
        ({}, False),
        ({"snapshot_every": "9000"}, False),
    ],
)
def test_a_system_without_a_small_threshold_gets_rounds_too(space_of, limits, has_boundaries):
    amounts = {one.served for _, fault in drawn(space_of(limits=limits)) for one in fault.build().rounds}
    assert ("to-snapshot" in amounts) == has_boundaries
    assert max(amount for amount in amounts if isinstance(amount, int)) <= 600


def test_an_obstacle_names_what_is_missing(space_of):
    without_status = RAFT[: RAFT.index("[status]")] + RAFT[RAFT.index("[endpoints]") :]
    without_status = without_status.replace("leaders_share_terms = false", "")
    assert not space_of().obstacle()
    assert "3 nodes" in space_of(sizes=(1, 2)).obstacle()
    assert "partition or kill" in space_of(faults=("pause",)).obstacle()
    assert "majority_serves" in space_of(faults=("partition",), text=f"majority_serves = false\n{RAFT}").obstacle()
    assert "kv or set" in space_of(workloads=("bank",)).obstacle()
    assert "single leader" in space_of(text=without_status).obstacle()
    assert not space_of(text=without_status, has_sole_writer=True).obstacle()


def test_a_fix_of_rounds_is_also_tried_on_other_rounds_with_the_same_faults_and_settings(space_of):
    space = space_of()
    script = space.trial(1, seed=5)
    others = list(map(similar_rounds(script, ["partition"]), range(4)))
    assert {(one.nodes, one.tunables["snapshot_every"]) for one in others} == {(5, "50")}
    assert {FaultPlan.from_data(one.plan).faults[0].kinds for one in others} == {("partition",)}
    assert others[1].plan != others[2].plan
    assert similar_rounds(space.base, ALL) is None
    assert similar_rounds(replace(script, unavailability_max_s=2.0), ALL) is None  # They would all be skipped.


@pytest.mark.parametrize(
    ("options", "threshold"),
    [
        ({"batch": "4", "snapshot_every": "50"}, 50),
        ({"snapshot-catchup-entries": "5", "snapshot-count": "20"}, 20),
        ({"snapshot-threshold": "0", "snapshot-interval": "100", "snapshot_after": "5s"}, None),
    ],
)
def test_the_threshold_is_guessed_from_an_options_name(options, threshold):
    assert snapshot_threshold(options) == threshold


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"nodes": 2}, "at least 3 nodes"),
        ({"load_shape": "steady"}, "--load-shape steady"),
        ({"others": [{"kind": "kill", "target": "one", "at_us": 5, "duration_us": 5}]}, "must not overlap"),
    ],
)
def test_written_rounds_that_cannot_work_are_rejected(space_of, changes, message):
    rounds = {"kind": "rounds", "target": "all", "at_us": 0, "duration_us": 10**8, "settings": {"rounds": [{}]}}
    fields = {"system": space_of().base.system, "workloads": ("kv",), "faults": (), "plan": (rounds,)}
    require_workable_plan(Prepared.of(Trial(**fields)))
    fields |= {"plan": (rounds, *changes["others"])} if "others" in changes else changes
    with pytest.raises(BadTrial, match=message):
        require_workable_plan(Prepared.of(Trial(**fields)))


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"target": "leader"}, 'the target must be "all"'),
        ({"until": {"writes": 1}}, "`until` does not apply"),
        ({"flood": 5}, "`flood` does not apply"),
        ({"load": "steady"}, "`load` does not apply"),
        ({"settings": {"rounds": [{"order": [2]}, {"order": [3, 1]}]}}, "round 2 has the rank 3 .* 0 to 2"),
        ({"settings": {"rounds": [{"shape": "split", "stranded": 1}, {"stranded": 1}]}}, "round 2 has `stranded`"),
    ],
)
def test_settings_of_written_rounds_without_a_meaning_are_rejected(space_of, changes, message):
    rounds = {"kind": "rounds", "target": "all", "at_us": 0, "duration_us": 10**8, "settings": {"rounds": [{}]}}
    trial = Trial(system=space_of().base.system, workloads=("kv",), faults=(), plan=(rounds | changes,))
    with pytest.raises(BadTrial, match=message):
        require_workable_plan(Prepared.of(trial))


def test_a_drawn_trial_is_bounded(space_of):
    space = space_of()
    whole, brief = (
        FaultPlan.from_data(space.trial(1, 7, is_brief=one).plan).faults[0].build() for one in (False, True)
    )
    assert (len(whole.rounds), whole.leaderless_max) == (12, 2)
    assert brief.rounds == whole.rounds[:4]
