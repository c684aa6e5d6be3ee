"""The registry of named rules with one numeric parameter, so that cases, plans and requests can refer to them.

A `fair` rule does only what a faulty network between honest peers could do, so Raft must tolerate it. The others are
for targeted tests. All randomness comes from the RNG stream passed to the factory.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

from seatrial.env import Rng
from seatrial.inputs.suggestions import unknown_name_message
from seatrial.server.raft.ids import NodeId
from seatrial.server.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    InstallSnapshotResponse,
    Message,
    PreVote,
    PreVoteResponse,
    ReadIndexRequest,
    ReadIndexResponse,
    RequestVote,
    RequestVoteResponse,
    TimeoutNow,
)
from seatrial.server.transport.filters.rewriting import DivertTimeoutNow, DropVotes, EraseCommit, ReadRounds
from seatrial.server.transport.filters.rules import (
    DelayEach,
    Drop,
    DropRandomly,
    Duplicate,
    HoldAll,
    Leading,
    RandomLatency,
    ReorderEach,
    ReplayOld,
    Rule,
)
from seatrial.server.transport.filters.scope import Filter, Side, of_types
from seatrial.server.transport.filters.snapshots import (
    CollectSnapshots,
    DropSnapshotsReportSuccess,
    HoldSnapshotsUntilAppend,
    LeadingSnapshot,
    StaleSnapshot,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class NamedRule:
    """A factory for a message filter rule. It is called with the rule's numeric parameter and an RNG stream.

    Attributes:
        value: A description of the parameter, or "" if the rule has none.
        least, most: The inclusive range of useful parameter values.
        types: The message types that the rule applies to, or () for all.
        shared: Whether one rule instance serves all links, as is needed for a rule that compares messages.
    """

    meaning: str
    make: Callable[[float, Rng], Rule]
    value: str = ""
    least: float = 0
    most: float = 0
    whole: bool = True
    types: tuple[type[Message], ...] = ()
    shared: bool = False
    fair: bool = True

    def __call__(self, value: float, rng: Rng) -> Rule:
        return self.make(value, rng)

    def draw(self, rng: Rng) -> float:
        """Return a random value for the rule's parameter, between `least` and `most`."""
        return rng.integer(int(self.least), int(self.most)) if self.whole else rng.uniform(self.least, self.most)


KINDS: Final[Mapping[str, tuple[type[Message], ...]]] = {
    "messages": (),
    "appends": (AppendEntries,),
    "append-answers": (AppendEntriesResponse,),
    "heartbeats": (Heartbeat,),
    "heartbeat-answers": (HeartbeatResponse,),
    "votes": (RequestVote, PreVote),
    "vote-answers": (RequestVoteResponse, PreVoteResponse),
    "snapshots": (InstallSnapshot,),
    "snapshot-answers": (InstallSnapshotResponse,),
    "reads": (ReadIndexRequest, ReadIndexResponse),
    "timeout-now": (TimeoutNow,),
}


def _for_each_kind() -> dict[str, NamedRule]:
    """Build the generic rules for each message kind, such as drop-appends and delay-votes."""
    rules: dict[str, NamedRule] = {}
    for kind, types in KINDS.items():
        rules[f"drop-{kind}"] = NamedRule(
            meaning=f"Let the first {kind} pass, and drop all that follow.",
            make=lambda value, rng: Drop(allow=int(value)),
            value="the number of messages that pass",
            most=20,
            types=types,
        )
        rules[f"lose-{kind}"] = NamedRule(
            meaning=f"Drop {kind} at random.",
            make=DropRandomly,
            value="probability",
            least=0.05,
            most=0.9,
            whole=False,
            types=types,
        )
        rules[f"delay-{kind}"] = NamedRule(
            meaning=f"Delay {kind} by a fixed time.",
            make=lambda value, rng: DelayEach(int(value)),
            value="µs",
            least=1_000,
            most=500_000,
            types=types,
        )
        rules[f"reorder-{kind}"] = NamedRule(
            meaning=f"Delay {kind} by a random time each.",
            make=lambda value, rng: ReorderEach(int(value), rng),
            value="most µs",
            least=1_000,
            most=500_000,
            types=types,
        )
        rules[f"hold-{kind}"] = NamedRule(
            meaning=f"Hold {kind}, and release them in one burst at the end.",
            make=lambda value, rng: HoldAll(),
            types=types,
        )
        rules[f"duplicate-{kind}"] = NamedRule(
            meaning=f"Deliver {kind} twice.",
            make=Duplicate,
            value="probability",
            least=0.05,
            most=1.0,
            whole=False,
            types=types,
        )
        rules[f"replay-{kind}"] = NamedRule(
            meaning=f"Replay old {kind}.",
            make=ReplayOld,
            value="probability",
            least=0.02,
            most=0.5,
            whole=False,
            types=types,
        )
    return rules


