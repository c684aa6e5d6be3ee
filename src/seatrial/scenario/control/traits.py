"""Describes a system for the ready line of `seatrial up`, so that a suite can skip the tests that do not apply."""

from __future__ import annotations

from seatrial.checkers.weak_registers import LINEARIZABLE
from seatrial.harness.cluster.driver import operations_lack, options_lack
from seatrial.harness.trial.settings.resolver import register_level_of
from seatrial.history import Json
from seatrial.scenario import ScenarioCluster
from seatrial.scenario.tracking import sees_all_writes


def traits_of(cluster: ScenarioCluster) -> dict[str, Json]:
    driver, endpoints = cluster.driver, cluster.endpoints()
    return {
        "has_status": bool(driver.tells_leader),
        "has_keys": "kv" in driver.clients or all(endpoint.http for endpoint in endpoints),
        "has_topics": all(endpoint.kafka for endpoint in endpoints),
        "changes_members": _supports(cluster, "membership"),
        "transfers_leadership": bool(driver.tells_leader) and _supports(cluster, "transfers"),
        "loses_power": sees_all_writes(cluster._inner),
        "key_group": cluster.kv.group,
        "consistency": register_level_of(driver) or LINEARIZABLE,
        "survives_on_all_nodes": list(driver.survives_on_all_nodes),
    }


def _supports(cluster: ScenarioCluster, need: str) -> bool:
    driver = cluster.driver
    return driver.has_members_api or not (operations_lack(driver, need) or options_lack(driver, need))
