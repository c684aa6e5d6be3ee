"""The control repeats a run under its own seed and under others, with only the harsh faults replaced."""

import pytest
from tests.harness.trial.shrinking.test_verifying import bench_of, loses_at_any_crash, planned, storming

from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.trial.shrinking.milder_faults import milder_trials
from seatrial.harness.trial.shrinking.script import Script


@pytest.mark.parametrize("form", [planned, storming])
def test_no_control_has_the_harsh_fault(form):
    (failed,) = bench_of(loses_at_any_crash)[0].run([form(["pause", "power-failure"])])
    controls = list(milder_trials(failed.trial, Script.of(failed.trial, failed.events), {"power-failure": "kill"}))
    assert [one.seed - failed.trial.seed for one in controls] == [0, 0, 1]
    for control in controls:
        kinds = {part.name for fault in FaultPlan.from_data(control.plan).faults for part in fault.parts()}
        assert kinds - {"storm"} == {"pause", "kill"}
