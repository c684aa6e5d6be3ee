"""The progress of a search in a log and on a terminal."""

import io
import math
from dataclasses import replace

from tests.harness.search.simulated import BASE, SimulatedPool
from tests.text.screens import terminal

from seatrial.harness.search.present.progress import Progress, Status
from seatrial.harness.search.record.totals import Totals
from seatrial.harness.search.work.accounts import Accounts
from seatrial.harness.search.work.purposes import Drawn
from seatrial.harness.search.work.tasks import Phase, Task
from seatrial.harness.search.work.time_limit import TimeLimit
from seatrial.harness.trial.runners.repeat import Job


def status_at(spent_s, left_s=math.inf):
    running = {Task(BASE, Drawn(0), Phase.DRAWING): Job(BASE, 0)}
    state = {"totals": Totals(trials=2), "accounts": Accounts(TimeLimit(SimulatedPool()), 20), "running": running}
    return Status(spent_s=spent_s, left_s=left_s, findings=["\x1b[2J" + "long " * 20], **state)


def test_a_log_gets_events_and_an_occasional_sign_of_life():
    log = io.StringIO()
    progress = Progress(log)
    progress.note("found it")
    for second in range(70):
        progress.show(status_at(second, 200 - 2 * second))
    progress.close()
    assert log.getvalue().splitlines() == [
        "found it",
        "random trials: 0 of 20 s; at most 3 min left, 2 trials, 1 finding",
        "random trials: 0 of 20 s; at most 80 s left, 2 trials, 1 finding",
    ]


def test_a_trial_that_outlasts_its_budget_is_not_covered_by_the_time_left():
    clock = SimulatedPool()
    status = replace(status_at(0, 60), accounts=Accounts(TimeLimit(clock), 20))
    clock.now_s = 25
    status.accounts.charge(status.running)
    assert status.phases() == ["random trials: finishing the last"]
    assert status.headline().startswith("at most 60 s left after this trial")


def test_a_terminal_gets_the_findings_below_the_headline(monkeypatch):
    with terminal(monkeypatch, columns=30) as (stream, screen):
        progress = Progress(stream)
        progress.show(status_at(1))
        assert screen() == ["2 trials, 1 finding", "random trials: 0 of 20 s", "finding  \\x1b[2Jlong long lon…"]
        progress.close()
