"""Generated pairs of bugs: a wrong fix of the first is not fixed, and its right fix never fails for the second.

Set SEATRIAL_TEST_FIXES to test more seeds of each.
"""

import os
import random
from collections import Counter
from itertools import combinations, count

import pytest
from tests.harness.trial.shrinking.pretend import LOST

from seatrial.checkers.problems import Problem, Signature
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.shrinking.attempts import Attempt, Bench
from seatrial.harness.trial.shrinking.other_findings import Share
from seatrial.harness.trial.shrinking.reproduction import measure
from seatrial.harness.trial.shrinking.verifying import verify

SEEDS = int(os.environ.get("SEATRIAL_TEST_FIXES", 10))
SCRIPT = Trial(environment="local")
OTHER = Signature("nonlinearizable")  # A search counts it towards the rate of a lost write.


def bench_of(chances, rng):
    """Return a build on which each bug gives its signatures with its chance. The first that does hides the others."""

    def run(trial):
        signatures = next((signatures for chance, signatures in chances if rng.random() < chance), ())
        problems = tuple(Problem(signature=one, message="m") for one in signatures)
        return Attempt(trial, RunSummary(validity="INVALID" if problems else "VALID", problems=problems))

    runs = count()
    return Bench(run=lambda trials: [*map(run, trials)], has_time=lambda: next(runs) < 2000)


def is_own(problem):
    return problem.signature != OTHER


def answers(old, new, *, has_old_build=True):
    def answer(seed):
        rng = random.Random(seed)
        old_build = bench_of(old, rng)
        before = measure(SCRIPT, LOST.recurs_as, old_build).without(OTHER.__eq__)

        def run_old(so_far):
            return so_far.with_run(*old_build.run([SCRIPT]), is_own) if has_old_build else so_far

        return verify(SCRIPT, before, bench_of(new, rng), counts=is_own, run_old=run_old).answer

    return Counter(map(answer, range(SEEDS)))


@pytest.mark.parametrize(("these", "others"), [((3, 4), (1, 5)), ((0, 3), (2, 2)), ((5, 5), (0, 4)), ((1, 2), (0, 0))])
def test_the_chance_is_that_of_the_definition(these, others):
    placements = list(combinations(range(these[1] + others[1]), these[0] + others[0]))
    as_many = [places for places in placements if sum(place < these[1] for place in places) >= these[0]]
    assert Share(*these).chance_of_exceeding(Share(*others)) == pytest.approx(len(as_many) / len(placements))


@pytest.mark.slow
@pytest.mark.parametrize("other", [0.1, 0.3, 0.5])
@pytest.mark.parametrize("own", [0.3, 1.0])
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
    ],
    ids=["no change", "the other is fixed", "moved", "half moved", "rare and moved", "added to it", "half hidden"],
)
def test_a_wrong_fix_is_not_fixed(old, new, has_old_build):
    """A comparison of two rates can err, most of all if the old build has had only the runs of its search."""
    found = answers(old, new, has_old_build=has_old_build)
    assert found["fixed"] <= (0.02 if has_old_build else 0.1) * SEEDS, found


@pytest.mark.slow
def test_a_bug_that_has_moved_in_a_third_of_the_runs_is_rarely_fixed():
    assert answers([(1.0, [LOST])], [(0.3, [OTHER])])["fixed"] <= 0.2 * SEEDS


@pytest.mark.parametrize("has_old_build", [True, False])
def test_a_script_that_always_meets_the_other_finding_cannot_tell(has_old_build):
    assert answers([(1.0, [LOST, OTHER])], [(1.0, [OTHER])], has_old_build=has_old_build).keys() == {"cannot tell"}
