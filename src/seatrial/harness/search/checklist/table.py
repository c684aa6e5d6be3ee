"""The items of the checklist. Each is one row: a scenario, a claim, and the counts that are its evidence."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from seatrial.harness.faults.episodes import Episode, Scope, Setting
from seatrial.harness.faults.generators import plain
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.search.checklist import needs
from seatrial.harness.search.checklist.needs import Need


class ItemName(StrEnum):
    """The items of the checklist, as search.json and their plans name them."""

    REPLICATION = "replication"
    FOLLOWER_DOWN = "follower-down"
    LEADER_KILLED = "leader-killed"
    LEADER_PARTITIONED = "leader-partitioned"
    MINORITY = "minority"
    RESTART = "restart"
    POWER_FAILURE = "power-failure"
    SNAPSHOT = "snapshot"
    MEMBER_REPLACED = "member-replaced"
    QUORUM_LOST = "quorum-lost"
    UNCOMMITTED = "uncommitted"
    LEADER_AND_FOLLOWER = "leader-and-follower"
    THREE_LEADERS = "three-leaders"
    WRITE_FAILED = "write-failed"
    WRITE_CUT_SHORT = "write-cut-short"
    LATE_REPLIES = "late-replies"
    LARGE_VALUE = "large-value"
    STALE_LOG = "stale-log"
    EVEN_SPLIT = "even-split"


@dataclass(frozen=True, slots=True)
class Item:
    """A kind of episode that is not drawn, but gets a trial of its own when a search begins.

    Attributes:
        scenario: What its trial does, in words that follow "the item NAME, which".
        needs: Its evidence. The first need that a run does not meet is the reason why the item was not tested.
        without_absence: Its scenario if no node is away while the others serve.
        workload: The workload that its trial prefers.
        without_state: Its title if the nodes report neither a position nor a digest, so that it can show less.
        without_spare_node: Its title for fewer than three nodes.
        awaits_writes: Whether each fault that lasts until the other nodes have served must have ended that way.
        has_holds: Whether the engine may hold its threads. The first item shows that the system works at all.
        nodes: The number of nodes that it needs, if not the usual one.
    """

    generate: Callable[[Scope], list[Episode]]
    title: str
    needs: Sequence[Need]
    scenario: str = field(kw_only=True)
    without_absence: str = ""
    workload: str = "kv"
    without_state: str = ""
    without_spare_node: str = ""
    awaits_writes: bool = False
    has_holds: bool = True
    nodes: int | None = None

    def title_for(self, setting: Setting) -> str:
        if self.without_state and setting.tells_state is False:
            return self.without_state
        return self.without_spare_node if self.without_spare_node and setting.nodes < 3 else self.title

    def scenario_of(self, plan: FaultPlan) -> str:
        has_absence = any(fault.until for fault in plan.faults)
        return self.without_absence if self.without_absence and not has_absence else self.scenario


# The order of the first tries: first those that find the most bugs for their cost. The plans of the others depend on
# the result of `replication`, and that of `snapshot` also on `follower-down`.
FIRST_TRIES: Final = (
    ItemName.REPLICATION,
    ItemName.LEADER_KILLED,
    ItemName.RESTART,
    ItemName.FOLLOWER_DOWN,
    ItemName.LEADER_PARTITIONED,
    ItemName.POWER_FAILURE,
    ItemName.WRITE_CUT_SHORT,
    ItemName.UNCOMMITTED,
    ItemName.SNAPSHOT,
    ItemName.THREE_LEADERS,
    ItemName.MINORITY,
    ItemName.WRITE_FAILED,
    ItemName.STALE_LOG,
    ItemName.QUORUM_LOST,
    ItemName.LATE_REPLIES,
    ItemName.LEADER_AND_FOLLOWER,
    ItemName.MEMBER_REPLACED,
    ItemName.LARGE_VALUE,
    ItemName.EVEN_SPLIT,
)

# An item's seed follows from its position, so new items come last.
CHECKLIST: Final = {
    ItemName.REPLICATION: Item(
        plain.no_fault,
        "writes reach every node, without a fault",
        [needs.REPLICATED],
        without_state="every node stores or returns the writes, without a fault",
        scenario="writes and reads without any fault",
        has_holds=False,
    ),
    ItemName.FOLLOWER_DOWN: Item(
        plain.follower_down,
        "writes continue while a follower is down, and it catches up",
        [needs.SERVED, needs.CAUGHT_UP],
        scenario="stops a follower during writes, and lets it catch up",
    ),
    ItemName.LEADER_KILLED: Item(
        plain.leader_killed,
        "the leader is killed under load",
        [needs.SERVED, needs.KEPT],
        scenario="kills the leader during writes, and keeps it down until the others serve",
    ),
    ItemName.LEADER_PARTITIONED: Item(
        plain.leader_partitioned,
        "the leader is partitioned, the majority serves, and the leader rejoins",
        [needs.SERVED, needs.CAUGHT_UP],
        scenario="cuts the leader off until the others serve, and lets it rejoin",
    ),
    ItemName.MINORITY: Item(
        plain.minority_written,
        "a minority acknowledges nothing that it cannot keep",
        [needs.WRITTEN_MEANWHILE, needs.MINORITY_SAFE],
        workload="set",
        scenario="cuts the leader off, keeps sending it writes, and lets it rejoin",
    ),
    ItemName.RESTART: Item(
        plain.all_restarted,
        "all nodes restart",
        [needs.RESTARTED, needs.KEPT_BY_ALL],
        scenario="restarts all nodes after a few writes",
    ),
    ItemName.POWER_FAILURE: Item(
        plain.all_without_power,
        "all nodes lose power",
        [needs.RESTARTED, needs.KEPT_BY_ALL],
        scenario="cuts the power of all nodes, which lose what they have not synced",
    ),
    ItemName.SNAPSHOT: Item(
        plain.snapshot_used,
        "a snapshot is taken, sent to a follower that was away, and loaded at a restart",
        [
            needs.LEFT_BEHIND,
            needs.SNAPSHOT_TAKEN,
            needs.SNAPSHOT_SENT,
            needs.FOLLOWER_AWAY,
            needs.RESTARTED,
            needs.KEPT_BY_ALL,
            needs.CONTENTS_SEEN,
        ],
        without_spare_node="a snapshot is taken, and its writes survive a restart",
        scenario="keeps a follower away until it needs a snapshot, lets it return, and restarts the nodes",
        without_absence="writes until there is a snapshot, and restarts all nodes",
    ),
    ItemName.MEMBER_REPLACED: Item(
        plain.member_replaced,
        "a member is replaced",
        [needs.CAUGHT_UP],
        scenario="removes a member, empties it, and adds it again",
    ),
    ItemName.QUORUM_LOST: Item(
        plain.quorum_lost,
        "the quorum is lost and regained",
        [needs.RESUMED, needs.KEPT],
        scenario="kills a majority while clients keep writing, and restarts it",
    ),
    ItemName.UNCOMMITTED: Item(
        plain.leader_killed_with_tail,
        "the leader dies with uncommitted entries",
        [needs.LEFT_IN_DOUBT, needs.RESUMED, needs.KEPT],
        scenario="cuts the leader off, sends it writes that it cannot commit, and kills it",
    ),
    ItemName.LEADER_AND_FOLLOWER: Item(
        plain.leader_and_follower_killed,
        "the leader and a follower fail together",
        [needs.SERVED, needs.RESUMED, needs.KEPT],
        scenario="kills the leader and a follower at once",
    ),
    ItemName.THREE_LEADERS: Item(
        plain.leaders_killed,
        "three leaders fail in quick succession",
        [needs.TAKEN_OVER, needs.RESUMED, needs.KEPT],
        scenario="kills each new leader after its first few writes",
    ),
    ItemName.WRITE_FAILED: Item(
        plain.writes_failed,
        "a write to the log fails, and the node restarts",
        [needs.RESTARTED, needs.KEPT_BY_ALL],
        scenario="fails each node's writes to its files in turn, and restarts all nodes",
    ),
    ItemName.WRITE_CUT_SHORT: Item(
        plain.writes_cut_short,
        "a write to the log is cut short, writes continue, and the node restarts twice",
        [needs.RESTARTED, needs.KEPT_BY_ALL],
        scenario="cuts each node's writes to its files short in turn, and restarts all nodes twice",
    ),
    ItemName.LATE_REPLIES: Item(
        plain.replies_late,
        "replies between nodes are late, while clients write through a follower",
        [needs.WRITTEN_MEANWHILE, needs.TWINS_COMPARED],
        scenario="delays the messages between nodes while all clients use one key",
    ),
    ItemName.LARGE_VALUE: Item(
        plain.large_value_replicated,
        "a value of 2 MiB is replicated or refused",
        [needs.LARGE_VALUE_SEEN],
        scenario="writes a value of 2 MiB, and kills the leader",
    ),
    ItemName.STALE_LOG: Item(
        plain.stale_log_campaigns,
        "a former leader returns with a stale log, just as its successor dies",
        [needs.LEFT_WITH_TAIL, needs.RESUMED, needs.KEPT],
        awaits_writes=True,
        scenario="cuts off a leader with uncommitted writes, and kills its successor just before it returns",
    ),
    ItemName.EVEN_SPLIT: Item(
        plain.split_evenly,
        "four nodes are split in halves, and no acknowledged write is lost",
        [needs.WRITTEN_MEANWHILE, needs.RESUMED, needs.REPLICATED],
        nodes=plain.SPLIT_NODES,
        scenario="splits four nodes into halves, and writes to both",
    ),
}
