"""The runs that a verification makes, and the controls of a drawn trial that fails."""

import pytest
from msgspec import structs
from tests.harness.trial.shrinking.pretend import LOST, bench_of, planned, storming
from tests.harness.trial.shrinking.test_verification import OFTEN, SCRIPT, never

from seatrial.checkers.problems import Signature
from seatrial.harness.trial.shrinking.reproduction import Reproduction
from seatrial.harness.trial.shrinking.verification import Answer
from seatrial.harness.trial.shrinking.verifying import FOR_LOOSE_FAULTS, VARIED_SEEDS, verify


@pytest.mark.parametrize("width", [1, 2, 3, 32])
def test_a_right_fix_gets_hardly_more_runs_than_it_needs(width):
    bench, made = bench_of(never, width=width)
    assert verify(SCRIPT, Reproduction(4, 4), bench).answer is Answer.FIXED
    assert 22 <= len(made) < 22 + min(width, 3)


def test_a_fix_that_only_the_script_does_not_get_past_fails_a_new_trial():
    bench, _ = bench_of(lambda trial, kinds: [LOST] * ("pause" in kinds))
    assert verify(SCRIPT, OFTEN, bench).answer is Answer.FIXED
    assert verify(SCRIPT, OFTEN, bench, draw=lambda number: planned(["pause"])).answer is Answer.STILL_FAILS


@pytest.mark.parametrize(
    ("script", "needed", "answer", "discoveries"),
    [
        (["kill"], {"power-failure"}, "fixed", [LOST]),
        (["kill"], {"pause"}, "still fails", []),
        (["power-failure"], {"power-failure", "pause"}, "still fails", []),
    ],
)
def test_a_loss_that_needs_a_power_failure_is_new_unless_the_script_has_one(script, needed, answer, discoveries):
    bench, _ = bench_of(lambda trial, kinds: [LOST] * (needed <= set(kinds)))

    def draw(number):
        return planned(["pause", "power-failure"] if number == 0 else ["kill"])

    verification = verify(planned(script), OFTEN, bench, draw=draw)
    assert (verification.answer, [*verification.discoveries]) == (answer, discoveries)


def loses_at_any_crash(trial, kinds):
    return [LOST] * bool({"kill", "power-failure"} & set(kinds))


def crashes_before_the_loss_shows(trial, kinds):
    return [LOST] * ("power-failure" in kinds) + [Signature("crash")] * ("kill" in kinds)


def loses_under_one_seed(trial, kinds):
    return loses_at_any_crash(trial, kinds) * (trial.seed == VARIED_SEEDS + FOR_LOOSE_FAULTS.drawn_period - 1)


def loses_too_rarely_for_the_controls(trial, kinds):
    return loses_under_one_seed(trial, kinds) * ("power-failure" in kinds)


def loses_in_only_some_repetitions(trial, kinds):
    return [LOST] * ("power-failure" in kinds and trial.seed % 2 == (FOR_LOOSE_FAULTS.drawn_period - 1) % 2)


@pytest.mark.parametrize(
    "rule",
    [
        loses_at_any_crash,
        crashes_before_the_loss_shows,
        loses_under_one_seed,
        loses_too_rarely_for_the_controls,
        loses_in_only_some_repetitions,
    ],
)
@pytest.mark.parametrize("kinds", [["power-failure"], ["pause", "power-failure"]])
@pytest.mark.parametrize("form", [planned, storming])
def test_a_loss_stands_against_the_fix_unless_it_is_shown_to_need_the_power_failure(form, kinds, rule):
    def draw(number):
        return form(kinds) if number == 0 else planned(["pause"])

    script = structs.replace(planned(["terminate"]), seed=0)
    verification = verify(script, OFTEN, bench_of(rule)[0], is_related=lambda one: one.signature == LOST, draw=draw)
    assert verification.answer is Answer.STILL_FAILS


def test_variations_and_drawn_trials_have_holds_even_if_the_script_has_none():
    script = structs.replace(SCRIPT, holds=False)
    bench, made = bench_of(never)
    verify(script, OFTEN, bench, draw=lambda number: script)
    holds = {(run.trial.seed >= script.seed + VARIED_SEEDS, run.trial.holds) for run in made}
    assert holds == {(False, False), (True, None)}
