"""The core simulation level: Raft nodes on simulated disks, clocks and links, with messages passed as objects."""

from seatrial.simtest.core.adapter import ConsensusCore, CoreView, LogView
from seatrial.simtest.core.cluster import CoreCluster, NotReached
from seatrial.simtest.core.invariants import SafetyViolation
from seatrial.simtest.core.run import run_case

__all__ = ["ConsensusCore", "CoreCluster", "CoreView", "LogView", "NotReached", "SafetyViolation", "run_case"]
