"""Compiles the engine on first use, and caches it under the digest of its source."""

from __future__ import annotations

import hashlib
import platform
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from seatrial.sim.shim import cache_directory

SOURCES: Final = Path(__file__).with_name("engine")
BUILD_TIMEOUT_S: Final = 300
# Programs see the vDSO's code, so it is compiled without the flags that a caller adds.
VDSO_FLAGS: Final = (
    *("-O2", "-fPIC", "-shared", "-nostdlib", "-fno-stack-protector"),
    "-Wl,--hash-style=both,--build-id=none,-soname=linux-vdso.so.1",
)


class EngineUnavailable(Exception):
    """The engine cannot run on this machine. The message gives the reason and the remedy."""


def source_digest() -> str:
    digest = hashlib.blake2b(digest_size=8)
    for path in sorted(SOURCES.iterdir()):
        digest.update(path.name.encode() + b"\0" + path.read_bytes())
    return digest.hexdigest()


def built(flags: Sequence[str] = ("-O2",)) -> Path:
    """Return the path of the engine, and compile it with `flags` unless it is cached. Raises EngineUnavailable."""
    if (sys.platform, platform.machine()) != ("linux", "x86_64"):
        raise EngineUnavailable(f"it requires Linux on x86-64, and this is {sys.platform} on {platform.machine()}")
    variant = hashlib.blake2b(" ".join(flags).encode(), digest_size=2).hexdigest()
    engine = cache_directory() / "exact" / f"engine-{source_digest()}-{variant}"
    if engine.exists():
        return engine
    try:
        engine.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=engine.parent) as scratch:
            _compile(Path(scratch), flags).replace(engine)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise EngineUnavailable(f"the engine cannot be built in {engine.parent}: {error}") from error
    return engine


def _compile(scratch: Path, flags: Sequence[str]) -> Path:
    compiler = shutil.which("cc") or shutil.which("gcc") or shutil.which("clang")
    if compiler is None:
        raise EngineUnavailable("there is no C compiler; install one (cc, gcc or clang)")

    def run(*arguments: str | Path) -> str:
        command = [compiler, "-std=gnu11", "-Wall", "-Wextra", *map(str, arguments)]
        done = subprocess.run(command, cwd=scratch, capture_output=True, text=True, timeout=BUILD_TIMEOUT_S)
        if done.returncode != 0:
            raise EngineUnavailable(f"{compiler} failed: {done.stderr.strip()[-4000:]}")
        return done.stdout

    calls = re.findall(r"#define __NR_(\w+) (\d+)", run("-E", "-dM", SOURCES / "engine.h"))
    (scratch / "call_names.inc").write_text("".join(f'[{number}] = "{name}",\n' for name, number in calls))
    run(*VDSO_FLAGS, "-T", SOURCES / "vdso.lds", "-o", "vdso.so", SOURCES / "vdso.c")
    run(*flags, "-I.", "-o", "engine", *sorted(path for path in SOURCES.glob("*.c") if path.name != "vdso.c"))
    return scratch / "engine"
