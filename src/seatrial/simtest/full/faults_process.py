"""Process and clock faults: crashes at any time or at a named point, pauses, clock drift and clock jumps.

Several faults can keep a node down at once, and it restarts when the last of them ends.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from seatrial.harness.environments.simulated.server_host import ServerHost
from seatrial.sim.case import FaultSpec
from seatrial.simtest.full.active_fault import Carriers, Injected
from seatrial.simtest.full.cluster import Cluster


def servers(cluster: Cluster, fault: FaultSpec) -> list[ServerHost]:
    return [cluster.nodes[node] for node in fault.nodes]


def _crash(cluster: Cluster, fault: FaultSpec) -> Injected:
    hit = servers(cluster, fault)
    for server in hit:
        server.hold()
    fell = [server.crash(power=fault.mode == "power") for server in hit]
    yield lambda: any(fell)
    for server in hit:
        server.release()


def _crash_at(cluster: Cluster, fault: FaultSpec) -> Injected:
    hit = servers(cluster, fault)
    fell: list[ServerHost] = []

    def reached(server: ServerHost) -> None:
        fell.append(server)
        server.hold()
        cluster.world.after(int(fault.value), ServerHost.release, server)

    for server in hit:
        server.arm(fault.mode, partial(reached, server))
    yield lambda: bool(fell)
    for server in hit:
        server.disarm(fault.mode)


def _pause(cluster: Cluster, fault: FaultSpec) -> Injected:
    hit = servers(cluster, fault)
    stood = [server.pause() for server in hit]
    yield lambda: any(stood)
    for server in hit:
        server.resume()


def _clock_drift(cluster: Cluster, fault: FaultSpec) -> Injected:
    hit = servers(cluster, fault)
    before = {server.slot: server.host.clock.now_us() - cluster.world.now_us for server in hit}
    for server in hit:
        server.drift_by(int(fault.value))
    yield lambda: any(s.host.clock.now_us() - cluster.world.now_us != before[s.slot] for s in hit)
    for server in hit:
        server.drift_by(-int(fault.value))


def _clock_jump(cluster: Cluster, fault: FaultSpec) -> Injected:
    hit = servers(cluster, fault)
    before = [server.host.clock.wall_ms() for server in hit]
    for server in hit:
        server.host.clock.jump_wall(int(fault.value))
    jumped = [server.host.clock.wall_ms() for server in hit] != before
    yield lambda: jumped
    for server in hit:
        server.host.clock.jump_wall(-int(fault.value))


CARRIERS: Final[Carriers] = {
    "crash": _crash,
    "crash-at": _crash_at,
    "pause": _pause,
    "clock-drift": _clock_drift,
    "clock-jump": _clock_jump,
}
