"""The pictures of the nodes' logs show what the statuses say."""

from seatrial.checkers.problems import Signature
from seatrial.harness.output.report.indexes import Cut, draw_indexes
from seatrial.harness.output.report.log_panels import log_panels
from seatrial.harness.output.report.summary import Step, Story
from seatrial.history import StatusSample

SECOND = 10**9


def status(second, node, role=None, last=None, committed=None):
    facts = {"role": role, "term": second if role else None, "last_index": last, "commit_index": committed}
    return StatusSample(time_ns=second * SECOND, node=node, group="g", **facts)


STATUSES = [
    *(status(1, 1, "leader", 103, 103), status(1, 2, "follower", 102, 101)),
    *(status(2, 1), status(2, 2, "leader", 102, 101)),
    status(3, 1, "follower", 102, 0),
]


def test_a_line_has_a_gap_while_its_node_is_down_and_a_shorter_log_is_marked():
    chart = draw_indexes(STATUSES, "g", 4 * SECOND, None)
    assert (chart.lowest, chart.highest) == (101, 103)
    assert chart.lanes[1].paths == {
        "last": "M250.00 5.0H500.00M750.00 32.0H1000.00",
        "committed": "M250.00 5.0H500.00M750.00 59.0H1000.00",
    }
    assert (chart.lanes[1].cuts, chart.lanes[2].cuts) == ([Cut(3 * SECOND, 103, 102)], [])
    assert draw_indexes([status(1, 1, "leader")], "g", SECOND, None) is None


def test_a_panel_shows_each_nodes_latest_log():
    steps = (Step(time_ns=SECOND, text="kill node 1", fault=0), Step(time_ns=2 * SECOND, text="an election"))
    first, last = log_panels(STATUSES, "g", Story(signature=Signature("x"), steps=steps, seen_ns=3 * SECOND))
    assert first.indexes == last.indexes == [100, 101, 102, 103]
    assert [(row.entries, row.remark) for row in first.rows] == [
        (["committed"] * 4, "no response"),
        (["committed", "committed", "stored", "absent"], "leader of term 2"),
    ]
    assert last.rows[0].entries == ["stored", "stored", "stored", "absent"]


def test_a_panel_shows_the_end_of_a_log_that_is_far_behind():
    statuses = [status(1, 1, "leader", 44, 43), status(1, 2, "leader", 8, 6)]
    steps = (Step(time_ns=SECOND, text="isolate node 2", fault=0),)
    (panel,) = log_panels(statuses, "g", Story(signature=Signature("x"), steps=steps, seen_ns=SECOND))
    assert panel.indexes == [6, 7, 8, None, 42, 43, 44]
    assert panel.rows[1].entries == ["committed", "stored", "stored", "omitted", "absent", "absent", "absent"]
