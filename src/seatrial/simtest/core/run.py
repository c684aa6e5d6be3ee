"""Run one case at the core level: faults and load, recovery, a total power loss, and the final checks.

The first violation ends the run. An exception in a node ("crash"), a run that does not end ("event-storm") and a
cluster that does not recover ("liveness") are violations too.

Invariant: the outcome depends only on the case.
"""

from __future__ import annotations

import traceback
from collections.abc import Callable

from seatrial import marks
from seatrial.checkers.base import Evidence, Validity
from seatrial.checkers.linear.checker import Linearizability
from seatrial.sim.case import Case, Outcome, Violation
from seatrial.sim.world import EVENTS_MAX, EventStorm
from seatrial.simtest.core.adapter import MakeCore, make_raft_node
from seatrial.simtest.core.cluster import CoreCluster, NotReached
from seatrial.simtest.core.invariants import SafetyViolation
from seatrial.simtest.core.nemesis import Nemesis
from seatrial.simtest.core.recovery import (
    await_end_of_changes,
    change_members_again,
    compare_replicas,
    connected_core,
    find_acknowledged,
    recover,
)


def run_case(
    case: Case,
    *,
    trace: Callable[[str], None] | None = None,
    make_core: MakeCore = make_raft_node,
    events_max: int = EVENTS_MAX,
) -> Outcome:
    """Run a case and check it.

    Args:
        case: A case of the core level.
        trace: Called with one line for each message, timer, save and fault.
        make_core: Creates each node's consensus core. See `adapter` for using another implementation.
        events_max: The number of events above which the run counts as a message storm.

    Raises:
        ValueError: The case is of another level or contains a fault that this level does not support.
    """
    if case.level != "core":
        raise ValueError(
            f"this case is for the {case.level} level, not the core level; run it with seatrial.simtest.{case.level}"
        )
    marks.taken()
    cluster = CoreCluster(case, trace=trace, make_core=make_core)
    cluster.world.events_max = events_max
    nemesis = Nemesis(cluster)
    violation = _violation_of(cluster, nemesis) or _nonlinearizable(cluster)
    if violation is not None:
        cluster.log(f"VIOLATION {violation.name}: {violation.message}")
    counts = cluster.recorder.counts
    # The violation's message is excluded, because it may contain addresses and local paths.
    broken = "" if violation is None else f"{violation.name} at {violation.at_us}"
    cluster.digest.text(f"{cluster.describe()} {sorted(counts.items())} {broken}")
    reached = marks.taken()
    if violation is not None:
        for host in cluster.hosts.values():
            host.condemn()
        nemesis.end()
    return Outcome(
        violations=() if violation is None else (violation,),
        digest=cluster.digest.hexdigest(),
        events=cluster.world.events,
        virtual_us=cluster.world.now_us,
        operations=dict(counts),
        bit=nemesis.bit(),
        marks=reached,
    )


def _violation_of(cluster: CoreCluster, nemesis: Nemesis) -> Violation | None:
    """Run all phases of the case and return the first violation, if any."""
    try:
        cluster.add_clients()
        cluster.run_for(cluster.case.duration_us)
        nemesis.end()
        _recover_all(cluster)
    except SafetyViolation as broken:
        return broken.violation
    except EventStorm as storm:
        return Violation(name="event-storm", message=str(storm), at_us=cluster.world.now_us)
    except NotReached as late:
        return Violation(name="liveness", message=str(late), at_us=cluster.world.now_us)
    except Exception as error:
        detail = {"traceback": traceback.format_exc()}  # only for the reader, and excluded from the digest
        message = f"{type(error).__name__}: {error}"
        return Violation(name="crash", message=message, at_us=cluster.world.now_us, detail=detail)
    return None


def _recover_all(cluster: CoreCluster) -> None:
    for client in cluster.clients:
        client.stop()
    cluster.log("the faults are over: a connected core must recover")
    cluster.network.calm()
    cluster.forget_messages()  # otherwise an in-flight configuration could require nodes outside the connected quorum
    core = connected_core(cluster)
    others = [node_id for node_id in cluster.hosts if node_id not in core]
    cut = cluster.cut(*(pair for pair in cluster.network.links if pair[0] in others or pair[1] in others))
    recover(cluster, core)
    cluster.remove(cut)
    cluster.log("everything is healed")
    recover(cluster, list(cluster.hosts))
    await_end_of_changes(cluster)
    compare_replicas(cluster)
    cluster.log("a power cut of everything")
    for host in cluster.hosts.values():
        host.crash("lost")
    cluster.run_for(1_000)
    for host in cluster.hosts.values():
        host.start()
    recover(cluster, list(cluster.hosts))
    change_members_again(cluster)
    cluster.check()
    compare_replicas(cluster)
    find_acknowledged(cluster)


def _nonlinearizable(cluster: CoreCluster) -> Violation | None:
    history = cluster.recorder.history()
    if not len(history):
        return None
    verdict = Linearizability(initial=None).check(Evidence(history=history))
    if verdict.validity is Validity.VALID:
        return None
    now = cluster.world.now_us
    if verdict.validity is Validity.UNKNOWN:
        return Violation(name="undecided", message=verdict.reason, at_us=now)
    anomaly = verdict.anomalies[0]
    at_us = now if anomaly.time_ns is None else anomaly.time_ns // 1000
    return Violation(name=anomaly.name, message=anomaly.message, at_us=at_us, detail=dict(anomaly.detail))
