"""The evidence that items of the checklist need: which counts must not be zero, and what to say if they are."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Final

from seatrial.assumptions import how_to_set
from seatrial.checkers.counts import CountKind
from seatrial.harness.search.draw.workloads import OPERATIONS
from seatrial.harness.search.findings.item_evidence import Lack

ADD_POSITION: Final = "add last_applied or digest to the status"
ADD_DIGEST: Final = "add a digest to the status"
FORCE_SNAPSHOTS: Final = "declare a tunable or an operation that forces one"
SHORTEN_LOG: Final = "declare a tunable that shortens the log"
NAME_LOG_EVENT: Final = "if the nodes log it in other words, set snapshot-installed in log_events"
NAME_NODES: Final = "a client that chooses its nodes must set served_by before it sends a request"


class Nodes(Enum):
    """The nodes for each of which a count is needed. Witnesses get no writes, so they are not replicas."""

    REPLICAS = auto()
    TARGETS = auto()  # of the item's own faults
    ABSENT = auto()  # those without which the other nodes were to serve
    ABSENT_REPLICAS = auto()
    ANY_ABSENT = auto()  # also those that were taken away only to show the state of another node


@dataclass(frozen=True, slots=True)
class Need:
    """One part of an item's evidence. In its texts, `{n}` is the count, `{s}` a plural ending and `{nodes}` the nodes.

    Attributes:
        counts: The kinds of which any one suffices, the strongest first, each with the words for what it shows.
        missing: The words for a run that has none of them, with the option that would help.
        advice: What to declare in the system's description. The user of a named system cannot follow it.
        of: The nodes that each need a count. Without it, one count with any subject suffices.
        lack: What a further trial should make up for.
        nodes_min: A smaller cluster does not need this.
        workload: The workload that gives the count. The trial has it if the system does, and otherwise needs no count.
    """

    counts: Mapping[CountKind, str]
    missing: str
    of: Nodes | None = None
    lack: Lack | None = None
    nodes_min: int = 1
    workload: str = ""
    advice: Sequence[str] = ()

    def describe_absence(self, nodes: str, followed: Collection[str] = ()) -> str:
        """Say what is missing, with the advice that the system's description has not `followed` already."""
        return "; ".join([self.missing.format(nodes=nodes), *(text for text in self.advice if text not in followed)])


# These counts do not show that a value was returned. They are evidence only if the workload has no registers, so that
# nothing but its own checker knows what a read must return.
WITHOUT_VALUES: Final = frozenset({CountKind.ANSWERS_AFTER_STOP, CountKind.READS_ANSWERED, CountKind.SERVED_ALONE})
# A node of a linearizable system may forward its reads, and a node of a weaker one may serve without a majority.
ONLY_IF_WEAK: Final = frozenset({CountKind.MISSED_RETURNED})
UNLESS_WEAK: Final = frozenset({CountKind.MAJORITIES_COMPLETED})

_RETURNED_MISSED: Final = "{nodes} returned {n} missed write{s}"
_CHECKED: Final = {CountKind.ANSWERS_AFTER_STOP: "{n} later response{s} checked against earlier writes"}
_UNREAD: Final = "no write from before the crash was read after it; use --workload set"

