import threading
from dataclasses import replace

import pytest

from seatrial.engine.schedules import Hold, Place, Planner, Schedule, Where
from seatrial.stress import controls
from seatrial.stress.follow_up import follow_up
from seatrial.stress.judging import Standing
from seatrial.stress.observations import judgement_of
from seatrial.stress.result import Phase
from seatrial.stress.runs import Rules, Runner
from seatrial.stress.suites.model import Case, Invocation
from seatrial.stress.tracks import Inquiry, ProgramTracks, Track


@pytest.mark.full
def test_a_variation_that_works_far_more_than_the_failing_run_is_abandoned(project, monkeypatch):
    monkeypatch.setattr(controls, "VARIATION_WORK_MARGIN_S", 0.1)
    project.compile('#include <unistd.h>\nint main(void) { while (!access("busy", F_OK)) getpgid(0); return 1; }')
    case = Case(name="test", invocation=Invocation(arguments=("./test",), directory=str(project.root), environment={}))
    runner = Runner(case, Rules(), threading.Event(), limit_s=600)
    track = Track(case, runner, Planner(1), main_phase=Phase.ORDER, window=1)
    drawn = track.begin()
    (suspect,) = track.add(drawn, runner.run(drawn.schedule))
    inquiry = Inquiry(ProgramTracks([track]), track, suspect)
    assert controls.look_again(inquiry, Schedule(2))
    project.write("busy", "")
    assert controls.look_again(inquiry, Schedule(2)) is None


@pytest.mark.parametrize("may_shrink", [True, False])
def test_a_failure_is_judged_even_if_no_time_remains_to_shrink_it(project, may_shrink):
    case = Case(name="test", invocation=Invocation(arguments=("false",), directory=str(project.root), environment={}))
    runner = Runner(case, Rules(), threading.Event(), limit_s=600)
    track = Track(case, runner, Planner(1), main_phase=Phase.ORDER, window=1)
    drawn = track.begin()
    held = Schedule(1, (Hold(Place(Where.BEFORE_CALL, "futex"), 1, 1000),))
    (suspect,) = track.add(drawn, replace(runner.run(drawn.schedule), schedule=held))
    inquiry = Inquiry(ProgramTracks([track]), track, suspect)
    follow_up(inquiry, lambda: may_shrink)
    assert (judgement_of(inquiry).standing, suspect.is_shrunk) == (Standing.COUNTS, may_shrink)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fails_later", "standing", "runs"), [(True, Standing.COUNTS, 2), (False, Standing.DOUBTED, 5)]
)
def test_one_native_pass_does_not_blame_the_engine(project, fails_later, standing, runs):
    script = "test -d /sys/kernel && test ! -e unlucky"  # The engine has no /sys/kernel.
    invocation = Invocation(arguments=("/bin/sh", "-c", script), directory=str(project.root), environment={})
    case = Case(name="test", invocation=invocation)
    runner = Runner(case, Rules(), threading.Event(), limit_s=600)
    track = Track(case, runner, Planner(1), main_phase=Phase.ORDER, window=1)
    drawn = track.begin()
    (suspect,) = track.add(drawn, runner.run(drawn.schedule))
    track.natives = (runner.run_natively(60, ends_at_deadlock=False),)
    if fails_later:
        project.write("unlucky", "")
    inquiry = Inquiry(ProgramTracks([track]), track, suspect)
    follow_up(inquiry, lambda: True)
    assert (judgement_of(inquiry).standing, len(track.natives)) == (standing, runs)
