"""A run that is cut short while it waits has already stored the difference that it is waiting about."""

import asyncio
from contextlib import suppress

import pytest
from tests.harness.trial.live.carts import Store, counts_loads, trial_of

from seatrial.checkers.answers.log import TwinsEnded
from seatrial.checkers.problems import Signature
from seatrial.env import RealClock
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.search.cut_runs import result_if_damaged
from seatrial.harness.search.work.time_limit import TimeLimit
from seatrial.harness.trial.judge.seen_damage import AnswersFile, operations_in, seen_damage
from seatrial.harness.trial.live.operations_check import OperationsCheck
from seatrial.harness.trial.runners.repeat import Job
from seatrial.history import MalformedRecord


class Cut(Exception):
    pass


def run_until_first_long_wait(store, run, seconds=1.5):
    records = []  # The simulator allows no files.

    class Storing(OperationsCheck):
        async def check(self, *, is_final=False):
            self.store_differences(records.append)
            try:
                await asyncio.wait_for(super().check(is_final=is_final), seconds)
            except TimeoutError:
                raise Cut from None

    store.check_class = Storing
    try:
        store.run(trial_of("kill", objects=3))
    finally:
        file = AnswersFile(run)
        for record in records:
            file.write(record)


def test_a_difference_is_stored_before_the_wait_that_would_confirm_it(tmp_path):
    run = RunDirectory(tmp_path)
    with pytest.raises(Cut):
        run_until_first_long_wait(Store(counts_loads), run)
    assert "loads differs (0 and 1)" in seen_damage(run)
    assert not seen_damage(run, [Signature("answer-changed", "describe: loads", "create")])
    run.answers.write_bytes(run.answers.read_bytes() + b'{"type": "read')
    assert seen_damage(run)
    run.answers.write_bytes(run.answers.read_bytes() + b"\n")
    with pytest.raises(MalformedRecord, match=r"answers\.jsonl"):
        seen_damage(run)


def test_the_entries_that_only_stored_logs_have_are_converted(tmp_path):
    run = RunDirectory(tmp_path)
    for_queue = '{"type": "twinned", "key": "n3", "original": "n2", "is_for_queue": true}'
    run.answers.write_text(f'{{}}\n{for_queue}\n{{"type": "controlled", "keys": ["n2"]}}\n')
    assert [*operations_in(run).log] == [TwinsEnded(is_complete=True, keys=("n2",))]


@pytest.mark.parametrize(("is_confirmed", "validity"), [(False, "UNKNOWN"), (True, "INVALID")])
def test_a_cohort_that_the_time_limit_has_ended_fails_if_it_had_confirmed_damage(is_confirmed, validity, tmp_path):
    store, trial, run = Store(counts_loads), trial_of("kill", objects=3), RunDirectory(tmp_path / "seed-1")
    run.root.mkdir()
    trial.save(run.trial)
    run.history.touch()
    with suppress(Cut):
        run_until_first_long_wait(store, run, 1000 if is_confirmed else 1.5)
    summary = result_if_damaged(Job(trial, 1), tmp_path, [], TimeLimit(RealClock())).summary
    assert (summary.validity, run.verdict.exists()) == (validity, is_confirmed)
    assert summary.doubts  # Even if its damage is accepted, it is no pass.


def test_a_run_without_a_difference_stores_nothing(tmp_path):
    run_until_first_long_wait(Store(), run := RunDirectory(tmp_path), 1000)
    assert not (run.answers.exists() or seen_damage(run))
