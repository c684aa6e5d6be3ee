"""The log's entries decide what an object must still answer."""

import pytest

from seatrial.checkers.answers.log import Change, Declaration, Faulted, RunSettings, Sent
from seatrial.checkers.answers.objects import Objects
from seatrial.checkers.answers.sequences import Step


@pytest.mark.parametrize(
    ("deferred", "is_graceful", "may_fall"), [(True, False, True), (True, True, False), (False, False, False)]
)
def test_a_counter_may_fall_only_if_a_crash_follows_a_deferred_change(deferred, is_graceful, may_fall):
    objects = Objects(RunSettings(declared={}))
    objects.add_change(Change("view", "n2"), Declaration(name="view", deferred=deferred), 1)
    objects.add_fault(Faulted(1, is_graceful), 2)
    assert objects.was_reset("n2") == may_fall


def test_a_rejected_change_of_a_cohort_may_alter_the_answer():
    objects = Objects(RunSettings(declared={}))
    objects.add_step(Sent("n2", Step("pay", {})), Declaration(name="pay"), 5)
    assert [objects.is_unchanged_since("n2", position) for position in (4, 6)] == [False, True]
