"""The tracking of a test's writes, which lets a power failure lose all that were not synced.

Tracking puts the nodes under a seccomp filter from their start. That forbids setuid programs, and lets a signal whose
handler lacks SA_RESTART interrupt a file call. A guard prevents the latter (`signal_guard`), but it lets even ignored
signals interrupt other calls. A node that this disturbs fails its test, with a message that names the option.

The handlers of shells need no guard, nor do those that Node.js and the JVM always have. A handler for SIGTERM, SIGINT
or SIGQUIT counts only when a test stops the node. A guarded process can notice these differences:

- Much more than 10,000 signals per second leave it no time to work.
- An interrupted transfer on a socket or a pipe can return fewer bytes. The fault `stall-output` has that effect on
  every thread.
- An interrupted wait is repeated, so it can take twice its timeout. It still fails with EINTR if it sets a signal mask,
  if it is a timed wait of io_uring, after SIGCONT, or if another thread happens to take the signal.

A process cannot be guarded if it already has a tracer. With `kernel.yama.ptrace_scope = 1`, neither can one that
another process of the node has started. None is guarded on a host that cannot attach the filter to a running process.
"""

from __future__ import annotations

from typing import Final

from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.errors import CannotRunHere
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.environments.local.linux.disk_faults import asynchronous_io
from seatrial.harness.environments.local.machine_faults import machine_lacks
from seatrial.harness.environments.local.process_tree import family

NEVER_WRITTEN_BACK_S: Final = 1e9
TURN_OFF: Final = "give the cluster the flag --no-track-writes, or in pytest the setting track_writes=False"
HOW_NOT_TO_TRACK: Final = (
    f"The nodes ran under the seccomp filter that tracks their writes. If that has caused this failure, {TURN_OFF}."
)
SIGNAL_UNDER_GUARD: Final = (
    "a node got a signal while Seatrial traced it to track its writes; if that has interrupted a call and caused this "
    f"failure, {TURN_OFF}"
)
UNTRACKED: Final = (
    "this power failure cannot lose the unsynced writes, because they were not tracked from the start; "
    "give the cluster the flag --track-writes, or in Python the setting track_writes=True"
)


def native_processes(cluster: Cluster) -> ProcessCluster | None:
    """Return the cluster, unless the simulator or the engine runs its nodes."""
    return cluster if isinstance(cluster, ProcessCluster) and not cluster.has_engine else None


def is_tracked(cluster: Cluster) -> bool:
    """Return whether the nodes start under the filter."""
    return native_processes(cluster) is not None and cluster.machines.tracks_writes_from_start


def require_tracking(cluster: Cluster) -> None:
    """Raise CannotRunHere unless a power failure can lose every unsynced write. NotSupported could skip the test."""
    if native_processes(cluster) is not None and not is_tracked(cluster):
        raise CannotRunHere(machine_lacks("power") or UNTRACKED)


def sees_all_writes(cluster: Cluster) -> bool:
    """Return whether the writes are tracked, and no node has set up an interface that bypasses the filter."""
    processes = [pid for node in cluster.running() for pid in family(cluster.node_state(node).pid)]
    return is_tracked(cluster) and not asynchronous_io(processes)


async def has_had_signal_under_guard(cluster: Cluster) -> bool:
    """Return whether a guard has seen a signal. Raises ClusterError."""
    inner = native_processes(cluster)
    if inner is None or not is_tracked(cluster):
        return False
    return any([await inner.disk_calls().signals_seen(node) for node in cluster.nodes])
