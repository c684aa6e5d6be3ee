"""The blocks that failing runs reach more often than passing ones get Ochiai's coefficient."""

import math

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from seatrial.checkers.problems import Signature
from seatrial.harness.environments.exact.coverage import Block, Coverage, ProgramCoverage
from seatrial.harness.environments.exact.trial.contrast import Contrast

LOST, STALE, HANG = map(Signature, ("lost-write", "nonlinearizable", "no-recovery"))
runs = st.lists(st.tuples(st.sets(st.sampled_from([LOST, STALE, HANG])), st.sets(st.integers(0, 4))), max_size=9)


@settings(max_examples=40)
@given(runs)
def test_the_scores_are_those_of_the_definition(runs):
    contrast = Contrast()
    for signatures, offsets in runs:
        program = ProgramCoverage(hash="store", path="", blocks=5, reached=dict.fromkeys(offsets, 0))
        contrast.add(signatures, Coverage(programs=[program]))
    failing = [offsets for signatures, offsets in runs if signatures & {LOST, STALE}]
    passing = [offsets for signatures, offsets in runs if not signatures]
    expected = {}
    for offset in range(5) if failing and passing else ():
        failed, passed = (sum(offset in offsets for offsets in group) for group in (failing, passing))
        if failed / len(failing) > passed / len(passing):
            expected[Block("store", offset)] = math.sqrt(failed / len(failing) * failed / (failed + passed))
    assert contrast.scores(LOST) == pytest.approx(expected)
