"""The judge finds the planned checks that were not made."""

from itertools import product

from tests.harness.trial.judge.records import history, load

from seatrial.checkers.base import Evidence
from seatrial.checkers.counts import CountKind, total
from seatrial.harness.trial.judge.checking import Checks, judge
from seatrial.harness.trial.judge.conditions import Claims
from seatrial.harness.trial.judge.rounds import Round, omitted_checks
from seatrial.harness.trial.judge.run_record import Observations, RunRecord

NAMES = ["first", "second", "third"]


def test_each_planned_check_is_made_or_named_and_a_forgotten_final_check_is_no_pass():
    evidence = Evidence(history=history(*load()))
    for is_final, *outcomes in product([True, False], *[["made", "skipped", "forgotten"]] * len(NAMES)):
        by_name = dict(zip(NAMES, outcomes, strict=True))
        made = [name for name in NAMES if by_name[name] == "made"]
        skipped = {name: "it was busy" for name in NAMES if by_name[name] == "skipped"}
        rounds = [Round(is_final=is_final, planned=NAMES, made=made, skipped=skipped)]
        result = judge(RunRecord(evidence, observed=Observations(claims=Claims(), rounds=rounds)), Checks())
        for name in NAMES:
            assert total(result.established, CountKind.CHECKS, name) == (is_final and name in made)
            assert sum(name in omission.text for omission in result.not_tested) == (name not in made)
        assert bool(result.doubts) is (is_final and "forgotten" in outcomes)


def test_episodes_with_the_same_gap_are_one_omission():
    gap = Round(is_final=False, planned=NAMES, made=["first"], skipped=dict.fromkeys(NAMES[1:], "it was busy"))
    (omission,) = omitted_checks([gap, Round(is_final=False, planned=NAMES, made=NAMES), gap])
    assert omission.text == "not tested after 2 groups of faults: second, third, because it was busy"
