"""The stops of a run in its directory."""

from seatrial.checkers.stops import Stop, StopKind
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.run_record import Observations


def test_a_stop_keeps_its_kind_and_an_earlier_release_gives_none(tmp_path):
    run, stop = RunDirectory(tmp_path), Stop(StopKind.NODE_LOST, "cut short", (2,))
    Observations(stops=[stop], unfinished=[stop.text]).store(run)
    assert Observations.load(run).all_stops == [stop]
    run.observations.write_text('{"format": 1, "unfinished": ["cut short"]}')
    assert Observations.load(run).all_stops == [Stop(StopKind.UNSPECIFIED, "cut short")]
