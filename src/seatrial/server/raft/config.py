"""The settings of a Raft node, with safe defaults.

Invalid settings are rejected at construction with an error that names the fix. Times are in microseconds.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from seatrial.server.raft.ids import NodeId

UNSAFE_SWITCHES: Final = frozenset({"forget-vote"})


@dataclass(frozen=True, slots=True, kw_only=True)
class RaftConfig:
    """The settings of one node in one group. All nodes of a group should use the same values, except `node_id`.

    Attributes:
        election_timeout_us: A follower waits for its leader for a random time between one and two times this value. It
            is also the window for CheckQuorum, leader stickiness and leadership transfer.
        max_message_bytes: The size limit for the entries in one AppendEntries and for the committed entries in one
            Ready. At least one entry is always included.
        max_uncommitted_bytes: Proposals over this limit are dropped until earlier ones are committed and durable.
        lease_reads: Serve reads without a round trip while a quorum has promised not to elect another leader. This is
            correct only if the clock rates of any two nodes differ by less than `lease_drift_ppm`.
        unsafe: Deliberate bugs for testing the checkers. "forget-vote" lets a node vote twice in one term.
    """

    node_id: NodeId
    heartbeat_us: int = 50_000
    election_timeout_us: int = 300_000
    pre_vote: bool = True
    check_quorum: bool = True
    max_message_bytes: int = 1 << 20
    max_inflight_messages: int = 256
    max_inflight_bytes: int = 64 << 20
    max_uncommitted_bytes: int = 64 << 20
    lease_reads: bool = False
    lease_drift_ppm: int = 100_000
    snapshot_chunk_bytes: int = 256 << 10
    unsafe: frozenset[str] = frozenset()

    def __post_init__(self) -> None:
        if self.node_id < 1:
            raise ValueError(f"node_id must be 1 or more, not {self.node_id}")
        if not 0 < self.heartbeat_us < self.election_timeout_us:
            raise ValueError(
                f"heartbeat_us ({self.heartbeat_us}) must be positive and below election_timeout_us "
                f"({self.election_timeout_us}), or followers would campaign against a healthy leader"
            )
        for name in (
            "max_message_bytes",
            "max_inflight_messages",
            "max_inflight_bytes",
            "max_uncommitted_bytes",
            "snapshot_chunk_bytes",
        ):
            if getattr(self, name) < 1:
                raise ValueError(f"{name} must be positive, not {getattr(self, name)}")
        if self.lease_reads and not self.check_quorum:
            raise ValueError(
                "lease_reads requires check_quorum, which keeps followers from electing another leader during the lease"
            )
        if not 0 <= self.lease_drift_ppm < 1_000_000:
            raise ValueError(f"lease_drift_ppm must be in [0, 1000000), not {self.lease_drift_ppm}")
        if not self.unsafe <= UNSAFE_SWITCHES:
            unknown = ", ".join(sorted(self.unsafe - UNSAFE_SWITCHES))
            raise ValueError(f"unknown unsafe switch {unknown}; choose from: {', '.join(sorted(UNSAFE_SWITCHES))}")

    @property
    def lease_us(self) -> int:
        """How long a leader may serve reads locally after sending a heartbeat that a quorum acknowledged.

        This is the election timeout, reduced by the allowed clock drift.
        """
        return self.election_timeout_us * (1_000_000 - self.lease_drift_ppm) // 1_000_000
