"""Defines the fault budget: the faults that a simulated test case may contain and the protocol claims to survive.

A fixed majority of the initial members keep their data and their membership. Only the other nodes may be damaged. Clock
drift stays within what leases allow. Timeouts exceed the network and disk delays, so a healed cluster must elect a
leader and catch up.

Invariant: within the budget, a violation is always a bug.
"""

from __future__ import annotations

from typing import Final

from seatrial.inputs.suggestions import invalid_choice_message, unknown_name_message
from seatrial.server.raft.config import RaftConfig
from seatrial.server.transport.filters.registry import RULES
from seatrial.sim.case import Case, FaultSpec
from seatrial.sim.faults import KINDS

LEASE_DRIFT_PPM: Final = RaftConfig(node_id=1).lease_drift_ppm  # type: ignore[arg-type]
# A timeout must cover this many round trips with their syncs, so that one failed election round fits in.
ROUNDS_IN_A_TIMEOUT: Final = 3
CATCH_UP_FACTOR: Final = 4  # a healed node must receive entries this many times faster than clients create them
ENTRY_OVERHEAD_BYTES: Final = 64
BASE_LOSS_MAX: Final = 0.25
TAIL_MAX: Final = 0.2
LEAVING: Final = frozenset({"remove", "replace", "joint-explicit"})


def malformed(case: Case) -> str | None:
    """Return an error message if a handwritten test case has an invalid size, duration or fault, or else None."""
    if not 1 <= case.nodes <= 9 or not 0 <= case.spares <= 4:
        return f"nodes = {case.nodes}, spares = {case.spares}: a case must have 1 to 9 nodes and at most 4 spares"
    if case.duration_us <= 0:
        return f"duration_us = {case.duration_us}: the duration must be positive"
    for number, fault in enumerate(case.faults):
        complaint = _malformed_fault(case, fault)
        if complaint is not None:
            return f"fault {number} ({fault.kind} at {fault.at_us / 1e6:g} s): {complaint}"
    return None


def _malformed_fault(case: Case, fault: FaultSpec) -> str | None:
    kind = KINDS.get(fault.kind)
    if kind is None:
        return unknown_name_message("kind of fault", fault.kind, KINDS)
    if case.level not in kind.levels:
        return f"not supported at level {case.level}; use level {', '.join(sorted(kind.levels))}"
    if kind.modes and fault.mode not in kind.modes:
        return f"mode: {invalid_choice_message(fault.mode, kind.modes)}"
    if fault.kind == "filter" and fault.mode not in RULES:
        return unknown_name_message("message filter", fault.mode, RULES)
    if fault.at_us < 0 or fault.duration_us < 0:
        return "at_us and duration_us must not be negative"
    if kind.scope == "links" and not fault.links:
        return "this kind requires links, as (from, to) pairs"
    if kind.scope == "nodes" and not fault.nodes:
        return "this kind requires nodes"
    everyone = range(1, case.nodes + case.spares + 1)
    for node in (*fault.nodes, *(node for link in fault.links for node in link)):
        if node not in everyone:
            return f"there is no node {node}; the nodes are 1 to {everyone[-1]}, including spares"
    return None


def over_budget(case: Case) -> str | None:
    """Return how the test case exceeds the faults that the protocol claims to survive, or None if it does not.

    A violation in a case that exceeds them might not be a bug.
    """
    return _lies(case) or _damage(case) or _leases(case) or _timing(case) or _base_network(case)


def _lies(case: Case) -> str | None:
    for fault in case.faults:
        if fault.kind == "filter" and not RULES[fault.mode].fair:
            return f"the message filter {fault.mode} forges messages, which Raft does not tolerate"
    return None


def _damage(case: Case) -> str | None:
    damaged: set[int] = set()
    leavers: set[int] = set()
    for fault in case.faults:
        if KINDS[fault.kind].damaging:
            damaged.update(fault.nodes)
        if fault.kind == "membership" and fault.mode in LEAVING and fault.nodes[0] <= case.nodes:
            leavers.add(fault.nodes[0])
    if not damaged:
        return None  # Removing a member loses no data, and the protocol itself rejects unsafe removals.
    if max(damaged) > case.nodes:
        return f"spare {max(damaged)} loses durable data, but only initial members may"
    minority = (case.nodes - 1) // 2
    if len(damaged | leavers) > minority:
        gone = f"{sorted(damaged)} lose durable data" + (f" and {sorted(leavers)} are removed" if leavers else "")
        return f"nodes {gone}, which is more than a minority of the {case.nodes} nodes"
    return None


def _leases(case: Case) -> str | None:
    if not case.raft.lease_reads:
        return None
    if not case.raft.check_quorum:
        return "lease_reads requires check_quorum, which keeps followers from electing another leader during the lease"
    fastest = max((abs(fault.value) for fault in case.faults if fault.kind == "clock-drift"), default=0.0)
    apart = 2 * (case.drift_ppm + fastest)
    if apart >= LEASE_DRIFT_PPM:
        return f"clock rates may differ by {apart:g} ppm, but leases require less than {LEASE_DRIFT_PPM} ppm"
    return None


def round_us(case: Case) -> int:
    """Return the longest possible round trip without faults, in µs: two network delays and two disk syncs."""
    return 2 * case.network.delay_us[1] + 2 * case.disk.sync_us[1]


def _timing(case: Case) -> str | None:
    raft, load = case.raft, case.load
    if not 0 < raft.heartbeat_us * 2 <= raft.election_timeout_us:
        return f"heartbeat_us ({raft.heartbeat_us}) must be at most half of the election timeout"
    least = ROUNDS_IN_A_TIMEOUT * round_us(case)
    if raft.election_timeout_us < least:
        return (
            f"the election timeout is {raft.election_timeout_us} µs, but these links and disks need at least {least} µs"
        )
    entry_bytes = load.payload_bytes + ENTRY_OVERHEAD_BYTES
    entries_a_round = raft.max_inflight_messages * max(1, raft.max_message_bytes // entry_bytes)
    needed = CATCH_UP_FACTOR * load.rate * round_us(case) / 1e6
    if entries_a_round < needed:
        return f"a follower is sent {entries_a_round} entries per round trip, but needs {needed:.0f} to catch up"
    return None


def _base_network(case: Case) -> str | None:
    network = case.network
    if network.loss > BASE_LOSS_MAX or network.duplicate > BASE_LOSS_MAX or network.tail > TAIL_MAX:
        return (
            f"the baseline network never heals, so its loss must be at most {BASE_LOSS_MAX} and its tail at most "
            f"{TAIL_MAX}"
        )
    return None


def replication(case: Case) -> int:
    """Return the replication factor for a test case: three, or the number of nodes if the case damages disks.

    With only three replicas, damage to a minority of the nodes could destroy a majority of one Raft group.
    """
    damaging = any(KINDS[fault.kind].damaging for fault in case.faults)
    return case.nodes if damaging else min(3, case.nodes)
