"""A case, which is the complete description of one simulated run as data.

    seed  →  case (swarm settings, a fault plan, named RNG streams)  →  outcome

A failure is reproduced from its case, not from the generator that produced it. A case can be saved to a file, reduced
by hand or by `shrink`, and run again with the same trace.

Invariant: equal cases produce equal outcomes, in any process.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any, Final, Literal, Self

import msgspec

from seatrial.inputs.fault_names import case_file_name
from seatrial.inputs.files import toml_of
from seatrial.inputs.structs import parse_struct

Level = Literal["core", "full"]
_LONG_ARRAY: Final = re.compile(r"\[\n([^\[\]]*(?:\[[^\[\]\n]*\][^\[\]]*)*)\]")


def _on_one_line(array: re.Match[str]) -> str:
    return "[" + ", ".join(line.strip().rstrip(",") for line in array[1].splitlines() if line.strip()) + "]"


class FaultSpec(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """One fault in a case. `faults.KINDS` defines the kinds and the meaning of their parameters.

    Attributes:
        at_us: The start time in µs since the run began.
        duration_us: The duration. With 0, the fault is instantaneous or permanent, depending on its kind.
        nodes: The target node ids.
        links: The target links, as directed (from, to) pairs.
        value: The kind's numeric parameter, such as a probability, a delay in µs, ppm or bytes.
        mode: The kind's string parameter.
    """

    at_us: int
    kind: str
    duration_us: int = 0
    nodes: tuple[int, ...] = ()
    links: tuple[tuple[int, int], ...] = ()
    value: float = 0
    mode: str = ""

    def __post_init__(self) -> None:
        msgspec.structs.force_setattr(self, "kind", case_file_name(self.kind))


class Network(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The baseline behaviour of every link, in the absence of faults.

    Attributes:
        delay_us: The range of the uniformly distributed delay.
        tail: The probability that a delay is 10 to 50 times longer.
        loss: The probability of losing a message (core level), or a segment that TCP then retransmits (full level).
        duplicate: The probability of duplicating a message (core level).
        split: The probability that a segment arrives in two pieces (full level).
    """

    delay_us: tuple[int, int] = (200, 1_500)
    tail: float = 0.01
    loss: float = 0.0
    duplicate: float = 0.0
    split: float = 0.1


