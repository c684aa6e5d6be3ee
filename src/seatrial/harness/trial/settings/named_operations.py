"""Chooses the declared operations that a trial sends to a named system.

Invariant: a stored trial sends the operations that it was stored with. The class of a named driver lists those of the
edition 0.6, which a user's subclass inherits too. Its instances replace them by those of 0.7. In the edition 0.8,
a client with `described_commands` also gets the commands that its server describes.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from seatrial.harness.cluster.driver import Driver
from seatrial.harness.drivers import registry as systems
from seatrial.harness.operations.resp.source import RespSource
from seatrial.harness.operations.sources import with_source
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.workloads.registry import Settings
from seatrial.harness.workloads.user_client import Client


def with_operations_edition(trial: Trial, driver: Driver) -> Trial:
    """Return the trial with the edition of its operations, if its system's operations depend on that."""
    if not _has_editions(trial, driver):
        return trial
    if trial.has_base_operations:
        return replace(trial, operations_edition="0.6")
    return replace(trial, operations_edition=trial.operations_edition or trial.newest_operations_edition)


def driver_of(trial: Trial, options: Mapping[str, str]) -> Driver:
    """Return a driver that lists the trial's operations. What it documents can depend on them. Raises ValueError."""
    driver = systems.by_name(trial.system, trial.version, options)
    if "operations" not in trial.workloads or not _has_editions(trial, driver):
        return driver
    clients = type(driver).clients if trial.has_base_operations else driver.clients
    if operations := Settings(client=trial.client, clients=clients).operations_client():
        driver.clients = {**clients, "operations": _with_described_commands(operations, trial, driver)}
    return driver


def _with_described_commands(client: type[Client], trial: Trial, driver: Driver) -> type[Client]:
    """Add the commands that a RESP server describes. An upgrade gets none, because it adds fields to their replies."""
    settings = getattr(client, "described_commands", None)
    if settings is None or trial.operations_edition in ("0.6", "0.7") or driver.older_build:
        return client
    return with_source(client, RespSource, settings)


def _has_editions(trial: Trial, driver: Driver) -> bool:
    is_named = systems.is_named(trial.system)
    return is_named and driver.clients.get("operations") is not type(driver).clients.get("operations")
