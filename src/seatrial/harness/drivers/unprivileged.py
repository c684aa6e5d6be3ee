"""Runs a node as the user `nobody` when the harness is root, for programs such as PostgreSQL that reject root."""

from __future__ import annotations

import os
import shutil
import stat
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from seatrial.harness.drivers.packages.installer import packages_directory

NOBODY: Final = 65534
CAP_DAC_READ_SEARCH: Final = 2


def as_nobody(argv: Sequence[object], directory: Path) -> Sequence[object]:
    """If the harness is root, chown the node's directory to `nobody` and return a command that runs as that user.

    If the directory, the cache or Python is below a private directory such as /root, the node keeps one capability that
    lets it reach them. The permissions of the user's directories are never changed.
    """
    if os.geteuid() != 0:
        return argv
    if shutil.which("setpriv") is None:
        raise OSError("this system cannot run as root: install setpriv (util-linux), or use another user")
    for path in (directory, *directory.rglob("*")):  # A disk fault may have restored files as root.
        os.chown(path, NOBODY, NOBODY, follow_symlinks=False)
    command = ["setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"]
    if not all(map(_reachable, (directory, packages_directory(), Path(sys.prefix), Path(sys.base_prefix)))):
        # Containers lack CAP_DAC_READ_SEARCH by default, so fall back to the broader CAP_DAC_OVERRIDE. The secure bit
        # makes access(2) honor the capability.
        capability = "dac_read_search" if _has_capability(CAP_DAC_READ_SEARCH) else "dac_override"
        command += [f"--inh-caps=+{capability}", f"--ambient-caps=+{capability}", "--securebits=+no_setuid_fixup"]
    return [*command, *argv]


def _reachable(path: Path) -> bool:
    return all(parent.stat().st_mode & stat.S_IXOTH for parent in path.resolve().parents if parent.exists())


def _has_capability(number: int) -> bool:
    effective = Path("/proc/self/status").read_text().partition("CapEff:")[2].split()[0]
    return bool(int(effective, 16) >> number & 1)
