"""Creates a trial's driver, and adds the commands that a RESP server describes to the operations of its client."""

from __future__ import annotations

from collections.abc import Mapping

from seatrial.harness.cluster.driver import Driver
from seatrial.harness.drivers import registry as systems
from seatrial.harness.operations.resp.source import RespSource
from seatrial.harness.operations.sources import with_source
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.workloads.registry import Settings


def driver_of(trial: Trial, options: Mapping[str, str]) -> Driver:
    """Return a driver that lists the trial's operations. What it documents can depend on them. Raises ValueError."""
    driver = systems.by_name(trial.system, trial.version, options)
    if "operations" not in trial.workloads or not hasattr(driver.clients.get("operations"), "described_commands"):
        return driver
    client = Settings(client=trial.client, clients=driver.clients).operations_client()
    assert client is not None
    settings = getattr(client, "described_commands", None)
    if settings is not None and not driver.older_build:  # An upgrade adds fields to the replies of these commands.
        client = with_source(client, RespSource, settings)
    driver.clients = {**driver.clients, "operations": client}
    return driver
