"""Adds the commands that a RESP server describes to the operations of a client with `described_commands`."""

from __future__ import annotations

from seatrial.harness.cluster.driver import Driver
from seatrial.harness.operations.resp.source import RespSource
from seatrial.harness.operations.sources import with_source


def add_described_commands(driver: Driver) -> None:
    """Do not call this for an upgrade, which adds fields to the replies of these commands."""
    client = driver.clients.get("operations")
    settings = getattr(client, "described_commands", None)
    if client is not None and settings is not None:
        driver.clients = {**driver.clients, "operations": with_source(client, RespSource, settings)}
