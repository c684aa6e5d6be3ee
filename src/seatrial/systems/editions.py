"""Chooses the operations of a named system by the edition of its driver."""

import inspect
from typing import Any

from seatrial.api import Driver

EDITIONS = ("0.7", "0.8", "0.9")  # Any other value, such as "enterprise", describes the system itself.


def clients_with(operations: type, driver: Driver, named: type[Driver]) -> Any:
    """Return the driver's clients with these operations, which need the edition 0.7.

    A user's subclass of the `named` driver keeps its clients if it declares no edition, or has chosen its own.
    """
    is_named = type(driver) is named or driver.is_user_build  # --system-binary derives a class from the named one.
    has_edition = is_named or inspect.getattr_static(driver, "edition", None) in EDITIONS
    if has_edition and driver.clients is named.clients:
        return {**driver.clients, "operations": operations}
    return driver.clients
