from contextlib import suppress

import pytest

from seatrial.checkers.replays import ReplayedStep
from seatrial.harness.operations.recorded.http_slices import Rules, http_slices_of
from seatrial.harness.operations.recorded.step_tally import StepTally
from seatrial.harness.operations.sources import Call
from seatrial.harness.workloads.user_client import Failed

CREATE, OTHER = Call("PUT /{key}", {}), Call("POST /{key}/seal", {})
UPDATE, REJECTED = (Call("PUT /{key}", {"body": body}) for body in ("second", "bad"))


@pytest.fixture
def tally(recording):
    rows = [("", 200), ("bad", 400), ("second", 200)]
    path = recording("http", [{"method": "PUT", "path": "/a", "body": body, "status": status} for body, status in rows])
    return StepTally(http_slices_of(path, Rules(("/{key}",))).library)


def send(tally, key, call, error=None, node=1):
    with suppress(Failed, TimeoutError), tally.changing(key, call, node):
        if error:
            raise error


def test_a_refused_step_is_told_apart_from_an_accepted_one_of_its_kind(tally):
    for key, error in (("n2", "HTTP 503"), ("n3", "HTTP 412 on n3"), ("n4", "HTTP 412 on n4")):
        send(tally, key, CREATE)
        send(tally, key, REJECTED, Failed("HTTP 400"))
        send(tally, key, UPDATE, Failed(error))
    assert tally.steps() == [
        ReplayedStep("PUT /{key}", 2, accepted=3),
        ReplayedStep("PUT /{key}", 4, refused=3, refused_in_order=3, error="HTTP 412 on n3"),
    ]
    send(tally, "n4", UPDATE)
    assert tally.steps()[-1] == ReplayedStep("PUT /{key}", 4, accepted=1)


@pytest.mark.parametrize(
    "before", [[], [(CREATE, None), (OTHER, None)], [(CREATE, None), (OTHER, TimeoutError())], [(CREATE, Failed("no"))]]
)
def test_a_refusal_after_other_changes_than_the_recorded_ones_is_not_in_order(tally, before):
    for call, error in (*before, (UPDATE, Failed("HTTP 409"))):
        send(tally, "n2", call, error)
    assert tally.steps()[-1] == ReplayedStep("PUT /{key}", 4, refused=1, error="HTTP 409")


def test_a_refusal_is_in_order_although_the_replay_has_accepted_a_step_that_the_recording_rejected(tally):
    for call, error in ((CREATE, None), (REJECTED, None), (UPDATE, Failed("HTTP 412"))):
        send(tally, "n2", call, error)
    assert tally.steps()[-1].refused_in_order == 1


def test_a_refusal_by_a_node_that_accepts_no_changes_is_not_in_order(tally):
    send(tally, "n2", CREATE)
    send(tally, "n2", UPDATE, Failed("HTTP 503"), node=2)
    assert tally.steps()[-1] == ReplayedStep("PUT /{key}", 4, refused=1, error="HTTP 503")


def test_a_refusal_is_in_order_only_for_an_object_that_has_met_no_fault(tally):
    send(tally, "before", CREATE)
    tally.note_health(is_healthy=False)
    send(tally, "during", CREATE)
    send(tally, "during", UPDATE, Failed("HTTP 503"))
    tally.note_health(is_healthy=True)
    send(tally, "after", CREATE)
    for key in ("before", "during", "after"):
        send(tally, key, UPDATE, Failed("HTTP 404"))
    assert tally.steps()[-1] == ReplayedStep("PUT /{key}", 4, refused=4, refused_in_order=1, error="HTTP 404")


def test_a_refusal_is_not_in_order_while_an_earlier_change_is_in_a_queue(recording):
    path = recording("http", [{"method": "PUT", "path": "/a", "body": body, "status": 202} for body in ("", "second")])
    tally = StepTally(http_slices_of(path, Rules(("/{key}",))).library, is_queued=lambda key: key == "queued")
    for key in ("queued", "done"):
        send(tally, key, CREATE)
        send(tally, key, UPDATE, Failed("HTTP 404"))
    assert tally.steps()[-1] == ReplayedStep("PUT /{key}", 3, refused=2, refused_in_order=1, error="HTTP 404")


def test_a_step_that_reached_no_node_is_not_refused(tally):
    send(tally, "n2", CREATE, Failed("not connected", reconnect=True))
    assert tally.steps() == []
