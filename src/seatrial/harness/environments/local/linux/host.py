"""The platform that the mechanisms of this package require, and its C library."""

from __future__ import annotations

import ctypes
import os
import platform
import sys

_libc = ctypes.CDLL(None, use_errno=True) if sys.platform == "linux" else None


def call_libc(function: str, *arguments: object) -> int:
    """Call a function of the C library, with integers passed as `long`. Raises OSError if the result is negative."""
    result: int = getattr(_libc, function)(*(ctypes.c_long(one) if isinstance(one, int) else one for one in arguments))
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def unsupported_host(*, arm64: bool = False) -> str | None:
    """Return why this host is not Linux on x86-64, or on arm64 if that is allowed. Return None if it is."""
    if sys.platform == "linux" and platform.machine() in ("x86_64", *["aarch64"] * arm64):
        return None
    return f"it requires Linux on x86-64{' or arm64' * arm64}, and this is {sys.platform} on {platform.machine()}"
