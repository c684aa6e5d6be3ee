"""The check with which every test ends: in pytest, Go and Rust, and under `seatrial up`.

Invariant: a step that cannot be completed makes the verdict UNKNOWN, and the steps that need no cluster still run.
"""

from __future__ import annotations

from collections.abc import Awaitable, Sequence
from contextlib import suppress
from typing import Final

from seatrial.checkers.base import Validity, Verdict
from seatrial.harness.cluster.errors import ClusterError, NodeExited
from seatrial.harness.cluster.status import StatusByNode
from seatrial.harness.scripted.errors import CheckFailed
from seatrial.harness.trial.judge.checking import verdict_of_exits
from seatrial.harness.trial.live.convergence import converged
from seatrial.inputs import plugins
from seatrial.scenario.checking import unknown
from seatrial.scenario.cluster import DIGEST_TIMEOUT_S, ScenarioCluster
from seatrial.scenario.fault_obstacles import obstacles_of
from seatrial.scenario.key_checks import read_keys_back, verdicts_of_keys
from seatrial.scenario.proxy_load import with_proxy_overload
from seatrial.scenario.recording_cluster import DOWN
from seatrial.scenario.topic_checks import notices_of_topics, read_topics_back, verdicts_of_topics
from seatrial.scenario.tracking import HOW_NOT_TO_TRACK, SIGNAL_UNDER_GUARD, has_had_signal_under_guard, is_tracked
from seatrial.scenario.traffic import Traffic

STEP_TIMEOUT_S: Final = 30.0
STEPS_MAX: Final = 10  # Callers limit the whole check to this many steps.
OWN_CLIENT: Final = "If the test also changes this key with its own client, declare the key as unchecked."


async def final_verdicts(cluster: ScenarioCluster, timeout_s: float, *, has_failed: bool = False) -> list[Verdict]:
    """Heal the cluster, read everything back, and return the verdicts on the whole run.

    Args:
        timeout_s: The time limit of each step.
        has_failed: Whether the test has already failed. The cluster is then left as it is, and only its records count.
    """
    # A crash explains more than the waits that would fail after it.
    is_examined = not (has_failed or cluster.node_checks.crashes())
    verdicts = await _examine(cluster, timeout_s) if is_examined else []
    await cluster.statuses()
    await cluster.node_checks.try_hang_ups()
    verdicts += map(unknown, await obstacles_of(cluster))
    return _without_repeats([*recorded_verdicts(cluster, were_read=is_examined), *verdicts])


def recorded_verdicts(cluster: ScenarioCluster, *, were_read: bool = False) -> list[Verdict]:
    """Return the verdicts that need only the records: on exits, logs, keys, topics and statuses, and earlier ones."""
    with suppress(CheckFailed):  # Its verdicts are recorded.
        cluster.node_checks.demand_no_crash()
    verdicts = [
        *cluster.records.verdicts,
        *verdicts_of_keys(cluster),
        *verdicts_of_topics(cluster, were_read=were_read),
    ]
    if not cluster.node_checks.crashes():  # This may be the only check of a test that has sent no request.
        verdicts.append(verdict_of_exits(()))
    if cluster.driver.tells_leader and any(sample.role for sample in cluster.records.statuses):
        verdicts += cluster._judged("raft-invariants")
    return _without_repeats(verdicts)


def notices_of(cluster: ScenarioCluster) -> list[str]:
    """Return the limits of the check that even a test which passes shows."""
    return list(dict.fromkeys([*cluster.data_reach.notices, *notices_of_topics(cluster)]))


def advice_on(cluster: ScenarioCluster, *, has_own_client: bool = True) -> list[str]:
    """Return how the test or the harness, and not the system, may have caused a failed check."""
    has_bad_key = any(verdict.validity is Validity.INVALID for verdict in verdicts_of_keys(cluster))
    advice = [OWN_CLIENT] if has_bad_key and has_own_client else []
    return advice + ([HOW_NOT_TO_TRACK] if is_tracked(cluster._inner) and cluster.node_checks.crashes() else [])


async def warnings_of_tracking(cluster: ScenarioCluster) -> list[str]:
    """Return how the tracking of writes may have caused a test's own failure."""
    try:
        return [SIGNAL_UNDER_GUARD] if await has_had_signal_under_guard(cluster._inner) else []
    except ClusterError as error:
        return [str(error)]


