"""What is found in the beginning of a run may end it, so it has to be a violation of the whole run."""

from __future__ import annotations

from seatrial.checkers.online import KEPT
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.live.online_check import RecentRecordsCheck
from seatrial.harness.trial.settings.model import Trial

PARTS = 25


def assert_no_violation_in_a_beginning(run: RunDirectory) -> None:
    """Of a run that is valid; also where little is kept, as of a long one."""
    ops, statuses = list(run.load_history()), run.load_statuses()
    assert ops
    for kept in (KEPT, 40):
        watch = RecentRecordsCheck.of(Trial.load(run.trial), kept)
        assert watch.watched
        for part in range(PARTS):
            new = [whole[len(whole) * part // PARTS : len(whole) * (part + 1) // PARTS] for whole in (ops, statuses)]
            assert watch.add_records(*new) == "", (kept, part)
