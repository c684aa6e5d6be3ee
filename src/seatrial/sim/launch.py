"""Start *pinned* processes, in which a simulation replays exactly.

A pinned process has a fixed hash seed, fixed memory addresses and a fixed environment, and preloads the C shim.

Each of these sources of nondeterminism has caused a real difference between replays:

- The iteration order of sets of strings is fixed by PYTHONHASHSEED=0.
- Addresses determine the hashes of plain objects and, before Python 3.12, of None. Address randomisation is disabled
  (personality ADDR_NO_RANDOMIZE), and the environment is fixed because its size shifts later addresses.
- Compiled code reads the real clocks and entropy regardless of Python patches, so the C shim is preloaded.

Anything that cannot be pinned is reported, never silently skipped. Pure-Python programs also replay without the shim.
This module manages the real process, so it may use facilities that simulated code may not.
"""

from __future__ import annotations

import ctypes
import os
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from seatrial.sim.shim import ShimUnavailable, built, loaded

ADDR_NO_RANDOMIZE: Final = 0x0040000
_ASK: Final = 0xFFFFFFFF
_MARK: Final = "SEATRIAL_PINNED"
_KEPT: Final = ("HOME", "PATH", "XDG_CACHE_HOME")  # inherited variables, which do not vary between one user's runs
# A bare interpreter runs this stub to disable address randomisation with personality(2), which survives exec.
_STUB: Final = (
    "import ctypes,os,sys\n"
    "libc=ctypes.CDLL(None)\n"
    f"libc.personality(ctypes.c_ulong(libc.personality(ctypes.c_ulong({_ASK}))|{ADDR_NO_RANDOMIZE}))\n"
    "os.execve(sys.argv[1],sys.argv[1:],dict(os.environ))\n"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Pinning:
    """The sources of nondeterminism that are fixed (pinned) in this process.

    `missing` has one message for each source that is not, with the consequence.
    """

    hash_seed: bool
    addresses: bool
    shim: bool
    missing: tuple[str, ...] = ()

    @property
    def complete(self) -> bool:
        return self.hash_seed and self.addresses and self.shim


def pinning() -> Pinning:
    """Return which sources of nondeterminism are fixed (pinned) in this process."""
    hash_seed = os.environ.get("PYTHONHASHSEED") == "0"
    addresses = not addresses_are_random()
    shimmed = loaded() is not None
    missing = []
    if not hash_seed:
        missing.append("PYTHONHASHSEED is not 0, so sets of strings are ordered differently in each process")
    if not addresses and sys.version_info < (3, 12):
        missing.append("address randomisation is on, and before Python 3.12 hash(None) is an address")
    elif not addresses:
        missing.append("address randomisation is on: sets of plain objects are ordered differently in each process")
    if not shimmed:
        missing.append(f"the C shim is not preloaded ({_why_no_shim()}): compiled clients (aiokafka's) may not replay")
    return Pinning(hash_seed=hash_seed, addresses=addresses, shim=shimmed, missing=tuple(missing))


def addresses_are_random() -> bool:
    """Return whether address space randomisation is enabled for this process."""
    if sys.platform != "linux":
        return True
    return not ctypes.CDLL(None).personality(ctypes.c_ulong(_ASK)) & ADDR_NO_RANDOMIZE


def pinned_environment() -> dict[str, str]:
    """Return all environment variables for a deterministic (pinned) process, including a fixed hash seed."""
    environment = {name: os.environ[name] for name in _KEPT if name in os.environ}
    environment |= {"PYTHONHASHSEED": "0", "LANG": "C.UTF-8", _MARK: "1"}
    try:
        environment["LD_PRELOAD"] = str(built())
    except ShimUnavailable:
        # Without the shim, aiokafka's C extensions would read the real clock, which is far from the simulated one.
        environment |= {"LD_PRELOAD": "", "AIOKAFKA_NO_EXTENSIONS": "1"}
    return environment


def pinned_command(arguments: list[str]) -> list[str]:
    """Return a command that runs this interpreter with `arguments`, without address randomisation if possible."""
    if sys.platform != "linux":
        return [sys.executable, *arguments]
    return [sys.executable, "-I", "-S", "-c", _STUB, sys.executable, *arguments]


def ensure_deterministic_process(*, environment: Mapping[str, str] | None = None) -> Pinning:
    """Re-execute this program in a pinned process, or return immediately if it already runs in one.

    This is for programs that simulate in their own process. Call it first, because the program starts again from the
    beginning. Code that runs through `zygote` does not need it.

    Args:
        environment: Variables to add to the fixed environment.

    Returns:
        The sources of nondeterminism that are fixed in the process.
    """
    if os.environ.get(_MARK) != "1":
        sys.stdout.flush()
        sys.stderr.flush()
        command = pinned_command(sys.orig_argv[1:])
        os.execve(command[0], command, pinned_environment() | dict(environment or {}))
    return pinning()


def _why_no_shim() -> str:
    try:
        return f"the library exists at {built()}" if os.environ.get(_MARK) != "1" else "the system did not allow it"
    except ShimUnavailable as reason:
        return str(reason)
