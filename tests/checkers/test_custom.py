"""A user's checker sees the faults that the user asked for."""

import pytest

from seatrial.checkers.base import Evidence, Validity, Verdict
from seatrial.checkers.custom import as_checker
from seatrial.history import FaultEvent, History


@pytest.mark.parametrize("is_class", [False, True])
@pytest.mark.parametrize(("origin", "kinds"), [(None, ["pause"]), ({"handwritten": True}, ["storm", "pause"])])
def test_only_a_storm_of_the_users_own_plan_is_listed_as_a_fault(is_class, origin, kinds):
    storm, pause = {"id": 0, "fault": "storm"}, {"id": 1, "fault": "pause", "targets": (2,)}
    faults = [
        FaultEvent(time_ns=1, type="inject", description="", evidence=origin, **storm),
        FaultEvent(time_ns=2, type="inject", description="", **pause),
        FaultEvent(time_ns=3, type="heal", description="", **pause),
        FaultEvent(time_ns=4, type="heal", description="", **storm),
    ]
    seen = []

    def function(run):
        seen.extend(event.fault for event in run.faults)

    class Class:
        name = "mine"

        def check(self, evidence):
            function(evidence)
            return Verdict(checker=self.name, validity=Validity.VALID)

    as_checker(Class if is_class else function).check(Evidence(history=History(), faults=faults))
    assert seen == kinds + kinds[::-1]
