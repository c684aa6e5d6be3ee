"""Deterministic simulation: run any asyncio program on virtual time and replay it exactly from its seed."""

from seatrial.sim.case import Network
from seatrial.sim.hosts import SimHost
from seatrial.sim.net.network import SimNetwork, run
from seatrial.sim.sandbox import SimEscape
from seatrial.sim.simulation import NotFinished, Simulated, simulate
from seatrial.sim.trace import Trace, compare_traces
from seatrial.sim.world import EventStorm, World

__all__ = [
    "EventStorm",
    "Network",
    "NotFinished",
    "SimEscape",
    "SimHost",
    "SimNetwork",
    "Simulated",
    "Trace",
    "World",
    "compare_traces",
    "run",
    "simulate",
]
