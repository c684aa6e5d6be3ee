from msgspec import structs
from tests.harness.trial.shrinking.pretend import LOST, attempt, bench_of

from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.faults.rounds import Restarted, Round, Rounds, Shape
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.shrinking.reproduction import repeats_of
from seatrial.harness.trial.shrinking.shrink import shrink
from seatrial.harness.trial.shrinking.variations import vary

BUSY = {"stranded": 40, "served": "past-snapshot", "restart": Restarted.ALL}
SHAPES = (Shape.BRIDGE, Shape.SPLIT, Shape.HEALED, Shape.BRIDGE, Shape.BRIDGE, Shape.STAR, Shape.HEALED)
SETTINGS = Rounds(rounds=tuple(Round(shape=shape, **BUSY) for shape in SHAPES), snapshot_every=10).to_settings()
PLAN = ({"kind": "rounds", "target": "all", "at_us": 0, "duration_us": 10**8, "settings": SETTINGS},)
TRIAL = Trial(environment="exact", plan=PLAN, seed=2)


def rounds_of(trial):
    return FaultPlan.from_data(trial.plan).faults[-1].build().rounds


def tail_and_then_star(trial, kinds):
    rounds = rounds_of(trial) if trial.plan and trial.plan[-1]["kind"] == "rounds" else ()
    splits = [number for number, one in enumerate(rounds) if one.shape is Shape.SPLIT and one.stranded >= 5]
    stars = [number for number, one in enumerate(rounds) if one.shape is Shape.STAR and one.served]
    return [LOST] if splits and stars and splits[0] < stars[-1] else []


def shrunk_by(rule, trial=TRIAL, runs=2000):
    bench, made = bench_of(rule, runs)
    return shrink(attempt(trial, rule), LOST, bench), made


def test_rounds_are_dropped_first_and_then_writes():
    shrunk, made = shrunk_by(tail_and_then_star)
    assert rounds_of(shrunk.attempt.trial) == (Round(shape=Shape.SPLIT, stranded=5), Round(shape=Shape.STAR, served=1))
    assert shrunk.is_minimal
    assert all(len(rounds_of(one.trial)) <= 2 for one in made if rounds_of(one.trial)[0].stranded != 40)


def test_a_smaller_plan_gets_other_seeds_because_it_may_need_another_election():
    def lucky(trial, kinds):
        return tail_and_then_star(trial, kinds) if trial == TRIAL or trial.seed != TRIAL.seed else []

    assert len(rounds_of(shrunk_by(lucky)[0].attempt.trial)) == 2


def test_the_other_episodes_of_a_plan_are_dropped_too():
    kill = {"kind": "kill", "target": "one", "at_us": 0, "duration_us": 1, "ordered": True, "episode": 7}
    shrunk, _ = shrunk_by(tail_and_then_star, structs.replace(TRIAL, plan=(kill, PLAN[0] | {"at_us": 9})))
    assert len(shrunk.attempt.trial.plan) == 1
    assert len(rounds_of(shrunk.attempt.trial)) == 2


def test_without_time_the_result_still_fails():
    shrunk, made = shrunk_by(tail_and_then_star, runs=3)
    assert (len(made), shrunk.is_minimal) == (3, False)
    assert LOST in shrunk.attempt.signatures


def test_a_variation_changes_the_numbers_of_writes_and_keeps_the_rounds():
    varied = [vary(structs.replace(TRIAL, seed=seed)) for seed in range(5)]
    assert repeats_of(TRIAL) == 1
    assert all(tuple(one.shape for one in rounds_of(trial)) == SHAPES for trial in varied)
    assert all(trial.plan[0]["duration_us"] >= 10**8 for trial in varied)
    assert len({rounds_of(trial)[1].stranded for trial in varied}) > 1
