"""A fault during which the clients were mostly idle does not count as tested."""

from dataclasses import replace

from tests.harness.trial.judge.records import (
    BOTH,
    TRIAL,
    assert_unknown,
    check_assumptions,
    fault,
    history,
    judged,
    load,
)

from seatrial.checkers.base import Evidence, Validity
from seatrial.harness.trial.judge.verdict import claims_of
from seatrial.history import History


def test_a_kind_must_take_effect_once_while_the_clients_are_sending():
    idle_under_pause = load([*range(7), *range(14, 20)])
    assert_unknown(judged(idle_under_pause), "the clients were idle during every pause")
    assert judged(idle_under_pause, [*BOTH, *fault("pause", 2, 15, 17)]).validity is Validity.VALID


def test_the_clients_may_be_idle_for_less_than_half_of_a_fault():
    assert judged(load([*range(8), *range(10, 20)])).validity is Validity.VALID


def test_clients_that_stop_for_good_are_idle():
    assert "the clients were idle during every pause" in judged(load(range(5))).reason


def test_a_client_that_waits_for_a_response_is_not_idle():
    others = list(history(*load(range(5))))
    ops = History(replace(op, index=index) for index, op in enumerate([replace(others[0], client=99), *others]))
    assert "idle" not in check_assumptions(claims_of(TRIAL), Evidence(history=ops, faults=BOTH)).reason
