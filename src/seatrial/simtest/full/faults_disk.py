"""Disk faults: slow, stalled, failing and full disks, and corruption.

Corruption targets only a fixed minority of a case's nodes.

The disk's counters show whether a fault took effect. Each corrupted node is reported to the run's invariant checker
(the observer), because only a corrupted node is allowed to refuse to serve.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from seatrial.harness.environments.simulated.server_host import ServerHost
from seatrial.sim.case import FaultSpec
from seatrial.sim.fs.disk import SimDisk
from seatrial.simtest.full.active_fault import Carriers, Injected
from seatrial.simtest.full.cluster import Cluster
from seatrial.simtest.full.faults_process import servers


def _more(disks: list[SimDisk], kind: str) -> Callable[[], bool]:
    """Return a function that reports whether a fault of this kind has affected any of the disks since this call."""
    before = sum(disk.counts[kind] for disk in disks)
    return lambda: sum(disk.counts[kind] for disk in disks) > before


def _slow_sync(cluster: Cluster, fault: FaultSpec) -> Injected:
    disks = [server.disk for server in servers(cluster, fault)]
    bit = _more(disks, "slow-sync")
    for disk in disks:
        disk.slow_sync_us += int(fault.value)
    yield bit
    for disk in disks:
        disk.slow_sync_us -= int(fault.value)


def _stall_sync(cluster: Cluster, fault: FaultSpec) -> Injected:
    disks = [server.disk for server in servers(cluster, fault)]
    bit = _more(disks, "stall-sync")
    for disk in disks:
        disk.stall()
    yield bit
    for disk in disks:
        disk.release()


def _io_error(cluster: Cluster, fault: FaultSpec) -> Injected:
    hit = servers(cluster, fault)
    bit = _more([server.disk for server in hit], "io-error")
    for server in hit:
        server.disk.fail_next(fault.mode)
        if fault.mode == "read":
            cluster.observer.unreadable.add(server.node_id)
    yield bit
    for server in hit:
        server.disk.forget_failures()
        server.start()


def _disk_full(cluster: Cluster, fault: FaultSpec) -> Injected:
    hit = servers(cluster, fault)
    bit = _more([server.disk for server in hit], "disk-full")
    for server in hit:
        server.disk.fills += 1
    yield bit
    for server in hit:
        server.disk.fills -= 1
        server.start()


# ---- damage --------------------------------------------------------------------------------------------------------


def _damaged(cluster: Cluster, fault: FaultSpec) -> list[ServerHost]:
    hit = servers(cluster, fault)
    cluster.observer.damaged.update(server.node_id for server in hit)
    return hit


def _bit_rot(cluster: Cluster, fault: FaultSpec) -> Injected:
    flipped = [server.disk.rot(fault.value) for server in _damaged(cluster, fault)]
    yield lambda: any(flipped)


def _silent_write(cluster: Cluster, fault: FaultSpec, *, lost: bool) -> Injected:
    disks = [server.disk for server in _damaged(cluster, fault)]
    bit = _more(disks, "silent-write")
    for disk in disks:
        if lost:
            disk.lose_next_write()
        else:
            disk.misdirect_next_write(fault.value)
    yield bit


def _damage_in_a_crash(cluster: Cluster, fault: FaultSpec, *, damage: Callable[[SimDisk, float], bool]) -> Injected:
    hit = _damaged(cluster, fault)
    done = []
    for server in hit:
        server.hold()
        server.crash(power=False)
        done.append(damage(server.disk, fault.value))
    yield lambda: any(done)
    for server in hit:
        server.release()


CARRIERS: Final[Carriers] = {
    "slow-sync": _slow_sync,
    "stall-sync": _stall_sync,
    "io-error": _io_error,
    "disk-full": _disk_full,
    "bit-rot": _bit_rot,
    "lost-write": partial(_silent_write, lost=True),
    "misdirected-write": partial(_silent_write, lost=False),
    "truncate-file": partial(_damage_in_a_crash, damage=lambda disk, left: disk.truncate_file(left)),
    "roll-back-file": partial(_damage_in_a_crash, damage=lambda disk, _: disk.roll_back_file()),
}
