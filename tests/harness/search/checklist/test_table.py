"""Each item has a row, whose title says no more than the cluster can show."""

from seatrial.harness.faults.episodes import Setting
from seatrial.harness.search.checklist.table import CHECKLIST, ItemName


def test_every_item_has_a_row_with_evidence():
    assert [name for name, item in CHECKLIST.items() if item.needs] == list(ItemName)


def test_a_small_cluster_or_a_lack_of_statuses_changes_a_title():
    def title(name, nodes=3, **fields):
        return CHECKLIST[name].title_for(Setting(nodes=nodes, duration_range_us=(1, 2), **fields))

    assert "follower" in title("snapshot") and "follower" not in title("snapshot", nodes=1)
    assert "reach" in title("replication") and "reach" not in title("replication", tells_state=False)
