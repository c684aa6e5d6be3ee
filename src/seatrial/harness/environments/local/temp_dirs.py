"""Temporary cluster directories, and the cleanup of those that a dead harness left behind.

Each directory has a marker file that its owner keeps locked. A lock ends with its process and, unlike a pid, is never
reused. The reaper removes the directory of a killed harness. The sweep covers a power loss and a killed reaper.

Invariant: a directory is only swept while its marker's lock is held.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import tempfile
import time
from pathlib import Path
from typing import IO

PREFIX = "seatrial-cluster-"
MARKER = ".owner-pid"
# A directory younger than this may not have its lock yet.
SWEEP_AGE_S = 10.0


class TemporaryWorkspace:
    """A new temporary directory, with a lock that marks it as in use until `close` is called.

    `close` does not delete the directory. Pass it to `Processes.remove_at_end` for that.
    """

    def __init__(self) -> None:
        self.root = Path(tempfile.mkdtemp(prefix=PREFIX))
        self._marker: IO[str] = (self.root / MARKER).open("w")
        fcntl.flock(self._marker, fcntl.LOCK_EX)
        self._marker.write(f"{os.getpid()}\n")
        self._marker.flush()

    def close(self) -> None:
        self._marker.close()


def sweep() -> list[Path]:
    """Remove the directories whose owners are gone, and return them."""
    swept = []
    now = time.time()
    for root in sorted(Path(tempfile.gettempdir()).glob(f"{PREFIX}*")):
        try:
            if now - root.stat().st_mtime < SWEEP_AGE_S:
                continue
            with (root / MARKER).open("r+") as marker:
                fcntl.flock(marker, fcntl.LOCK_EX | fcntl.LOCK_NB)
                shutil.rmtree(root, ignore_errors=True)
                swept.append(root)
        except OSError:  # The directory is in use, belongs to another user, is already gone, or is not a cluster's.
            continue
    return swept