async def judge_traffic(cluster: ScenarioCluster, traffic: Traffic, timeout_s: float) -> list[Verdict]:
    """Stop and check a traffic, and return the verdicts that this has added to the cluster's records."""
    records = cluster.records
    earlier, records.verdicts = records.verdicts, []
    try:
        await traffic.assert_valid(timeout_s)
    except CheckFailed as failure:
        records.verdicts += [verdict for verdict in failure.verdicts if verdict not in records.verdicts]
    except Exception as error:
        cause = str(error) if isinstance(error, ClusterError) else plugins.where(error)
        records.verdicts.append(unknown("; ".join([f"the check did not finish: {cause}", *unhealed_faults(cluster)])))
        cluster.node_checks.add_to_failed_test()
    finally:
        verdicts, records.verdicts = records.verdicts, earlier + records.verdicts
    return verdicts


def unhealed_faults(cluster: ScenarioCluster) -> list[str]:
    latest = {event.id: event for event in cluster.records.faults}
    active = [event.description for event in latest.values() if event.type == "inject"]
    return [f"the fault '{description}' is still active, so heal it first" for description in active]


async def _examine(cluster: ScenarioCluster, timeout_s: float) -> list[Verdict]:
    """Heal the cluster, and run the checks that send requests."""
    verdicts = await _step(cluster, "the nodes could not be started", _heal(cluster, timeout_s))
    if not verdicts and cluster.driver.tells_leader:
        verdicts += await _step(cluster, "the healed cluster did not recover", cluster.wait_for_leader(timeout_s))
    if verdicts:
        return verdicts
    verdicts += await _step(cluster, "a final read failed", read_keys_back(cluster, timeout_s))
    verdicts += await _step(cluster, "a final fetch failed", read_topics_back(cluster, timeout_s))
    for traffic in [traffic for traffic in cluster._loads if traffic.needs_check]:
        verdicts += await judge_traffic(cluster, traffic, timeout_s)
    if cluster.driver.tells_leader and all(verdict.validity is Validity.VALID for verdict in verdicts):
        verdicts += await _compare_replicas(cluster, timeout_s)
    return verdicts


async def _heal(cluster: ScenarioCluster, timeout_s: float) -> None:
    """Heal all faults and start all nodes. One that may exit, as after damage to its data, may refuse to start."""
    for removed in cluster._may_have_left.difference(cluster.nodes):  # It is no fault that such a node stays down.
        cluster._faults.end(DOWN, removed)
    try:
        await cluster.heal_everything(timeout_s)
    except NodeExited:
        if cluster.node_checks.crashes():
            raise


async def _step(cluster: ScenarioCluster, failure: str, work: Awaitable[object]) -> list[Verdict]:
    """Await a step, and return the UNKNOWN verdict that explains its failure, if it fails."""
    try:
        await work
    except (ClusterError, TimeoutError) as error:
        return [unknown(await with_proxy_overload(cluster, f"{failure}: {error}"))]
    return []


async def _compare_replicas(cluster: ScenarioCluster, timeout_s: float) -> list[Verdict]:
    may_be_absent = {*cluster._may_have_left, *cluster._may_refuse_to_run, *cluster.node_checks.expected}

    async def of_replicas() -> StatusByNode:
        statuses = await cluster.statuses(digest=True, timeout=DIGEST_TIMEOUT_S)
        absent = {node for node in may_be_absent if all(status.error for status in statuses.get(node, ()))}
        return {node: of_node for node, of_node in statuses.items() if node not in absent}

    difference = await converged(of_replicas, timeout_s, expects_digests=cluster.driver.gives_digests)
    if difference is None:
        return []
    compared = cluster._judged("replica-equality") if difference.in_state else []
    states = "".join(f"\n  node {node}: {state}" for node, state in cluster.last_state().items())
    reason = f"the healed nodes did not agree within {timeout_s:g} s ({difference.text}); last seen:{states}"
    invalid = [one for one in compared if one.validity is Validity.INVALID]
    return invalid or [unknown(await with_proxy_overload(cluster, reason))]


def _without_repeats(verdicts: Sequence[Verdict]) -> list[Verdict]:
    return [verdict for at, verdict in enumerate(verdicts) if verdict not in verdicts[:at]]
