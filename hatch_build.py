"""Builds the hot path with mypyc when SEATRIAL_COMPILE=1: the same source, three to four times as fast in simulation.

    SEATRIAL_COMPILE=1 pip wheel --no-deps -w dist .

Rule: without the variable nothing is compiled and the wheel is pure; with it the sources are in the wheel as well, next
to the extensions, for tracebacks, for mutants and for reading.  All modules go into one call of mypyc, because calls
between modules of one call are native.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

COMPILED = (
    "server/raft/*.py",
    "sim/world.py",
    "sim/clocks.py",
    "simtest/core/trace.py",
    "simtest/core/machine.py",
    "simtest/core/disk.py",
    "simtest/core/network.py",
    "simtest/core/invariants.py",
    "simtest/core/outbox.py",
    "simtest/core/apply.py",
    "simtest/core/host.py",
    "simtest/core/clients.py",
)
SETUP = """
from setuptools import setup
from mypyc.build import mypycify

options = ["--ignore-missing-imports", "--follow-imports=silent", "--config-file="]
extensions = mypycify([*options, *{modules!r}], opt_level="3", debug_level="0", target_dir={target!r})
setup(name="seatrial-compiled", ext_modules=extensions, packages=[])
"""


class CompilingHook(BuildHookInterface[Any]):
    """Adds the extensions to the wheel."""

    PLUGIN_NAME = "custom"
    _built: tempfile.TemporaryDirectory[str] | None = None  # until the wheel is written, or the build has failed

    def _is_wanted(self) -> bool:
        return self.target_name == "wheel" and os.environ.get("SEATRIAL_COMPILE") == "1"

    def dependencies(self) -> list[str]:
        return ["mypy>=1.15", "setuptools>=65", "msgspec>=0.19"] if self._is_wanted() else []

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if not self._is_wanted() or version == "editable":
            return
        source = Path(self.root) / "src"
        package = source / "seatrial"
        modules = [
            str(path.relative_to(source))
            for pattern in COMPILED
            for path in sorted(package.glob(pattern))
            if path.name != "__init__.py"
        ]
        self._built = tempfile.TemporaryDirectory(prefix="seatrial-compiled-")
        target = Path(self._built.name)
        setup = target / "setup.py"
        setup.write_text(SETUP.format(modules=modules, target=str(target / "c")))
        build = ["build_ext", f"--build-lib={target / 'lib'}", f"--build-temp={target / 'temp'}"]
        environment = {**os.environ, "MYPYPATH": str(source)}
        subprocess.run([sys.executable, str(setup), *build], cwd=source, env=environment, check=True)
        for extension in sorted((target / "lib").rglob("*.so")):
            build_data["force_include"][str(extension)] = str(extension.relative_to(target / "lib"))
        build_data["pure_python"] = False
        build_data["infer_tag"] = True

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        if self._built is not None:
            self._built.cleanup()
