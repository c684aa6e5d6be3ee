"""Attacks the verdict with generated stores: served damage is never a silent pass, and no sound store is INVALID.

Set SEATRIAL_TEST_STORES=5000 to try more than the usual number.
"""

import os

import pytest
from tests.harness.trial.live.generated_store import ACCEPTED, Case, result_of

from seatrial.assumptions import Edition
from seatrial.checkers.problems import OmissionKind

pytestmark = pytest.mark.slow
QUICK = 20
STORES = int(os.environ.get("SEATRIAL_TEST_STORES", "400"))


def complaint_about(case):
    """Return what is wrong with the verdict on a case, or None."""
    result, has_served_damage = result_of(case)
    if crashes := [verdict.reason for verdict in result.verdicts if verdict.crashed]:
        return crashes[0]
    problems = [one.message for one in result.problems.values() if one.signature != ACCEPTED.get(case.accepted)]
    if not has_served_damage:
        return f"a sound store fails: {problems[0]}" if problems else None
    warnings = [one for one in result.warnings if case.edition is Edition.BASE]
    # Only an omission that points at the damage counts. A note on a timestamp does not.
    admissions = [one for one in result.not_tested if one.identity == (OmissionKind.RESTART, "describe")]
    return None if problems or warnings or admissions else "served damage passes silently"


def complaints_about(seeds):
    cases = map(Case.drawn, seeds)
    return [f"{case}: {complaint}" for case in cases if (complaint := complaint_about(case))]


def test_some_generated_stores_get_the_right_verdict():
    assert not complaints_about(range(QUICK))


@pytest.mark.full
@pytest.mark.parametrize("first", range(QUICK, STORES, 100))
def test_many_generated_stores_get_the_right_verdict(first):
    assert not complaints_about(range(first, min(first + 100, STORES)))
