"""Takes the engine from the wheel or compiles it, and caches it under the digest of its source.

The build of the wheel imports this module, so `hatch_build.py` must list each library that it or its imports need.
"""

from __future__ import annotations

import hashlib
import os
import platform
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from functools import cache, partial
from pathlib import Path
from typing import Final

from seatrial.cache import cache_directory
from seatrial.engine.cache_lock import making
from seatrial.errors import CannotRunHere
from seatrial.text.preparations import preparations

SOURCES: Final = Path(__file__).with_name("native")
PREBUILT: Final = Path(__file__).with_name("prebuilt")  # Only a wheel has this directory (hatch_build.py).
ARCHITECTURES: Final = {"x86_64": "x86_64", "aarch64": "arm64"}  # The files in native/arch for each machine.
BUILD_TIMEOUT_S: Final = 300
COMMON_FLAGS: Final = ("-std=gnu11", "-pipe", "-fsigned-char", "-Wall", "-Wextra", f"-I{SOURCES}")
FLAGS: Final = ("-O1",)  # The engine spends its time in the kernel, so -O2 would only take longer to compile.
# These parts run inside the sandbox, so they are compiled without the flags that a caller adds.
PART_FLAGS: Final = ("-O2", "-nostdlib", "-fno-stack-protector", "-Wl,--build-id=none")
SHARED: Final = ("-fPIC", "-shared")
# The agent must load with any C library, so it avoids the checked functions of glibc.
JVM_AGENT_FLAGS: Final = ("-U_FORTIFY_SOURCE", "-fvisibility=hidden", "-Wno-unused-parameter")
PARTS: Final = {
    "vdso": (*SHARED, f"-T{SOURCES}/guest/vdso.lds", "-Wl,--hash-style=both,-soname=linux-vdso.so.1"),
    "preload": (*SHARED, "-fno-builtin", str(SOURCES / "guest" / "python_lines.c")),
    "jvm": (*SHARED, *JVM_AGENT_FLAGS, *map(str, sorted(SOURCES.glob("guest/jvm/*.c")))),
    "subreaper": ("-static", "-ffreestanding", "-fno-builtin"),
}
NOT_CALLS: Final = {"syscalls", "arch_specific_syscall"}  # The kernel names these two limits like calls.


def short_digest(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()[:16]


@cache
def source_digest() -> str:
    files = sorted(path for path in SOURCES.rglob("*") if path.is_file())
    return short_digest(b"".join(bytes(path.relative_to(SOURCES)) + b"\0" + path.read_bytes() for path in files))


def require_platform() -> None:
    if sys.platform != "linux" or platform.machine() not in ARCHITECTURES:
        host = f"{sys.platform} on {platform.machine()}"
        raise CannotRunHere(f"the engine requires Linux on x86-64 or arm64, and this is {host}")


def engine_name(flags: Sequence[str] = FLAGS, machine: str = "") -> str:
    """Return the name of the engine's file in the cache. The GitHub action uses it as the key of its own cache."""
    return f"engine-{machine or platform.machine()}-{source_digest()}-{short_digest(' '.join(flags).encode())[:4]}"


def built(flags: Sequence[str] = FLAGS) -> Path:
    """Return the engine's path, and compile it unless the cache or the wheel has it. Raises CannotRunHere."""
    require_platform()
    engine = cache_directory() / "exact" / engine_name(flags)
    if engine.exists():
        return engine
    prebuilt = PREBUILT / engine.name
    try:
        engine.parent.mkdir(parents=True, exist_ok=True)
        with (
            nullcontext() if prebuilt.exists() else preparations.of("compiling the engine"),
            making(engine),
            tempfile.TemporaryDirectory(dir=engine.parent) as scratch,
        ):
            if not engine.exists():
                _obtain(prebuilt, Path(scratch), flags).replace(engine)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise CannotRunHere(f"the engine cannot be built in {engine.parent}: {error}") from error
    return engine


def find_compiler() -> str | None:
    return shutil.which("cc") or shutil.which("gcc") or shutil.which("clang")


def _obtain(prebuilt: Path, scratch: Path, flags: Sequence[str]) -> Path:
    if prebuilt.exists():
        engine = Path(shutil.copy(prebuilt, scratch))
        engine.chmod(0o755)  # Not every installer keeps the mode.
        return engine
    compiler = find_compiler()
    if compiler is None:
        raise CannotRunHere("there is no C compiler; install one (cc, gcc or clang)")
    return compile_engine(compiler, scratch, flags)


def compile_engine(compiler: str, scratch: Path, flags: Sequence[str] = FLAGS) -> Path:
    """Compile the engine in the directory `scratch`, for the architecture that the compiler targets."""

    def run(*arguments: str | Path) -> str:
        command = [compiler, *COMMON_FLAGS, *map(str, arguments)]
        done = subprocess.run(command, cwd=scratch, capture_output=True, text=True, timeout=BUILD_TIMEOUT_S)
        if done.returncode != 0:
            raise CannotRunHere(f"{compiler} failed: {done.stderr.strip()[-4000:]}")
        return done.stdout

    macros = run("-E", "-dM", SOURCES / "base" / "base.h")
    architecture = next(files for machine, files in ARCHITECTURES.items() if f"#define __{machine}__ " in macros)
    calls = sorted(set(re.findall(r"#define __NR_(\w+) ", macros)) - NOT_CALLS)
    (scratch / "call_names.inc").write_text("".join(f'[__NR_{name}] = "{name}",\n' for name in calls))
    for name, more in PARTS.items():
        versions = [SOURCES / "arch" / f"{architecture}.lds"] if name == "vdso" else []
        run(*PART_FLAGS, *more, "-o", f"{name}.bin", SOURCES / "guest" / f"{name}.c", *versions)
    sources = sorted(path for path in SOURCES.rglob("*.c") if path.parent.name not in ("arch", "guest", "jvm"))
    sources += sorted(SOURCES.glob(f"arch/{architecture}*.c"))
    assert len({source.stem for source in sources}) == len(sources), "the object files share one directory"
    with ThreadPoolExecutor(len(os.sched_getaffinity(0))) as pool:
        list(pool.map(partial(run, *flags, "-I.", "-c"), sources))
    # A static engine also runs on hosts with another C library, to which a bundle may take it.
    has_static_library = Path(run("-print-file-name=libc.a").strip()).is_absolute()
    if has_static_library and "-fsanitize" not in " ".join(flags):
        flags = [*flags, "-static"]
    run(*flags, "-o", "engine", *(f"{source.stem}.o" for source in sources))
    return scratch / "engine"
