"""A search keeps the rounds that reached something rare, varies them, and resumes with them."""

import json
import pickle
from dataclasses import replace

import pytest
from tests.harness.search.made_up import problem

from seatrial.env import Rng
from seatrial.harness.environments.exact.coverage import Coverage, ProgramCoverage
from seatrial.harness.faults.episodes import episodes_of, plan_of
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.search.campaign import Campaign
from seatrial.harness.search.findings import Examination, Visit, examine
from seatrial.harness.search.memory import Memory, load_memory
from seatrial.harness.search.schedule import BREADTH_FIRST, VARIED_ROUNDS, VARIED_SEEDS, VARIED_STORMS, Schedule
from seatrial.harness.search.trials import Setup, Space
from seatrial.harness.search.variations import vary
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.history import FaultEvent, to_json

ETCD = {"system": "etcd", "environment": "exact", "seed": 0, "faults": ("kill", "isolate", "latency")}


@pytest.fixture(scope="module")
def space():
    return Space.of(ETCD)


def rounds_in(trial):
    return episodes_of(FaultPlan.from_data(trial.plan))


def searched(space, memory, trials):
    """Return the trials of a search in which only the second round of seed 2 reaches something rare."""
    schedule, issued = Schedule(space, Campaign(kinds=space.kinds), memory), []
    for _ in range(trials):
        issued.append(trial := schedule.next_trial())
        first, second, *_ = rounds_in(trial)
        rare = Visit(replace(second, name="rare"), ["log rare"] * (trial.seed == 2))
        schedule.learn(trial, Examination(visits=[Visit(first, ["log common"]), rare]))
    return issued


@pytest.mark.slow
def test_a_rare_round_is_varied_under_its_settings_but_only_after_breadth(space):
    trials = searched(space, Memory(system="etcd"), BREADTH_FIRST + 5)
    varied = [trial for trial in trials if trial.seed >= VARIED_SEEDS]
    assert [trials.index(trial) for trial in varied] == [BREADTH_FIRST, BREADTH_FIRST + 4]
    drawn = [trial for trial in trials if trial not in varied]
    assert drawn == [space.trial(seed) for seed in range(len(drawn))]
    for trial in varied:
        Prepared.of(trial)
        assert Setup.of(trial) == Setup.of(trials[2])
        assert [episode.name for episode in rounds_in(trial)] in (["rare"] * VARIED_STORMS, ["rare"] * VARIED_ROUNDS)


@pytest.mark.slow
def test_a_resumed_search_has_new_seeds_and_uses_only_the_rounds_that_suit_it(space, tmp_path):
    file = tmp_path / "learned.json"
    memory = load_memory(file, space)
    searched(space, memory, BREADTH_FIRST)
    memory.save(file)
    assert [trial.seed for trial in searched(space, load_memory(file, space), 4)] == [12, 13, 14, VARIED_SEEDS]
    for other in Space.of(ETCD | {"faults": ("kill",)}), Space.of(ETCD | {"nodes": 4}):
        assert [trial.seed for trial in searched(other, load_memory(file, other), 4)] == [12, 13, 14, 15]
    file.write_text(file.read_text().replace('"at_us"', '"at"'))
    with pytest.raises(BadTrial, match=r"learned\.json: fault 0"):
        load_memory(file, space)


@pytest.mark.slow
def test_every_round_that_a_worker_returns_can_be_resumed(space, tmp_path):
    memory = Memory(system="etcd")
    for seed in range(8):
        trial = space.trial(seed)
        visits = [Visit(episode, [f"log {seed} {number}"]) for number, episode in enumerate(rounds_in(trial))]
        memory.learn(trial, pickle.loads(pickle.dumps(Examination(visits=visits))), space.base.faults, is_drawn=True)
    memory.save(tmp_path / "learned.json")
    resumed = load_memory(tmp_path / "learned.json", space)
    assert any(fault.until for kept in resumed.rounds for fault in kept.episode.faults)


@pytest.mark.slow
def test_concurrent_trials_have_distinct_seeds_and_may_end_in_any_order(space):
    memory = Memory(system="etcd")
    searched(space, memory, BREADTH_FIRST)
    schedule = Schedule(space, Campaign(kinds=space.kinds), memory)
    running = [schedule.next_trial() for _ in range(8)]
    for trial in reversed(running):
        schedule.learn(trial, Examination(visits=[Visit(None, ["log always"])]))
    assert (len({trial.seed for trial in running}), schedule.varied, memory.hits["log always"]) == (8, 2, 6)


