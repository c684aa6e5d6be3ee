"""A second Ctrl-C is raised wherever the harness is, also while it writes an event down."""

import pytest

from seatrial.env import RealClock
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.stored_run import check_run
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.workloads.base import Completion, Request
from seatrial.harness.workloads.recorder import Recorder
from seatrial.history import OpType, to_json


def test_nothing_is_written_behind_an_event_that_was_not():
    written = []

    def sink(op):
        if op.index == 1:
            raise KeyboardInterrupt
        written.append(op.index)

    recorder = Recorder(RealClock(), sink)
    recorder.invoke(0, Request("read", "kv.1"))
    with pytest.raises(KeyboardInterrupt):
        recorder.invoke(1, Request("read", "kv.1"))
    recorder.complete(0, Completion(type=OpType.INFO))
    assert written == [0]


@pytest.mark.parametrize(("missing", "validity"), [(2, "UNKNOWN"), (6, "INVALID")])
def test_a_stored_history_with_a_gap_is_judged_up_to_there(tmp_path, missing, validity):
    run, recorder = RunDirectory(tmp_path), Recorder(RealClock())
    Trial(workloads=("kv",), seed=1).save(run.trial)
    for f, value in [("write", 1), ("write", 2), ("read", 1), ("read", 2)]:
        recorder.invoke(0, Request(f, "kv.1", value))
        recorder.complete(0, Completion(type=OpType.OK, value=value))
    run.history.write_text("".join(f"{to_json(op)}\n" for op in recorder.history if op.index != missing))
    assert check_run(run)["validity"] == validity
