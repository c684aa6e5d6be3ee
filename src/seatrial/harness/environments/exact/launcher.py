"""Starts the Python process of a harness under the engine, for a driver."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Final

from seatrial.engine.build import built
from seatrial.engine.bundle import Bundle
from seatrial.engine.launcher import BundleLauncher, Launcher
from seatrial.engine.recording import Launch, Recording
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.drivers.toml_driver import TomlDriver
from seatrial.harness.environments.exact import preparation, surroundings

OPTIONAL_IMPORT: Final = "\ntry: import {}\nexcept (Exception, SystemExit): pass"


class HarnessLauncher(Launcher):
    """Prepares the host for a driver, and runs Python under the engine. Raises CannotRunHere or ValueError.

    Args:
        order: What the harness inside finds in the file `ORDER`.
        modules: The modules that it imports. Python compiles any others during each run.
        warm_up: Python code that loads further modules, so that they too are compiled in advance.
        libraries: The modules that the user's code may import. They are compiled in advance, if they exist.
        texts: The paths and contents of the user's files, which may name variables and entries of /tmp.
        own_paths: The user's files and directory. A bundle may contain the files of their checkouts.
        recorded: The execution to compare with. Its launch is repeated if possible.
        has_template: Whether the harness makes the request `PARK`. Its arguments then end with the modules.
    """

    def __init__(
        self,
        driver: Driver,
        order: str,
        *,
        modules: Sequence[str],
        warm_up: str = "",
        libraries: Sequence[str] = (),
        texts: Sequence[str],
        own_paths: Sequence[Path] = (),
        recorded: Recording | None,
        has_template: bool = False,
    ) -> None:
        built()
        prepared = preparation.prepare(driver)
        modules = [*modules, "httpcore", "anyio._backends._asyncio", "concurrent.futures.thread", "importlib.readers"]
        modules += ["tomllib"]
        modules += ["seatrial.cli.launcher", "seatrial.server.process"] if driver.name == "own" else []
        if type(driver).__module__.startswith("seatrial.systems."):  # It imports the system's client library.
            modules.append(type(driver).__module__)
        if isinstance(driver, TomlDriver) and driver.has_grpc_calls:
            modules.append("seatrial.harness.drivers.toml_grpc")
        variables = surroundings.mentioned_variables(texts)
        if recorded is not None and recorded.launch.can_repeat(order):
            launch = recorded.launch
        else:
            environment = surroundings.environment([*modules, *libraries])
            shares = surroundings.shares([order, prepared, *texts, *(environment | variables).values()])
            launch = Launch(sys.executable, environment, shares, order, prepared)
        super().__init__(launch, variables=variables, own_paths=own_paths, recorded=recorded, has_template=has_template)
        self._modules = modules
        warm_up += "".join(OPTIONAL_IMPORT.format(library) for library in libraries)
        self._compile = partial(surroundings.compile_modules, modules, launch.environment, warm_up)
        if not has_template:
            self._compile()

    def _command(self, arguments: Sequence[str]) -> list[str]:
        return [self._launch.python, "-P", *arguments, *(self._modules if self._has_template else ())]

    def _prepare_template(self) -> None:
        self._compile()

    def _compared_variables(self) -> dict[str, str]:
        return {name: value for name, value in self._launch.environment.items() if name not in surroundings.FIXED}

    def _other_inputs(self) -> dict[str, str]:
        return {"the path of Python": self._launch.python} | super()._other_inputs()


def bundle_launcher(driver: Driver, recorded: Recording, bundle: Bundle) -> BundleLauncher:
    """Return the launcher of a bundle, and give the driver its recorded preparation."""
    launcher = BundleLauncher(recorded, bundle)
    preparation.restore(driver, recorded.launch.prepared)
    return launcher
