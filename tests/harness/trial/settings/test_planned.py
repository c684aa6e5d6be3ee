"""A trial with an explicit plan lasts as long as that plan needs."""

from msgspec.structs import replace

from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.planned import with_plan, with_stored_plan
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.resolver import resolve

SECOND = 1_000_000


def kill(at_s, for_s, **fields):
    return {"kind": "kill", "target": "one", "at_us": at_s * SECOND, "duration_us": for_s * SECOND, **fields}


def duration_of(*faults):
    return with_plan(Trial(), FaultPlan.from_data(faults)).duration_s


def test_the_load_outlasts_every_fault_even_if_its_trigger_comes_at_the_last_moment():
    assert duration_of() == 2
    assert duration_of(kill(1, 10), kill(2, 1)) == 13
    assert duration_of(kill(1, 1, when={"log": "up", "within_us": 20 * SECOND, "delay_us": 3 * SECOND})) == 27


def test_episodes_get_only_the_time_until_their_last_fault_can_begin():
    last = kill(70, 5, ordered=True, episode=1)
    assert duration_of(kill(1, 60, ordered=True, episode=0), last) == 70.001
    ends_early = kill(1, 60, ordered=True, episode=0, until={"writes": 5, "delay_us": 2 * SECOND})
    assert duration_of(ends_early, last) == 12.001


def test_a_stored_plan_keeps_its_faults_under_another_seed(tmp_path):
    trial = resolve({"faults": ("kill",), "workloads": ("kv",), "duration_s": 10.0, "seed": 1})
    trial.save(tmp_path / "trial.toml")
    fixed = with_stored_plan(tmp_path / "trial.toml")
    assert Prepared.of(replace(fixed, seed=2)).plan == Prepared.of(trial).plan
    assert Prepared.of(replace(trial, seed=2)).plan != Prepared.of(trial).plan
