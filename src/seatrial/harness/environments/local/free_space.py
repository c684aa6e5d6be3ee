"""Observes whether the host has run out of space for a node's files, which no verdict may blame on the node."""

from __future__ import annotations

import errno
import os
import resource
import shutil
import tempfile
from pathlib import Path
from typing import Final

ROOM_MIN: Final = 64 << 20  # With less free space than this, the built-in server rejects records.
PROBE_BYTES: Final = 64 << 10


def lack_of_space(directory: Path) -> str | None:
    """Return why files in the directory cannot grow now, or None if they can."""
    if not directory.is_dir():
        return None
    if (free := shutil.disk_usage(directory).free) < ROOM_MIN:
        return f"the host's disk was full ({free >> 20} MB free)"
    limit, _ = resource.getrlimit(resource.RLIMIT_FSIZE)
    if limit != resource.RLIM_INFINITY and limit - _largest_file(directory) < ROOM_MIN:
        return f"the host limited its files to {limit:,} bytes (ulimit -f)"
    return "its disk quota was exceeded" if _is_over_quota(directory) else None


def _largest_file(directory: Path) -> int:
    return max((path.lstat().st_size for path in directory.rglob("*")), default=0)


def _is_over_quota(directory: Path) -> bool:
    try:
        with tempfile.TemporaryFile(dir=directory) as probe:
            os.write(probe.fileno(), bytes(PROBE_BYTES))
    except OSError as error:
        return error.errno in (errno.EDQUOT, errno.ENOSPC)
    return False
