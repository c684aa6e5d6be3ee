"""The one table of the kinds of episode, from which `run`, `search` and pytest draw.

A new kind needs a generator in `generators/`, and a row here.

Invariant: an episode has only the requested faults, and a fault that was requested with a target has that target.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final

from seatrial.env import Rng
from seatrial.harness.faults.episodes import Composer, Episode, Scope, Setting, name_of
from seatrial.harness.faults.generators import plain
from seatrial.harness.faults.generators.absences import draw_absence, draw_lapse
from seatrial.harness.faults.generators.background import draw_background
from seatrial.harness.faults.generators.chains import draw_chain
from seatrial.harness.faults.generators.contention import draw_contention
from seatrial.harness.faults.generators.interruptions import draw_interruptions
from seatrial.harness.faults.generators.members import draw_lost_member
from seatrial.harness.faults.generators.minorities import draw_minority
from seatrial.harness.faults.generators.mixed import draw_mixed
from seatrial.harness.faults.generators.obligations import PURPOSE as OBLIGATION
from seatrial.harness.faults.generators.obligations import draw_obligation, obligations_of
from seatrial.harness.faults.generators.storms import draw_storm, draw_succession
from seatrial.harness.faults.generators.tails import draw_tail
from seatrial.inputs.suggestions import unknown_name_message


@dataclass(frozen=True, slots=True)
class Generator:
    """One kind of episode.

    Attributes:
        purpose: Its name, which a plan stores with each episode.
        generate: Returns a random episode, or None if the scope allows none. That must not depend on chance.
        run: Its weight in the time that a plan of `run` has left after the obligations.
        search: Its weight in the number of a search's episodes.
        cost: Its typical CPU time, relative to the other kinds.
    """

    purpose: str
    generate: Callable[[Scope, Rng], Episode | None]
    run: int
    search: int
    cost: int

    def draw(self, scope: Scope, rng: Rng) -> Episode | None:
        episode = self.generate(scope, rng)
        return episode and replace(episode, purpose=self.purpose)


MIXED: Final = Generator("mixed", draw_mixed, run=1, search=4, cost=1)
# A plan has its episodes in this order. Those that leave much data come last, because it slows the others down.
# A new weight for `run` changes the plan of every seed.
GENERATORS: Final = (
    Generator("contention", draw_contention, run=0, search=2, cost=6),
    Generator("storm", draw_storm, run=3, search=12, cost=3),
    Generator("succession", draw_succession, run=0, search=8, cost=2),
    Generator("chain", draw_chain, run=0, search=10, cost=1),
    Generator("interruption", draw_interruptions, run=0, search=8, cost=3),
    Generator("background", draw_background, run=0, search=10, cost=3),
    MIXED,
    Generator(OBLIGATION, draw_obligation, run=0, search=2, cost=2),
    Generator("minority", draw_minority, run=0, search=2, cost=4),
    Generator("member", draw_lost_member, run=0, search=2, cost=3),
    Generator("lapse", draw_lapse, run=0, search=6, cost=1),
    Generator("tail", draw_tail, run=0, search=3, cost=2),
    Generator("absence", draw_absence, run=0, search=3, cost=5),
)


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


@dataclass(frozen=True, slots=True)
class Item:
    """A kind of episode that is not drawn, but gets a trial of its own when a search begins.

    Attributes:
        without_state: Its title if the nodes report neither a position nor a digest, so that it can show less.
        without_spare_node: Its title for fewer than three nodes.
    """

    generate: Callable[[Scope], list[Episode]]
    title: str
    without_state: str = ""
    without_spare_node: str = ""

    def title_for(self, setting: Setting) -> str:
        if self.without_state and setting.tells_state is False:
            return self.without_state
        return self.without_spare_node if self.without_spare_node and setting.nodes < 3 else self.title


# An item's seed follows from its position, so new items come last.
CHECKLIST: Final = {
    ItemName.REPLICATION: Item(
        plain.no_fault,
        "writes reach every node, without a fault",
        without_state="every node stores or returns the writes, without a fault",
    ),
    ItemName.FOLLOWER_DOWN: Item(plain.follower_down, "writes continue while a follower is down, and it catches up"),
    ItemName.LEADER_KILLED: Item(plain.leader_killed, "the leader is killed under load"),
    ItemName.LEADER_PARTITIONED: Item(
        plain.leader_partitioned, "the leader is partitioned, the majority serves, and the leader rejoins"
    ),
    ItemName.MINORITY: Item(plain.minority_written, "a minority acknowledges nothing that it cannot keep"),
    ItemName.RESTART: Item(plain.all_restarted, "all nodes restart"),
    ItemName.POWER_FAILURE: Item(plain.all_without_power, "all nodes lose power"),
    ItemName.SNAPSHOT: Item(
        plain.snapshot_used,
        "a snapshot is taken, sent to a follower that was away, and loaded at a restart",
        without_spare_node="a snapshot is taken, and its writes survive a restart",
    ),
    ItemName.MEMBER_REPLACED: Item(plain.member_replaced, "a member is replaced"),
    ItemName.QUORUM_LOST: Item(plain.quorum_lost, "the quorum is lost and regained"),
    ItemName.UNCOMMITTED: Item(plain.leader_killed_with_tail, "the leader dies with uncommitted entries"),
    ItemName.LEADER_AND_FOLLOWER: Item(plain.leader_and_follower_killed, "the leader and a follower fail together"),
    ItemName.THREE_LEADERS: Item(plain.leaders_killed, "three leaders fail in quick succession"),
    ItemName.WRITE_FAILED: Item(plain.writes_failed, "a write to the log fails, and the node restarts"),
    ItemName.WRITE_CUT_SHORT: Item(
        plain.writes_cut_short, "a write to the log is cut short, writes continue, and the node restarts twice"
    ),
    ItemName.LATE_REPLIES: Item(
        plain.replies_late, "replies between nodes are late, while clients write through a follower"
    ),
    ItemName.LARGE_VALUE: Item(plain.large_value_replicated, "a value of 2 MiB is replicated or refused"),
}


def episode_named(name: str, scope: Scope, seed: int) -> Episode:
    """Return the obligation, compound, chain or storm with this name. Raises ValueError with the possible names."""
    rng = Rng(seed).child("catalogue")
    episodes = {one.episode.name: one.episode for one in obligations_of(scope.choices, scope.setting, seed)}
    for compose in Composer(scope.choices, scope.setting, rng).compounds():
        episodes[name_of(compose)] = Episode(name=name_of(compose), faults=compose())
    for episode in filter(None, (draw_chain(scope, rng), draw_storm(scope, rng.child("storm")))):
        episodes[episode.name] = episode
    if name not in episodes:
        raise ValueError(unknown_name_message("episode", name, episodes))
    return episodes[name]