RULES: Final[Mapping[str, NamedRule]] = {
    **_for_each_kind(),
    "random-latency": NamedRule(
        meaning=(
            "Hold each message at random, and decide again whenever another arrives, so that it is late, "
            "reordered or lost."
        ),
        make=RandomLatency,
        value="probability that a message stays held",
        least=0.1,
        most=0.8,
        whole=False,
    ),
    "drop-votes-up-to": NamedRule(
        meaning="Drop vote and pre-vote requests whose last log index is at most this value.",
        make=lambda value, rng: DropVotes(0, int(value)),
        value="last log index",
        least=1,
        most=500,
    ),
    "heartbeat-before-append": NamedRule(
        meaning="Hold AppendEntries until a heartbeat arrives, and deliver the heartbeat after the first one.",
        make=lambda value, rng: Leading(of_types(AppendEntries), of_types(Heartbeat)),
    ),
    "vote-before-append": NamedRule(
        meaning="Hold AppendEntries until the sender requests a vote, and deliver the request after the first one.",
        make=lambda value, rng: Leading(of_types(AppendEntries), of_types(RequestVote, PreVote)),
    ),
    "erase-commit": NamedRule(
        meaning="Set the leader's commit index to 0 in appends and heartbeats.", make=lambda value, rng: EraseCommit()
    ),
    "strip-read-rounds": NamedRule(
        meaning="Remove the read round from heartbeats, so that no read is confirmed.",
        make=lambda value, rng: ReadRounds(strip=True),
        types=(Heartbeat,),
    ),
    "divert-timeout-now": NamedRule(
        meaning="Send each TimeoutNow to another node.",
        make=lambda value, rng: DivertTimeoutNow(NodeId(int(value))),
        value="node",
        least=1,
        most=3,
        types=(TimeoutNow,),
    ),
    "collect-snapshots": NamedRule(
        meaning="Hold snapshot chunks until this many distinct ones are waiting, then release them together.",
        make=lambda value, rng: CollectSnapshots(int(value)),
        value="chunks",
        least=2,
        most=3,
        types=(InstallSnapshot,),
        shared=True,
    ),
    "two-snapshots-together": NamedRule(
        meaning="Hold the first snapshot chunk until a different one arrives, then deliver both.",
        make=lambda value, rng: LeadingSnapshot(together=True),
    ),
    "old-snapshot-later": NamedRule(
        meaning="Hold the first snapshot chunk until a different one arrives, then deliver them in reverse order.",
        make=lambda value, rng: LeadingSnapshot(together=False),
    ),
    "snapshot-after-append": NamedRule(
        meaning="Hold snapshot chunks until an AppendEntries arrives.",
        make=lambda value, rng: HoldSnapshotsUntilAppend(),
        shared=True,
    ),
    "stale-snapshot": NamedRule(
        meaning="Deliver the first snapshot in place of every later one.",
        make=lambda value, rng: StaleSnapshot(),
        types=(InstallSnapshot,),
    ),
    "claim-snapshot-success": NamedRule(
        meaning="Drop snapshots, and falsely report to the leader that they were installed.",
        make=lambda value, rng: DropSnapshotsReportSuccess(),
        types=(InstallSnapshot,),
        fair=False,
    ),
}


def named(
    name: str,
    value: float,
    rng: Rng,
    *,
    links: frozenset[tuple[int, int]] | None = None,
    senders: frozenset[int] | None = None,
    receivers: frozenset[int] | None = None,
    side: Side = "send",
    types: tuple[type[Message], ...] = (),
) -> Filter:
    """Build a message filter from the registered rule `name`, with `value` as the rule's parameter.

    Each group and link gets its own rule instance and RNG stream, unless the rule is marked as shared. `links`,
    `senders`, `receivers` and `types` restrict the messages that the filter sees.

    Raises ValueError, listing the valid names, if `name` is unknown.
    """
    kind = RULES.get(name)
    if kind is None:
        raise ValueError(unknown_name_message("message filter", name, RULES))
    made = kind
    return Filter(
        make=lambda key: made(value, rng.child(key)),
        per="all" if kind.shared else "link",
        types=types or kind.types,
        senders=senders,
        receivers=receivers,
        links=links,
        side=side,
    )
