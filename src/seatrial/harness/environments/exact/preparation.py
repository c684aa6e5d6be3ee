"""Carries the preparation of a driver into the engine, where nothing can be installed or built."""

from __future__ import annotations

import copy
import json
import os
from pathlib import Path
from typing import Any

from seatrial.harness.cluster.driver import Driver
from seatrial.harness.cluster.errors import CannotRunHere
from seatrial.harness.drivers import registry


def prepare(driver: Driver) -> str:
    """Prepare the host, and return the attributes that this gave to the drivers. Raises CannotRunHere or ValueError."""
    drivers = _drivers_of(driver)
    if any(each.container for each in drivers):
        raise ValueError("--env exact cannot run images or Compose projects, which need their own namespaces")
    before = [{key: _snapshot(value) for key, value in vars(each).items()} for each in drivers]
    registry.prepare(driver)
    changes = [
        {key: value for key, value in vars(each).items() if (key, value) not in old.items()}
        for each, old in zip(drivers, before, strict=True)
    ]
    try:
        return json.dumps(changes, default=lambda value: {"$path": os.fspath(value)})
    except TypeError as error:
        raise CannotRunHere(f"prepare_host may set only attributes that hold plain data or paths: {error}") from error


def restore(driver: Driver, prepared: str) -> None:
    """Give a new driver the attributes that `prepare` returned."""

    def decoded(value: dict[str, Any]) -> object:
        return Path(value["$path"]) if list(value) == ["$path"] else value

    drivers = _drivers_of(driver)
    for each, changes in zip(drivers, json.loads(prepared, object_hook=decoded), strict=True):
        vars(each).update(changes)


def _drivers_of(driver: Driver) -> list[Driver]:
    older = [driver.older_build] if driver.older_build else []
    return [driver, *driver.companion_drivers.values(), *older]


def _snapshot(value: object) -> object:
    return copy.copy(value) if isinstance(value, list | dict | set) else value
