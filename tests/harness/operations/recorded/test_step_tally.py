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


def send(tally, key, call, error=None):
    with suppress(Failed, TimeoutError), tally.changing(key, call):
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


def test_a_step_that_reached_no_node_is_not_refused(tally):
    send(tally, "n2", CREATE, Failed("not connected", reconnect=True))
    assert tally.steps() == []
