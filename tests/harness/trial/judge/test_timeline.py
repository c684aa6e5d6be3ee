"""An outage is served only if writes continue after the other nodes have noticed it."""

import pytest
from tests.harness.trial.judge.records import on_nodes

from seatrial.harness.trial.judge.timeline import Timeline


@pytest.mark.parametrize(
    ("writes", "second_outage", "is_served"),
    [
        ({11: "ok", 19: "ok"}, 30, True),
        ({11: "ok", 19: "fail"}, 30, False),
        ({11: "fail", 12: "ok"}, 30, False),
        ({12: "ok", 19: "fail"}, 13, True),  # A majority was then away.
        ({9: "ok", 21: "ok"}, 30, False),
    ],
)
def test_the_writes_of_an_outage(writes, second_outage, is_served):
    operations = [(at, 1, "write", at, outcome) for at, outcome in writes.items()]
    run = Timeline(on_nodes(*operations, faults=[("kill", (3,), 10, 20), ("kill", (2,), second_outage, 40)]))
    assert run.has_kept_serving(run.outages[0]) is is_served


def test_only_a_minority_that_is_taken_away_is_an_outage():
    faults = [("kill", (1, 2), 1, 2), ("latency", (1,), 3, 4), ("isolate", (1,), 5, 6)]
    assert [outage.injection.fault for outage in Timeline(on_nodes(faults=faults)).outages] == ["isolate"]
