"""A failed object shrinks to the changes and the episodes that it needs."""

import asyncio

import pytest
from msgspec.structs import replace
from tests.harness.trial.live.carts import Carts, Store, counts_loads, trial_of

from seatrial.api import operation
from seatrial.checkers.answers.sequences import ChangeSequence, Severity, Step
from seatrial.checkers.problems import Signature
from seatrial.harness.trial.shrinking.attempts import Bench
from seatrial.harness.trial.shrinking.sequences import Case, shrink_sequences

STEPS = (Step("create", {}, 1), Step("lock", {}, 1), Step("add", {"price": 700, "wrapped": True}, 2))
CASE = Case(Signature("answer-changed", "describe: items"), ChangeSequence(STEPS, 3), has_lost=None)
TRIAL = trial_of("kill", "terminate", "kill", "kill", objects=9)


def forgets_at_second_load(cart, kind):
    if cart["loads"] == 2:
        cart["items"] = []


@pytest.mark.slow
@pytest.mark.full
def test_a_bug_of_the_second_restart_keeps_both_although_one_shows_another_problem():
    (run,) = shrink_sequences(TRIAL, [CASE], Bench(run=Store(counts_loads, forgets_at_second_load).attempts), "local")
    assert [fault["kind"] for fault in run.trial.plan] == ["terminate", "kill"]
    assert run.trial.only_sequence.changes == (Step("create", {}), Step("add", {"price": 1}, 1))


class Reservations(Carts):
    @operation(arguments={}, expires=True)
    async def reserve_and_renew(self, key):
        await self.copies(key)
        self.store.first_deadlines[key] = asyncio.get_running_loop().time() + 1


class ForgetsRenewals(Store):
    def client_class(self):
        self.first_deadlines = {}
        return Reservations

    def _recover(self, kind):
        for key, deadline_s in self.first_deadlines.items():
            if asyncio.get_running_loop().time() > deadline_s:
                self.replicas[1].pop(key, None)
        self.down = ()


def test_a_bug_that_needs_a_deadline_to_pass_gets_a_longer_outage():
    trial = replace(TRIAL, client=f"{__file__}:Reservations", plan=(TRIAL.plan[0] | {"duration_us": 5000},))
    sequence = ChangeSequence((Step("create", {}), Step("reserve-and-renew", {})), 1)
    case = Case(Signature("answer-changed", "describe is gone"), sequence, has_lost=None)
    (run,) = shrink_sequences(trial, [case], Bench(run=ForgetsRenewals().attempts), "local")
    assert run.trial.plan[0]["duration_us"] > 1_000_000


def test_an_object_that_does_not_fail_again_gives_no_script():
    assert not shrink_sequences(TRIAL, [CASE], Bench(run=Store().attempts), "local")


@pytest.mark.slow
@pytest.mark.parametrize("causes", [["terminate", "kill"], ["kill"]])
def test_a_sequence_that_failed_after_a_kill_gets_the_mildest_fault_that_shows_it(causes):
    store = Store(lambda cart, kind: cart.update(loads=int(kind in causes)))
    sequence = ChangeSequence((Step("create", {}),), 1)
    case = Case(Signature("answer-changed", "describe: loads"), sequence, severity=Severity.CRASH)
    (run,) = shrink_sequences(TRIAL, [case], Bench(run=store.attempts), "local")
    assert [fault["kind"] for fault in run.trial.plan] == causes[:1]


def forgets_unless_payment_is_due(cart, kind):
    if cart["paid"] or not cart["locked"]:
        cart["items"] = []


def test_a_change_is_deleted_once_the_change_that_made_it_necessary_is_gone():
    """The failure needs `pay` only after `lock`. Without `lock`, the store rejects it."""
    steps = (Step("create", {}), Step("add", {"price": 1}), Step("lock", {}), Step("pay", {}))
    case = CASE._replace(sequence=ChangeSequence(steps, 1))
    (run,) = shrink_sequences(TRIAL, [case], Bench(run=Store(forgets_unless_payment_is_due).attempts), "local")
    assert run.trial.only_sequence.changes == steps[:2]
