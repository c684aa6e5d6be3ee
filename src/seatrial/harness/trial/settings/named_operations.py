"""Creates a trial's driver, which lists the operations that the trial sends."""

from __future__ import annotations

from collections.abc import Mapping

from seatrial.harness.cluster.driver import Driver
from seatrial.harness.drivers import registry as systems
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.workloads.registry import Settings


def driver_of(trial: Trial, options: Mapping[str, str]) -> Driver:
    """Return the driver. What it documents can depend on the operations of `--client`. Raises ValueError."""
    driver = systems.by_name(trial.system, trial.version, options)
    if trial.client and "operations" in trial.workloads and "operations" in driver.clients:
        client = Settings(client=trial.client, clients=driver.clients).operations_client()
        driver.clients = {**driver.clients, "operations": client or driver.clients["operations"]}
    return driver