WRITTEN: Final = Need({CountKind.WRITES: ""}, "no write was acknowledged; choose a --workload that writes")
REPLICATED: Final = Need(
    {
        CountKind.STATES_REACHED: "{nodes} reached the last position or digest",
        CountKind.WRITES_STORED: "all written keys and values are in the files of {nodes}",
        CountKind.WRITES_RETURNED: "{nodes} returned written values",
        CountKind.READS_ANSWERED: "{nodes} answered reads",
    },
    "the writes were not seen on {nodes}",
    Nodes.REPLICAS,
    advice=(ADD_POSITION,),
)
SERVED: Final = Need(
    {CountKind.WRITES_WITHOUT: "{n} write{s} without {nodes}"},
    "writes stalled without {nodes}",
    Nodes.ABSENT,
    Lack.WRITES,
    advice=(
        "for a slow election, raise failover_time",
        "if the system needs all its nodes, " + how_to_set("majority_serves", "false"),
    ),
)
# The clients rest while a trial waits for a snapshot, so the writes need not continue.
LEFT_BEHIND: Final = replace(
    SERVED, counts={CountKind.WRITES_MISSED: "{nodes} missed {n} write{s}"}, of=Nodes.ANY_ABSENT
)
# A fixed primary that restarts is no new leader. These outages are brief, so any write during one suffices.
TAKEN_OVER: Final = replace(SERVED, counts={CountKind.WRITES_MISSED: ""})
CAUGHT_UP: Final = Need(
    {
        CountKind.STATES_REACHED: "{nodes} then reached the position or digest of the others",
        CountKind.MISSED_RETURNED: _RETURNED_MISSED,
        CountKind.MAJORITIES_COMPLETED: "{nodes} then completed the majority without another node",
    },
    "nothing showed that {nodes} caught up",
    Nodes.ABSENT_REPLICAS,
    advice=(ADD_POSITION,),
)
RESUMED: Final = Need(
    {CountKind.WRITES_AFTER_FAULTS: "{n} write{s} after the last fault"},
    "no write was acknowledged after the last fault; for a slow recovery, raise failover_time",
    lack=Lack.WRITES,
)
KEPT: Final = Need({CountKind.READ_AFTER_CRASH: "{n} earlier write{s} read back", **_CHECKED}, _UNREAD)
RESTARTED: Final = Need(
    {CountKind.RESTARTS: "{n} restart{s} of all nodes"},
    "the nodes were not restarted, because either --faults or survives_on_all_nodes lacks kill",
)
KEPT_BY_ALL: Final = Need({CountKind.READ_AFTER_RESTART: "{n} earlier write{s} read back", **_CHECKED}, _UNREAD)
WRITTEN_MEANWHILE: Final = Need(
    {CountKind.WRITES_AT_HIT_NODES: "{n} write{s} sent to {nodes} during the fault"},
    "no write went to {nodes} during the fault; use --workload kv or set",
    Nodes.TARGETS,
    advice=(NAME_NODES,),
)
MINORITY_SAFE: Final = Need(
    {CountKind.MINORITIES_SAFE: "{nodes} acknowledged none, or only writes that were read back later"},
    "{nodes} acknowledged writes that were not all read back later; use --workload set",
    Nodes.ABSENT,
)
SNAPSHOT_TAKEN: Final = Need(
    {CountKind.SNAPSHOTS_RECEIVED: "", CountKind.SNAPSHOTS: "a snapshot was taken"},
    "no log line or file showed a snapshot",
    lack=Lack.SNAPSHOT,
    advice=(FORCE_SNAPSHOTS, NAME_LOG_EVENT),
)
SNAPSHOT_SENT: Final = Need(
    {CountKind.SNAPSHOTS_RECEIVED: "{nodes} logged the receipt of a snapshot"},
    "{nodes} did not log the receipt of a snapshot",
    Nodes.ABSENT_REPLICAS,
    Lack.TRANSFER,
    advice=(SHORTEN_LOG, NAME_LOG_EVENT),
)
FOLLOWER_AWAY: Final = Need(
    {CountKind.WRITES_MISSED: ""},
    "no follower could be away; that requires kill in --faults, and majority_serves",
    nodes_min=3,
)
# A position does not show that a node holds the right data.
CONTENTS_SEEN: Final = Need(
    {
        CountKind.DIGESTS_AGREED: "the digests agree",
        CountKind.MISSED_RETURNED_ALONE: _RETURNED_MISSED,
        CountKind.MISSED_RETURNED: _RETURNED_MISSED,
        CountKind.SERVED_ALONE: "{nodes} then served as the only current replica",
    },
    "the contents of {nodes} were not seen after the restart",
    Nodes.ABSENT_REPLICAS,
    advice=(ADD_DIGEST,),
)
LEFT_IN_DOUBT: Final = Need(
    {CountKind.WRITES_IN_DOUBT: "{n} write{s} got no response, and each key was read later"},
    "no write was left without a response, and read later; that requires --workload kv and --consistency "
    "linearizable, and a client that can connect to a leader which has lost its majority",
)
LEFT_WITH_TAIL: Final = Need(
    {CountKind.WRITES_AT_HIT_NODES: "{n} write{s} sent to a node that was cut off"},
    "no write went to the leader while it was cut off; use --workload kv or set",
    advice=(NAME_NODES,),
)
TWINS_COMPARED: Final = Need(
    {CountKind.TWINS_COMPARED: "{n} object{s} compared with unfaulted copies"},
    "no object was compared with a copy that got no fault",
    advice=("that requires a declared change and a declared read that both name {key}",),
    workload=OPERATIONS,
)
LARGE_VALUE_SEEN: Final = Need(
    {
        CountKind.LARGE_VALUES_READ: "the value was read back whole",
        CountKind.LARGE_VALUES_REFUSED: "no node accepted the value, and other writes continued",
    },
    "the value was neither read back, nor refused in time by a cluster that then accepted other writes; the read "
    "requires --consistency linearizable, a store that trims no spaces, and a client that writes str(value) and "
    "returns the whole text",
)
