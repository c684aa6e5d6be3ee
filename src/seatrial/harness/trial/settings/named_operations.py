"""Chooses the declared operations that a trial sends to a named system.

Invariant: a stored trial sends the operations that it was stored with. The class of a named driver lists those of the
edition 0.6, which a user's subclass inherits too. Its instances replace them by the newest.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from seatrial.harness.cluster.driver import Driver
from seatrial.harness.drivers import registry as systems
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.workloads.registry import Settings


def with_operations_edition(trial: Trial, driver: Driver) -> Trial:
    """Return the trial with the edition of its operations, if its system's operations depend on that."""
    if not _has_editions(trial, driver):
        return trial
    return replace(trial, operations_edition="0.6" if trial.has_base_operations else "0.7")


def driver_of(trial: Trial, options: Mapping[str, str]) -> Driver:
    """Return a driver that lists the trial's operations. What it documents can depend on them. Raises ValueError."""
    driver = systems.by_name(trial.system, trial.version, options)
    if "operations" not in trial.workloads or not _has_editions(trial, driver):
        return driver
    clients = type(driver).clients if trial.has_base_operations else driver.clients
    if operations := Settings(client=trial.client, clients=clients).operations_client():
        driver.clients = {**clients, "operations": operations}
    return driver


def _has_editions(trial: Trial, driver: Driver) -> bool:
    is_named = systems.is_named(trial.system)
    return is_named and driver.clients.get("operations") is not type(driver).clients.get("operations")