@pytest.mark.parametrize(
    ("text", "message"),
    [("[", "learned.json"), ('{"system": "nats"}', "search of nats"), ('{"format": 2, "system": "etcd"}', "upgrade")],
)
def test_a_bad_file_is_rejected_and_left_alone(text, message, space, tmp_path):
    file = tmp_path / "learned.json"
    file.write_text(text)
    with pytest.raises(BadTrial, match=message):
        load_memory(file, space)
    assert file.read_text() == text


def test_a_file_that_cannot_be_created_is_rejected(space, tmp_path):
    with pytest.raises(BadTrial, match="missing"):
        load_memory(tmp_path / "missing/learned.json", space)


def test_a_round_outlives_its_build_but_not_its_rarity(space):
    memory, trial = Memory(system="etcd"), space.trial(0)

    def run(build, *, is_drawn=True):
        coverage = Coverage(programs=[ProgramCoverage(hash=build, path="store", blocks=1)])
        examination = Examination(visits=[Visit(rounds_in(trial)[0], [f"{build} 7"])], coverage=coverage)
        memory.learn(trial, examination, (), is_drawn=is_drawn)
        return sorted(name for kept in memory.rounds for name in kept.rare)

    assert (run("old"), run("new"), memory.hits) == (["old 7"], ["new 7", "old 7"], {"new 7": 1})
    assert run("new", is_drawn=False) == run("new") == ["new 7", "old 7"]
    assert run("new") == ["old 7"]


@pytest.mark.slow
def test_variations_of_variations_are_valid_rounds_and_mostly_differ(space):
    rounds = [episode for seed in range(4) for episode in rounds_in(space.trial(seed, like=Setup.of(space.base)))]
    varied = rounds
    for generation in range(4):
        varied = [vary(one, rounds, Rng(generation).child(str(place))) for place, one in enumerate(varied)]
        plan = FaultPlan.from_data(plan_of(varied).to_data())
        assert len(plan.episodes()) == len(rounds)
        assert {kind for fault in plan.faults for kind in fault.kinds} <= set(ETCD["faults"])
    assert sum(list(one.faults) != list(other.faults) for one, other in zip(rounds, varied, strict=True)) > 0.8 * len(
        rounds
    )


def test_an_avoided_value_gives_way_to_another_one(space):
    trial = space.trial(0)
    avoided, *kept = trial.tunables.items()
    other = space.without({avoided}, trial, Rng(0))
    assert avoided not in other.tunables.items() and set(kept) <= set(other.tunables.items())
    assert space.allows(Setup.of(other))


@pytest.mark.parametrize(("anomalies", "repeatable"), [([], [False, True, True]), (["lost"], [False, True, False])])
def test_blocks_belong_to_the_round_that_reached_them_and_a_failed_round_is_not_kept(anomalies, repeatable, tmp_path):
    run = RunDirectory(tmp_path)
    kill = {"kind": "kill", "target": "one", "duration_us": 1, "ordered": True}
    Trial(plan=tuple(kill | {"at_us": 9 * number, "episode": number} for number in range(2))).save(run.trial)
    events = [FaultEvent(time_ns=10 * (n + 1), type="inject", id=n, fault="kill", description="") for n in range(2)]
    run.faults.write_text("".join(to_json(event) + "\n" for event in events))
    run.history.touch()
    Coverage(programs=[ProgramCoverage(hash="a", path="store", blocks=3, reached={1: -5, 2: 15, 3: 25})]).save(tmp_path)
    visits = examine(run, RunSummary(problems=tuple(map(problem, anomalies)))).visits
    assert [visit.reached for visit in visits] == [["a 1"], ["a 2"], ["a 3"]]
    assert [visit.round is not None for visit in visits] == repeatable


@pytest.mark.slow
@pytest.mark.nightly
@pytest.mark.timeout(900)
def test_a_resumed_search_varies_what_an_earlier_one_has_learned(ledger, result_of, tmp_path):
    options = *ledger("sound"), "--faults", "kill"
    first = result_of("search", *options, "--repeat", 1, "--out", "first")
    assert first["kept_rounds"] and not first["varied_trials"]
    file = tmp_path / "first/learned.json"
    learned = json.loads(file.read_text())
    # A rebuilt program no longer reaches what the kept rounds did, so they stay rare.
    rounds = [kept | {"rare": ["old 1"]} for kept in learned["rounds"]]
    file.write_text(json.dumps(learned | {"drawn": BREADTH_FIRST, "rounds": rounds}))
    second = result_of("search", *options, "--repeat", 4, "--resume", "first")
    assert (second["validity"], second["varied_trials"]) == ("VALID", 1)
    assert json.loads(file.read_text())["drawn"] == BREADTH_FIRST + 3