class Disk(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The speed of every disk, and what a crash does to unsynced writes.

    Attributes:
        sync_us: The range of the uniformly distributed sync time.
        unsynced: What a power loss does to unsynced writes. "lost" loses all of them. "prefix" keeps the first few and
            "some" keeps an arbitrary subset, and both may tear a write at a sector boundary. "kept" keeps all of them,
            as when only the process crashes.
    """

    sync_us: tuple[int, int] = (100, 1_000)
    unsynced: Literal["lost", "prefix", "some", "kept"] = "prefix"


class Raft(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The Raft settings of all nodes. See `seatrial.server.raft.RaftConfig`.

    A field marked "(full)" applies only at the full simulation level.
    """

    heartbeat_us: int = 50_000
    election_timeout_us: int = 300_000
    pre_vote: bool = True
    check_quorum: bool = True
    lease_reads: bool = False
    max_message_bytes: int = 1 << 20
    max_inflight_messages: int = 256
    max_uncommitted_bytes: int = 64 << 20
    snapshot_entries: int = 200  # applied entries between snapshots
    keep_entries: int = 50  # log entries retained before a snapshot
    snapshot_chunk_bytes: int = 4_096
    quiet_groups: int = 64  # idle groups quiesce on a node with at least this many groups (full)
    quiet_beats: int = 20  # heartbeat intervals after which a group counts as idle


class Load(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The client workload.

    Operations start at random times, at a total of `rate` per second, until `operations_max` have started. A field
    marked "(full)" applies only at the full simulation level.
    """

    clients: int = 3
    rate: float = 100.0
    reads: float = 0.3  # fraction of operations that are reads
    keys: int = 5
    payload_bytes: int = 16
    operations_max: int = 1_000_000
    kafka_rate: float = 30.0  # records per second produced by aiokafka (full)
    members: int = 0  # consumer group members; 0 disables that workload (full)
    consumers: int = 0  # how many of the `members` use the consumer protocol (KIP-848) instead of the classic one
    group_rate: float = 40.0  # operations per second of the group's clients, including its producers
    transformers: int = 0  # clients that consume, transform and produce in transactions; 0 disables them (full)
    transaction_rate: float = 30.0  # total operations per second of the transformers
    raw_producers: int = 0  # producers that send late and duplicated transaction requests, in both protocols (full)
    raw_rate: float = 60.0  # total operations per second of the raw producers and their readers
    raw_compacted: bool = False  # whether the raw producers' topic is compacted
    spare_producers: int = 0  # the raw producers' partitions remember this many extra producers; 0: the default
    compacted_writers: int = 0  # writers to a compacted topic; 0 disables that workload (full)
    compacted_rate: float = 40.0  # total operations per second on the compacted topic
    topics: int = 1
    partitions: int = 2
    large_bytes: int = 0  # the maximum size of a large value, which is one in twenty; 0 disables them (full)
    pipelined_bytes: int = 0  # maximum batch size of a producer that does not wait for responses (full); 0: none
    retention_bytes: int = -1  # per partition; -1: unlimited (full)
    retention_ms: int = -1  # by record timestamp; -1: unlimited (full)
    deletions: float = 0.0  # DeleteRecords requests per second (full)

    @property
    def deletes(self) -> bool:
        """Whether records are deleted, by retention or on request."""
        return self.retains or self.deletions > 0

    @property
    def transacts(self) -> bool:
        """Whether any clients use transactions."""
        return self.transformers + self.raw_producers + self.compacted_writers > 0

    @property
    def retains(self) -> bool:
        """Whether the topics have a retention size or time."""
        return self.retention_bytes >= 0 or self.retention_ms >= 0


class Case(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The complete description of one simulated run.

    Faults and client load run for `duration_us` to test safety. Then all faults end, and the cluster must recover,
    which tests liveness.

    Attributes:
        seed: The seed of the RNG streams. Changing it does not change the settings or the faults.
        nodes: The number of initial members.
        spares: The number of extra nodes, which become members only if a fault adds them.
        drift_ppm: The maximum error of each node's clock rate.
        wall_offset_us: The maximum offset of each node's wall clock.
        mutant: The name of the deliberate bug (mutant) that was active, if any. This is only a record, and running the
            case does not apply the mutant.
    """

    level: Level
    seed: int
    nodes: int = 3
    spares: int = 0
    duration_us: int = 10_000_000
    drift_ppm: int = 0
    wall_offset_us: int = 0
    network: Network = Network()
    disk: Disk = Disk()
    raft: Raft = Raft()
    load: Load = Load()
    faults: tuple[FaultSpec, ...] = ()
    mutant: str = ""

    def to_toml(self) -> str:
        text = msgspec.toml.encode(msgspec.to_builtins(self)).decode()
        while (short := _LONG_ARRAY.sub(_on_one_line, text)) != text:  # from the innermost array outwards
            text = short
        return text

    @classmethod
    def from_toml(cls, text: str) -> Self:
        """Parse a case. Raises ValueError that names the line or field."""
        # msgspec.toml is avoided because it needs the real `datetime.datetime`, which a simulation replaces.
        return parse_struct(toml_of(text.encode()), cls)

    @classmethod
    def load_file(cls, path: Path) -> Self:
        """Read a case from a TOML file. Raises OSError, or ValueError as `from_toml` does."""
        return parse_struct(toml_of(path.read_bytes()), cls)


class Violation(msgspec.Struct, frozen=True, kw_only=True):
    """A violated invariant.

    `name` is a stable identifier such as "election-safety" or "lost-write", so that a shrunk case can be required to
    fail in the same way. `at_us` is the time of detection.
    """

    name: str
    message: str
    at_us: int
    detail: dict[str, Any] = {}


class Outcome(msgspec.Struct, frozen=True, kw_only=True):
    """The result of running a case.

    Attributes:
        digest: A hexadecimal hash of the whole trace, which is equal for equal cases.
        bit: For each fault kind, (times injected, times with evidence of an effect).
        marks: How often each coverage mark (a named rare code path, see `seatrial.marks`) was reached.
    """

    violations: tuple[Violation, ...]
    digest: str
    events: int
    virtual_us: int
    operations: dict[str, int]  # the number of operations by outcome: "ok", "fail" and "info"
    bit: dict[str, tuple[int, int]]
    marks: dict[str, int]
