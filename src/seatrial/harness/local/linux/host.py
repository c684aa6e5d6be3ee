"""The platform that the mechanisms of this package require."""

from __future__ import annotations

import platform
import sys


def unsupported_host(*, arm64: bool = False) -> str | None:
    """Return why this host is not Linux on x86-64, or on arm64 if that is allowed. Return None if it is."""
    if sys.platform == "linux" and platform.machine() in ("x86_64", *["aarch64"] * arm64):
        return None
    return f"it requires Linux on x86-64{' or arm64' * arm64}, and this is {sys.platform} on {platform.machine()}"
