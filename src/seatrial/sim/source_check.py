"""Detect edits to the source files while simulations are running.

A run uses the sources as they were when its process imported them. An edit while a zygote (fork server) is importing
mixes two versions. An edit between two zygotes, or before a late import in a forked run, makes two runs of a case
differ.

Invariant: a difference that an edit could explain is never reported as nondeterminism.

This module inspects the real process and real files.
"""

from __future__ import annotations

import hashlib
import os
import sys
import time
from collections.abc import Collection

from seatrial.inputs.files import PACKAGE


class SourcesChanged(Exception):
    """The sources changed, so the runs being compared used different versions."""


class ImportedLate(Exception):
    """A run imported a Seatrial module that its fork server had not preloaded. This is a bug in Seatrial."""


def fingerprint() -> str:
    """Return a hash of the names, sizes and modification times of this package's source files."""
    seen = hashlib.blake2b(digest_size=16)
    for path in sorted(PACKAGE.rglob("*.py")):
        try:
            found = path.stat()
        except OSError:  # editors replace files, so one can vanish briefly
            continue
        seen.update(f"{path} {found.st_size} {found.st_mtime_ns}\n".encode())
    return seen.hexdigest()


def were_edited_since(began: float) -> bool:
    """Return whether the source of any imported module was modified after the wall-clock time `began`."""
    now = time.time()
    for module in list(sys.modules.values()):
        file = getattr(module, "__file__", None)
        try:
            # Ignore future timestamps, which come from clock changes or unpacked archives.
            if file and began <= os.stat(file).st_mtime <= now:  # noqa: PTH116
                return True
        except OSError:
            continue
    return False


def refuse_late_imports(before: Collection[str]) -> None:
    """Raise ImportedLate if any module of this package was imported that is not in `before`."""
    late = sorted(name for name in sys.modules.keys() - set(before) if name.split(".")[0] == "seatrial")
    if late:
        raise ImportedLate(
            f"{', '.join(late)} was imported during the run instead of before it, so replays may differ; please "
            "report this bug (the module is missing from harness/environments/simulated/preload.py)"
        )
