"""The Raft algorithm as a pure state machine, with no clock, I/O, threads or randomness of its own.

The *driver* is the code that calls a node and performs its I/O (see `node`). Section numbers such as §5.3 refer to the
extended Raft paper, and "dissertation" refers to Ongaro's "Consensus: Bridging Theory and Practice".
"""

from seatrial.server.raft.config import RaftConfig
from seatrial.server.raft.describe import describe_message, describe_ready, describe_status
from seatrial.server.raft.errors import ConfigurationRefused, NotLeader, ProposalDropped, ProposalRefused
from seatrial.server.raft.log import StableLog
from seatrial.server.raft.membership import ADD_LEARNER, ADD_VOTER, REMOVE, ConfigurationChange
from seatrial.server.raft.node import RaftNode
from seatrial.server.raft.read_index import ReadState
from seatrial.server.raft.ready import Ready, SoftState
from seatrial.server.raft.roles import Role
from seatrial.server.raft.status import PeerProgress, Status

__all__ = [
    "ADD_LEARNER",
    "ADD_VOTER",
    "REMOVE",
    "ConfigurationChange",
    "ConfigurationRefused",
    "NotLeader",
    "PeerProgress",
    "ProposalDropped",
    "ProposalRefused",
    "RaftConfig",
    "RaftNode",
    "ReadState",
    "Ready",
    "Role",
    "SoftState",
    "StableLog",
    "Status",
    "describe_message",
    "describe_ready",
    "describe_status",
]
