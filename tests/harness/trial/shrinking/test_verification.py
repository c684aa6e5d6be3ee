"""A right fix is called fixed, a wrong one is not, and too little evidence is called that."""

import pytest
from tests.harness.trial.shrinking.pretend import LOST, bench_of, injections_of, planned, storming

from seatrial.checkers.problems import Signature
from seatrial.harness.trial.shrinking.reproduction import Reproduction
from seatrial.harness.trial.shrinking.script import Fidelity, Script
from seatrial.harness.trial.shrinking.verification import Answer, verify

OFTEN = Reproduction(8, 24)
RECORDED = Script.of(storming(["isolate", "kill"]), list(injections_of(storming(["isolate", "kill"]))))
SCRIPT = RECORDED.part(RECORDED.faults, Fidelity())


def never(trial, kinds):
    return []


def test_a_right_fix_is_fixed_after_enough_passes():
    verification = verify(SCRIPT, OFTEN, bench_of(never)[0])
    assert verification.answer is Answer.FIXED
    assert verification.describe() == "failed 8 of 24 times before, and 0 of 28 now; 12 variations passed too"


def test_an_unchanged_program_still_fails_even_if_its_stored_seed_passes():
    verification = verify(SCRIPT, OFTEN, bench_of(lambda trial, _: [LOST] * (trial.seed == 5))[0])
    assert (verification.answer, verification.describe()) == (Answer.STILL_FAILS, "the script gives lost-write: m")


def longest_ms(trial):
    steps = [step for fault in trial.plan for step in fault.get("settings", {}).get("script", ())]
    return max([step["duration_ms"] for step in steps] or [fault["duration_us"] / 1000 for fault in trial.plan])


@pytest.mark.parametrize("script", [SCRIPT, planned(["isolate", "kill"])])
def test_a_fix_that_only_moves_the_window_fails_a_variation(script):
    bench, _ = bench_of(lambda trial, _: [LOST] * (longest_ms(trial) > 2 * longest_ms(script)))
    verification = verify(script, OFTEN, bench)
    assert verification.answer is Answer.STILL_FAILS and "a variation" in verification.describe()


def test_a_fix_that_changes_the_symptom_still_fails_unless_that_one_is_accepted():
    def diverges(trial, kinds):
        return [Signature("replica-divergence")]

    assert verify(SCRIPT, OFTEN, bench_of(diverges)[0]).answer is Answer.STILL_FAILS
    assert verify(SCRIPT, OFTEN, bench_of(diverges)[0], counts=LOST.__eq__).answer is Answer.CANNOT_TELL


@pytest.mark.parametrize(
    ("before", "bench", "reason"),
    [
        (OFTEN, {"runs": 20}, "use a longer --budget"),
        (OFTEN, {"validity": "UNKNOWN"}, "had no verdict"),
        (Reproduction(0, 150), {}, "proves nothing"),
        (Reproduction(1, 150), {}, "proves nothing"),
        (Reproduction(), {}, "not measured"),
    ],
)
def test_too_little_evidence_is_no_fix(before, bench, reason):
    verification = verify(SCRIPT, before, bench_of(never, **bench)[0])
    assert verification.answer is Answer.CANNOT_TELL and reason in verification.describe()


def test_a_fix_that_only_the_script_does_not_get_past_fails_a_new_trial():
    bench, _ = bench_of(lambda trial, kinds: [LOST] * ("pause" in kinds))
    assert verify(SCRIPT, OFTEN, bench).answer is Answer.FIXED
    assert verify(SCRIPT, OFTEN, bench, draw=lambda number: planned(["pause"])).answer is Answer.STILL_FAILS


def test_a_problem_that_does_not_count_is_still_named():
    def crashes_once(trial, kinds):
        return [Signature("process-crashed", place="compact")] * (trial == SCRIPT)

    verification = verify(SCRIPT, OFTEN, bench_of(crashes_once)[0], counts=LOST.__eq__)
    assert verification.answer is Answer.FIXED
    assert verification.describe().endswith("other runs still gave process-crashed in compact")
