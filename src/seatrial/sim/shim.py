"""Build and load the C shim, which gives compiled code virtual clocks and entropy. `launch` preloads it.

The shim is built once per version of its source and installed atomically in the user's cache, using real files. Without
a compiler or outside Linux, the simulation falls back to the Python patches in `sandbox`, which compiled code does not
see.
"""

from __future__ import annotations

import ctypes
import hashlib
import shutil
import subprocess
import sys
import tempfile
from importlib.resources import files
from pathlib import Path
from typing import Final, Protocol

from seatrial.cache import cache_directory

# The layout of `seatrial_shim` in shim.c.
ACTIVE: Final = 0
WORLD_US: Final = 1
SINCE_US: Final = 2
LOCAL_US: Final = 3
DRIFT_PPM: Final = 4
WALL_US: Final = 5
HOST: Final = 6
CLOCK_READS: Final = 7
ENTROPY_READS: Final = 8
SLEEPS: Final = 9
FIELDS: Final = 16
HOSTS: Final = 256

BUILD_TIMEOUT_S: Final = 60


class ShimUnavailable(Exception):
    """The shim is not available on this machine. The message gives the reason and the remedy."""


def source() -> bytes:
    return files("seatrial.sim").joinpath("shim.c").read_bytes()


def built(directory: Path | None = None) -> Path:
    """Return the path of the shared library, building it if this version is not cached.

    Raises:
        ShimUnavailable: This is not Linux, the C compiler is missing or failed, or the cache is not writable.
    """
    if sys.platform != "linux":
        raise ShimUnavailable(f"preloading a library requires Linux, but this is {sys.platform}")
    text = source()
    directory = directory or cache_directory()
    library = directory / f"shim-{hashlib.blake2b(text, digest_size=8).hexdigest()}.so"
    if library.exists():
        return library
    compiler = shutil.which("cc") or shutil.which("gcc") or shutil.which("clang")
    if compiler is None:
        raise ShimUnavailable("there is no C compiler; install one (cc, gcc or clang)")
    try:
        directory.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=directory) as scratch:
            written = Path(scratch) / "shim.c"
            written.write_bytes(text)
            made = Path(scratch) / "shim.so"
            command = [compiler, "-O2", "-shared", "-fPIC", "-o", str(made), str(written), "-ldl"]
            done = subprocess.run(command, capture_output=True, text=True, timeout=BUILD_TIMEOUT_S, check=False)
            if done.returncode != 0:
                raise ShimUnavailable(f"{compiler} failed: {done.stderr.strip()[-500:]}")
            made.replace(library)
    except OSError as error:
        raise ShimUnavailable(f"the library cannot be built in {directory}: {error}") from error
    return library


class Numbers(Protocol):
    """A mutable array of 64-bit integers."""

    def __getitem__(self, index: int, /) -> int: ...

    def __setitem__(self, index: int, value: int, /) -> None: ...


def loaded() -> Numbers | None:
    """Return the preloaded shim's shared array, or None if the shim is not loaded."""
    try:
        numbers = (ctypes.c_int64 * (FIELDS + HOSTS)).in_dll(ctypes.CDLL(None), "seatrial_shim")
    except (OSError, ValueError, TypeError):
        return None
    return memoryview(numbers).cast("B").cast("q")
