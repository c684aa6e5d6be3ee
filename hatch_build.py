"""The wheel's build hook: the engine, and optional compilation with mypyc.

On Linux with a C compiler, the wheel carries the engine, so that its users need no compiler. SEATRIAL_ENGINE_CC names
another compiler, such as aarch64-linux-gnu-gcc for arm64. If it is empty, the engine is compiled at its first use.

    SEATRIAL_COMPILE=1 pip wheel --no-deps -w dist .

mypyc makes simulation three to four times as fast. The sources stay next to its extensions, because tracebacks and
mutants need them. All modules are compiled in one call, so that calls between them are native.
"""

from __future__ import annotations

import os
import struct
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
ELF_MACHINES = {62: "x86_64", 183: "aarch64"}
PT_INTERP = 3


def describe_program(program: bytes) -> tuple[str, bool]:
    """Return the machine of an ELF program, and whether it is linked statically."""
    machine, table, entry_size, count = struct.unpack_from("<18xH12xQ14xHH", program)
    segments = [struct.unpack_from("<I", program, table + index * entry_size)[0] for index in range(count)]
    return ELF_MACHINES[machine], PT_INTERP not in segments


def platform_tag(machine: str, is_static: bool) -> str:
    """A static engine runs with any C library. Otherwise the wheel fits only hosts like the one that built it."""
    return f"manylinux_2_17_{machine}.musllinux_1_1_{machine}" if is_static else f"linux_{machine}"


class CompilingHook(BuildHookInterface[Any]):
    """Adds the engine and the extensions to the wheel."""

    PLUGIN_NAME = "custom"
    _built: tempfile.TemporaryDirectory[str] | None = None  # until the wheel is written, or the build has failed

    def _is_wanted(self) -> bool:
        return self.target_name == "wheel" and os.environ.get("SEATRIAL_COMPILE") == "1"

    def dependencies(self) -> list[str]:
        for_mypyc = ["mypy>=1.15", "setuptools>=65", "msgspec>=0.19"] if self._is_wanted() else []
        return ["platformdirs>=4.3", *for_mypyc]  # `seatrial.engine.build` imports it.

    def _add_engine(self, source: Path, scratch: Path, build_data: dict[str, Any]) -> None:
        sys.path.insert(0, str(source))
        from seatrial.engine import build
        from seatrial.errors import CannotRunHere

        chosen = os.environ.get("SEATRIAL_ENGINE_CC")
        compiler = build.find_compiler() if chosen is None and sys.platform == "linux" else chosen
        if not compiler:
            return
        scratch.mkdir()
        try:
            engine = build.compile_engine(compiler, scratch)
        except (CannotRunHere, OSError, subprocess.TimeoutExpired) as error:
            if chosen:
                raise
            self.app.display_warning(f"The wheel will lack the engine, which only --env exact needs: {error}")
            return
        machine, is_static = describe_program(engine.read_bytes())
        packed = build.PREBUILT.relative_to(source) / build.engine_name(machine=machine)
        build_data["force_include"][str(engine)] = str(packed)
        build_data["pure_python"] = False
        if not self._is_wanted():  # The extensions of mypyc need a narrower tag.
            build_data["tag"] = f"py3-none-{platform_tag(machine, is_static)}"

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if version == "editable":
            return
        source = Path(self.root) / "src"
        package = source / "seatrial"
        self._built = tempfile.TemporaryDirectory(prefix="seatrial-build-")
        target = Path(self._built.name)
        self._add_engine(source, target / "engine", build_data)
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
