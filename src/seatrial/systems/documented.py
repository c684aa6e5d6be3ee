"""Groups of anomalies and of faults, by which a statement in a system's manual names the cases that it covers."""

from collections.abc import Collection

# The anomalies that an acknowledged write causes if it is lost later. A crash or an invented value is never one.
LOSSES = frozenset(
    {"lost", "lost-write", "lost-transaction", "nonlinearizable", "incompatible-order"}
    | {"inconsistent-offsets", "committed-read-gone", "committed-offset-went-back", "answer-changed"}
)
POWER = frozenset({"power-failure", "ext4-power-failure"})  # These lose the writes that were not synced.
# A server also exits by itself when it cannot write.
CRASHES = POWER | {"kill", "kill-all", "disk-full", "disk-error", "fail-call", "short-write", "memory", "open-files"}
RESTARTS = CRASHES | {"terminate", "restart", "wipe", "replace-node"}
# After these, a former leader may not know that it has been replaced.
ISOLATIONS = frozenset(
    {"partition", "isolate", "cut", "timeout", "flapping", "bridge", "majorities-ring", "pause"}
    | {"reset", "packet-loss", "kill-companion", "pause-companion"}
)
# A node that is slow enough is taken for dead.
FAILOVERS = RESTARTS | ISOLATIONS | {"transfer-leadership", "latency", "bandwidth", "slow-disk", "cpu", "stall-output"}


def lost_in(causes: Collection[str], anomaly: str, faults: Collection[str]) -> bool:
    """Return whether the anomaly shows a lost write, and one of the injected faults is among the `causes`."""
    other_isolations = set(faults).intersection(ISOLATIONS).difference(causes)
    if anomaly == "nonlinearizable" and other_isolations:
        return False  # A former leader can serve a stale read although no write was lost.
    return anomaly in LOSSES and any(fault in causes for fault in faults)
