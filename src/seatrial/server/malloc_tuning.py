"""Configure the C allocator to keep freed memory.

By default glibc soon returns freed memory to the kernel, which must zero each page again on reuse. For a broker that
reads, sends and frees megabytes hundreds of times per second, this took 60 % of its CPU time.
"""

from __future__ import annotations

import ctypes
from typing import Final

# The mallopt(3) parameters, named as in the C header.
M_TRIM_THRESHOLD: Final = -1
M_MMAP_THRESHOLD: Final = -3
KEPT_BYTES: Final = 64 << 20  # free memory kept at the top of the heap before trimming
MAPPED_BYTES: Final = 32 << 20  # the largest mmap threshold in glibc; larger blocks are still freed immediately


def keep_freed_memory() -> bool:
    """Raise glibc's trim and mmap thresholds with `mallopt`, so that freed memory stays in the process.

    Return False, changing nothing, if the C library does not support this (musl, macOS).
    """
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is None:
        return False
    return bool(mallopt(M_TRIM_THRESHOLD, KEPT_BYTES)) and bool(mallopt(M_MMAP_THRESHOLD, MAPPED_BYTES))
