"""A change that is answered with 202 has taken effect once the read's `settles_within` has passed.

Set SEATRIAL_TEST_STORES=5000 to try more generated stores than usual.
"""

import os
from dataclasses import replace

import pytest
from tests.checkers.answers.logs import Log, rows
from tests.harness.trial.live.generated_store import now, record_of
from tests.harness.trial.live.http_store import Documents
from tests.harness.trial.live.queue_store import QueueCase, QueueStore, verdict_of
from tests.harness.trial.live.test_declared_stores import case_of

from seatrial.checkers.answers.experiments import SWEEP_S
from seatrial.checkers.answers.log import Change, Declaration
from seatrial.checkers.answers.proposals import all_lines
from seatrial.checkers.operations import Operations
from seatrial.harness.trial.judge.checking import Checks, judge

STORES = int(os.environ.get("SEATRIAL_TEST_STORES", "40"))
SLICE = 20


def result_of(store):
    return judge(record_of(store), Checks())


def complaints_about(case):
    store = QueueStore(case)
    verdict = verdict_of(result_of(store))
    if (store.has_served_damage and verdict != "INVALID") or (not case.damage and verdict != "VALID"):
        yield f"{verdict}: {case}"
    if (verdict := verdict_of(result_of(QueueStore(replace(case, settles_within=0))))) != "UNKNOWN":
        yield f"{verdict} without the key: {case}"


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("first", range(0, STORES, SLICE))
@pytest.mark.sampled(1)
def test_generated_stores_get_the_right_verdict_with_the_key_and_none_without_it(first):
    cases = map(QueueCase.drawn, range(first, first + SLICE))
    assert not [complaint for case in cases for complaint in complaints_about(case)]


@pytest.mark.parametrize("has_key", [False, True])
@pytest.mark.parametrize(("damage", "verdict"), [("", "VALID"), ("loses-row", "INVALID")])
def test_a_compaction_must_not_lose_data(has_key, damage, verdict):
    result = result_of(QueueStore(QueueCase(damage=damage, has_key=has_key, settles_within=1, objects=None)))
    assert verdict_of(result) == verdict
    assert all("202 was returned for maintain" in one.message for one in result.problems.values())


@pytest.mark.parametrize(("damage", "verdict"), [("", "VALID"), ("replays", "INVALID")])
def test_a_restart_must_not_run_a_purge_again(damage, verdict):
    case = QueueCase(damage=damage, work="ages", work_s=0.01, row_age_s=1.2, settles_within=0.2, objects=3)
    assert verdict_of(result_of(QueueStore(case))) == verdict


def test_a_run_without_the_key_names_the_line_for_each_read():
    result = result_of(QueueStore(QueueCase(has_listing=True, objects=None)))
    (doubt,) = (one.text for one in result.doubts if one.subject == "operations")
    assert "add [operations.describe] settles_within = N and [operations.names] settles_within = N" in doubt


def test_without_the_key_an_object_that_got_no_202_is_still_compared():
    log = Log()
    log.queue("create", "n2")
    log.change("create", "n3")
    log.read({"n2": rows(1), "n3": rows(1)})
    log.fault()
    log.check({"n2": None, "n3": None})
    assert [one.question.key for one in log.comparison.decisions.suspects()] == ["n3"]


@pytest.mark.parametrize(("before_fault_s", "after_fault_s", "binds"), [(1, 0, False), (1, 2, True), (3, 0, True)])
def test_the_time_of_a_change_that_has_met_a_fault_starts_again(before_fault_s, after_fault_s, binds):
    log = Log(Declaration(name="get", reads=True, settles_within=2))
    log.queue("add", "n2")
    log.wait(before_fault_s)
    log.fault()
    log.wait(10)
    log.check({"n2": rows()})
    log.wait(after_fault_s)
    log.check({"n2": rows()})
    log.fault()
    log.check({"n2": rows(1)})
    assert bool(log.suspects) == binds


@pytest.mark.parametrize(("queue_s", "seconds"), [(0.01, 1), (2.5, 3)])
def test_doctor_suggests_a_time_with_which_the_store_passes(queue_s, seconds):
    record = record_of(Documents(case_of(watch_s=SWEEP_S), queue_s))
    (line,) = all_lines(Operations(record.observed.claims.operations).comparison)
    assert str(line) == f"[operations.describe] settles_within = {seconds}"
    assert verdict_of(result_of(Documents(case_of(), queue_s, settles_within=seconds))) == "VALID"


@pytest.mark.slow
@pytest.mark.parametrize(("damage", "verdict"), [("", "VALID"), ("loses-row", "INVALID")])
def test_a_cohort_does_not_flood_a_queue(damage, verdict):
    class Serial(Documents):
        """Applies one change in 0.1 s."""

        async def change(self, name, client, key, value):
            due = max([now(), *(entry[0] for entry in self.queue[-1:])]) + 0.1
            self.queue.append((due, key, "row"))
            return {"http_status": 202}

    assert verdict_of(result_of(Serial(case_of(damage, objects=6), settles_within=3))) == verdict


def test_a_generous_time_costs_a_cohort_no_changes():
    def changes_with(settles_within):
        record = record_of(Documents(case_of(), 0.01, settles_within=settles_within))
        return sum(isinstance(entry, Change) for entry in record.observed.claims.operations.log)

    assert changes_with(20) == changes_with(1)
