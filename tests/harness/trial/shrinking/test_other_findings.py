"""Generated pairs of bugs: a wrong fix of the first is not fixed, and its right fix never fails for the second.

Set SEATRIAL_TEST_FIXES to test more seeds of each.
"""

import os
import random
from collections import Counter
from itertools import combinations

import pytest
from tests.harness.trial.shrinking.pretend import LOST

from seatrial.checkers.problems import Problem, Signature
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.shrinking.attempts import Attempt, Bench
from seatrial.harness.trial.shrinking.other_findings import Share
from seatrial.harness.trial.shrinking.reproduction import measure
from seatrial.harness.trial.shrinking.verifying import VARIED_SEEDS, variation_of, verify

SEEDS = int(os.environ.get("SEATRIAL_TEST_FIXES", 10))
SCRIPT = Trial(environment="local")
OTHER = Signature("nonlinearizable")  # A search counts it towards the rate of a lost write.


def bench_of(chances, rng, in_variations=None, runs_max=2000):
    """Return a build on which each bug gives its signatures with its chance. The first that does hides the others."""

    def run(trial):
        bugs = in_variations if in_variations and trial.seed >= VARIED_SEEDS else chances
        signatures = next((signatures for chance, signatures in bugs if rng.random() < chance), ())
        made.append(trial)
        problems = tuple(Problem(signature=one, message="m") for one in signatures)
        return Attempt(trial, RunSummary(validity="INVALID" if problems else "VALID", problems=problems))

    made = []
    return Bench(run=lambda trials: [*map(run, trials)], has_time=lambda: len(made) < runs_max)


def is_own(problem):
    return problem.signature != OTHER


def is_related(problem):
    return True


class OldBuild:
    def __init__(self, bench):
        self.bench = bench

    def run_script(self, so_far):
        return so_far.with_run(*self.bench.run([SCRIPT]), is_own)

    def run_variations(self, so_far):
        return so_far.with_run(*self.bench.run([variation_of(SCRIPT, so_far.runs)]), is_related)


def verified(seed, old, new, *, has_old_build=True, old_varied=None, new_varied=None, runs_max=2000):
    rng = random.Random(seed)
    old_bench, new_bench = bench_of(old, rng, old_varied), bench_of(new, rng, new_varied, runs_max)
    before = measure(SCRIPT, LOST.recurs_as, old_bench).without(OTHER.__eq__)
    old_build = OldBuild(old_bench) if has_old_build else None
    return verify(SCRIPT, before, new_bench, counts=is_own, is_related=is_related, old=old_build)


def answers(old, new, **options):
    return Counter(verified(seed, old, new, **options).answer for seed in range(SEEDS))


@pytest.mark.parametrize(("these", "others"), [((3, 4), (1, 5)), ((0, 3), (2, 2)), ((5, 5), (0, 4)), ((1, 2), (0, 0))])
def test_the_chance_is_that_of_the_definition(these, others):
    placements = list(combinations(range(these[1] + others[1]), these[0] + others[0]))
    as_many = [places for places in placements if sum(place < these[1] for place in places) >= these[0]]
    assert Share(*these).chance_of_exceeding(Share(*others)) == pytest.approx(len(as_many) / len(placements))


@pytest.mark.slow
@pytest.mark.parametrize("other", [0.1, 0.3, 0.5])
@pytest.mark.parametrize("own", [0.3, 1.0])
@pytest.mark.full
def test_a_right_fix_is_mostly_fixed_and_never_still_fails(own, other):
    found = answers([(other, [OTHER]), (own, [LOST])], [(other, [OTHER])])
    assert not found["still fails"] and found["fixed"] >= 0.8 * SEEDS, found


@pytest.mark.slow
@pytest.mark.parametrize("has_old_build", [True, False])
@pytest.mark.parametrize(
    ("old", "new"),
    [
        ([(0.6, [OTHER]), (0.15, [LOST])], [(0.6, [OTHER]), (0.15, [LOST])]),
        ([(0.6, [OTHER]), (0.15, [LOST])], [(0.15, [LOST])]),
        ([(1.0, [LOST])], [(1.0, [OTHER])]),
        ([(0.5, [LOST])], [(0.5, [OTHER])]),
        ([(0.2, [LOST])], [(0.2, [OTHER])]),
        ([(0.2, [OTHER]), (0.8, [LOST])], [(0.2, [OTHER]), (0.8, [OTHER])]),
        ([(0.4, [LOST, OTHER])], [(0.4, [OTHER])]),
        ([(0.3, [OTHER]), (0.3, [LOST])], [(0.3, [OTHER]), (0.3, [OTHER])]),
        ([(1.0, [LOST])], [(0.3, [OTHER])]),
    ],
    ids=[
        "no change",
        "the other is fixed",
        "moved",
        "half moved",
        "rare and moved",
        "added to it",
        "half hidden",
        "a little added to it",
        "a third is left",
    ],
)
@pytest.mark.full
def test_a_wrong_fix_is_not_fixed(old, new, has_old_build):
    """A comparison of two rates errs in a few of a hundred cases."""
    found = answers(old, new, has_old_build=has_old_build)
    assert found["fixed"] <= 0.1 * SEEDS, found


@pytest.mark.slow
@pytest.mark.parametrize("has_old_build", [True, False])
def test_a_fix_that_leaves_the_bug_in_a_third_of_the_variations_is_not_fixed(has_old_build):
    found = answers([(1.0, [LOST])], [], new_varied=[(0.3, [OTHER])], has_old_build=has_old_build)
    assert found["fixed"] <= 0.1 * SEEDS, found


@pytest.mark.slow
def test_a_right_fix_is_fixed_if_the_old_variations_met_the_other_finding_too():
    in_variations = {"old_varied": [(0.3, [OTHER]), (1.0, [LOST])], "new_varied": [(0.3, [OTHER])]}
    assert answers([(1.0, [LOST])], [], **in_variations)["fixed"] >= 0.8 * SEEDS


@pytest.mark.slow
@pytest.mark.parametrize(("new", "new_varied"), [([(0.5, [OTHER])], None), ([], [(0.5, [OTHER])])])
def test_a_comparison_that_needs_the_missing_old_build_is_reported(new, new_varied):
    evidence = verified(1, [(1.0, [LOST])], new, new_varied=new_varied, has_old_build=False)
    assert evidence.answer == "cannot tell" and "the old build has too few" in evidence.describe()


@pytest.mark.slow
def test_the_end_of_the_budget_leaves_most_right_fixes_fixed_and_the_wrong_ones_not():
    old = [(0.3, [OTHER]), (0.6, [LOST])]
    assert answers(old, [(0.3, [OTHER])], runs_max=60)["fixed"] >= 0.8 * SEEDS
    assert answers(old, [(0.3, [OTHER]), (0.6, [OTHER])], runs_max=60)["fixed"] <= 0.1 * SEEDS


@pytest.mark.parametrize("has_old_build", [True, False])
def test_a_script_that_always_meets_the_other_finding_cannot_tell(has_old_build):
    assert answers([(1.0, [LOST, OTHER])], [(1.0, [OTHER])], has_old_build=has_old_build).keys() == {"cannot tell"}
