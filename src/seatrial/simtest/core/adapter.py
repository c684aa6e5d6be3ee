"""The interfaces that a consensus core must implement, so that any Raft with step, tick and ready can be tested.

    def make_core(config, disk, *, configuration, random, now_us):
        core = MyAdapter(MyRaft(...))
        return core, core                      # the ConsensusCore and the CoreView, often the same object

    run_case(case, make_core=make_core)        # or CoreCluster(case, make_core=make_core)

Messages may be of any class that has `sender` and `to`. Readys, entries and hard states must be the classes from
`seatrial.server.raft`, because the disk, the state machine and the checkers read them. A core may reject an unsupported
feature (membership changes, leadership transfer, ReadIndex) with ProposalRefused, and cases that use it still run.

The driver contract is documented in `seatrial.server.raft.ready`, and `RaftNode` is the reference implementation.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

from seatrial.server.raft.config import RaftConfig
from seatrial.server.raft.ids import Index, NodeId
from seatrial.server.raft.membership import ConfigurationChange
from seatrial.server.raft.messages import Configuration
from seatrial.server.raft.node import RaftNode
from seatrial.server.raft.ready import Ready
from seatrial.simtest.core.disk import RecordDisk


class ConsensusCore(Protocol):
    """The interface that the simulator drives. Times are in µs on the node's own clock."""

    @property
    def is_leader(self) -> bool: ...

    @property
    def configuration(self) -> Configuration:
        """The latest configuration in the log, which is the one in effect."""

    @property
    def committed_configuration(self) -> Configuration: ...

    def configuration_at(self, index: Index) -> Configuration:
        """Return the configuration in effect at `index`, which a snapshot up to that index must carry."""

    def step(self, message: Any, now_us: int) -> None: ...

    def tick(self, now_us: int) -> None: ...

    def next_deadline(self) -> int:
        """Return the time at which `tick` next has work to do."""

    def take_ready(self) -> Ready | None:
        """Return the next Ready, or None if there is nothing to do. Each effect is returned once."""

    def advance(self, ready: Ready, now_us: int) -> None: ...

    def forward(self, data: bytes, now_us: int) -> None:
        """Propose a command locally or forward it to the leader. Raises ProposalRefused."""

    def propose(self, data: bytes, now_us: int) -> Any:
        """Propose a command on this node. Raises ProposalRefused."""

    def read_index(self, context: int, now_us: int) -> None:
        """Start a linearizable read (ReadIndex). Raises NotLeader if no leader is known.

        The read index appears in the `reads` of a later Ready, identified by the number `context`.
        """

    def transfer_leadership(self, to: NodeId, now_us: int) -> None: ...

    def campaign(self, now_us: int) -> None: ...

    def propose_configuration(self, change: ConfigurationChange, now_us: int) -> Any: ...

    def leave_joint(self, now_us: int) -> Any: ...


class LogView(Protocol):
    """The log as the checkers see it. `term` returns 0 at index 0, and None for a compacted or missing entry."""

    commit_index: int
    last_applied: int  # the last entry handed to the driver
    last_index: int

    @property
    def first_index(self) -> int: ...

    def term(self, index: int) -> int | None: ...


class CoreView(Protocol):
    """The node as the checkers see it. `role` is a constant from `seatrial.server.raft.roles`."""

    role: int
    term: int
    voted_for: NodeId | None
    leader: NodeId | None
    configuration: Configuration
    log: LogView


MakeCore = Callable[..., tuple[Any, Any]]  # a ConsensusCore and a CoreView


def make_raft_node(
    config: RaftConfig,
    disk: RecordDisk,
    *,
    configuration: Configuration,
    random: Callable[[], float],
    now_us: int,
) -> tuple[Any, Any]:
    """Create Seatrial's own Raft node and its view."""
    node = RaftNode(config, disk, configuration=configuration, random=random, now_us=now_us)
    return node, node._core
