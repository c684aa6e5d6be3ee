"""The wheel's build hook: type stubs for old module names, and optional compilation with mypyc.

    SEATRIAL_COMPILE=1 pip wheel --no-deps -w dist .

Compilation makes simulation three to four times as fast. Without the variable the wheel is pure Python. With it, the
sources stay next to the extensions, because tracebacks and mutants need them. All modules are compiled in one call of
mypyc, so that calls between them are native.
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


def write_stubs(package: Path, target: Path) -> None:
    """Write a stub for each old module name, because type checkers do not run the finder in `former_names`."""
    names = dict(line.split() for line in (package / "former_names.txt").read_text().splitlines())
    packages = {old.rpartition(".")[0] for old in names}
    for old, new in names.items():
        stub = target / "seatrial" / (old.replace(".", "/") + ("/__init__.pyi" if old in packages else ".pyi"))
        stub.parent.mkdir(parents=True, exist_ok=True)
        stub.write_text(f"from seatrial.{new} import *\n")


class CompilingHook(BuildHookInterface[Any]):
    """Adds the stubs and the extensions to the wheel."""

    PLUGIN_NAME = "custom"
    _built: tempfile.TemporaryDirectory[str] | None = None  # until the wheel is written, or the build has failed

    def _is_wanted(self) -> bool:
        return self.target_name == "wheel" and os.environ.get("SEATRIAL_COMPILE") == "1"

    def dependencies(self) -> list[str]:
        return ["mypy>=1.15", "setuptools>=65", "msgspec>=0.19"] if self._is_wanted() else []

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if version == "editable":
            return
        source = Path(self.root) / "src"
        package = source / "seatrial"
        self._built = tempfile.TemporaryDirectory(prefix="seatrial-build-")
        target = Path(self._built.name)
        write_stubs(package, target / "stubs")
        for stub in sorted((target / "stubs").rglob("*.pyi")):
            build_data["force_include"][str(stub)] = str(stub.relative_to(target / "stubs"))
        if not self._is_wanted():
            return
        modules = [
            str(path.relative_to(source))
            for pattern in COMPILED
            for path in sorted(package.glob(pattern))
            if path.name != "__init__.py"
        ]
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
