"""What the page shows of a moment is what the records say of it."""

from __future__ import annotations

from seatrial.harness.output.view.frame import Ended, commit_rates, faults_at, nodes_at, rates, shades
from seatrial.history import FaultEvent, OpType, StatusSample

S = 1_000_000_000


def said(time_s: int, node: int, role: str | None, error: str | None = None) -> StatusSample:
    return StatusSample(time_ns=time_s * S, node=node, group="kv", role=role, term=time_s, commit_index=5, error=error)


STATUSES = [
    said(1, 1, "leader"),
    said(1, 2, "follower"),
    said(4, 1, None, "down (ended by SIGKILL)"),
    said(5, 2, "leader"),
]
EVENTS = [
    FaultEvent(time_ns=3 * S, type="inject", id=0, fault="kill", description="kill node 1", targets=(1,)),
    FaultEvent(time_ns=6 * S, type="inject", id=1, fault="partition", description="cut node 2 off", targets=(2,)),
    FaultEvent(time_ns=8 * S, type="heal", id=0, fault="kill", description="kill node 1", targets=(1,), bit=True),
    FaultEvent(
        time_ns=9 * S,
        type="heal",
        id=1,
        fault="partition",
        description="",
        targets=(2,),
        evidence={"links": {"2->3": {}}},
    ),
]


def test_a_node_is_what_it_last_said() -> None:
    told = {at: [(one["state"], one["leads"]) for one in nodes_at(STATUSES, at * S, [1, 2, 3])] for at in (2, 4, 5)}
    assert told == {
        2: [("running", ["kv"]), ("running", []), ("silent", [])],
        4: [("down", []), ("running", []), ("silent", [])],
        5: [("down", []), ("running", ["kv"]), ("silent", [])],
    }


def test_faults_under_way_name_their_links_by_evidence_or_by_their_targets() -> None:
    assert [fault["links"] for fault in faults_at(EVENTS, 7 * S, [1, 2, 3])] == [[], [[2, 3]]]
    (unhealed,) = faults_at(EVENTS[1:2], 7 * S, [1, 2, 3])
    assert unhealed["links"] == [[2, 1], [1, 2], [2, 3], [3, 2]] and not unhealed["slows"]
    assert faults_at(EVENTS, 9 * S, [1, 2, 3]) == []
    assert shades(EVENTS, 4 * S, 7 * S) == [(4 * S, 7 * S, "kill node 1"), (6 * S, 7 * S, "cut node 2 off")]


def test_rates_count_what_ended_and_latency_what_was_acknowledged() -> None:
    ended = [Ended(S, OpType.OK, 2_000_000), Ended(S + 1, OpType.OK, 4_000_000), Ended(2 * S, OpType.INFO)]
    told = rates(ended, 0, 4 * S)
    per_bin = S / told["bin_ns"]
    assert sum(told["ok"]) == 2 * per_bin and sum(told["info"]) == per_bin and not sum(told["fail"])
    assert [p99 for p99 in told["p99"] if p99 is not None] == [4.0]
    assert commit_rates([(0, 10), (2 * S, 30)], 0, 3 * S)["ok"] == [10.0] * 8 + [0.0] * 4
