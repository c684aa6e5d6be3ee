"""Says which options a container needs to run the engine and network namespaces."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final

OPTIONS: Final = (
    '--user "$(id -u):$(id -g)" --cap-drop ALL --security-opt seccomp=examples/docker/seccomp.json '
    "--security-opt apparmor=unconfined --security-opt systempaths=unconfined"
)
ADVICE: Final = f"start the container with `{OPTIONS}` (`seatrial examples --only docker` writes that profile)"
MARKERS: Final = (".dockerenv", "run/.containerenv")  # Docker and Podman create these files.


def is_in_container(root: Path = Path("/")) -> bool:
    """Return whether a container's marker exists, or a seccomp filter restricts this process as in a container."""
    with suppress(OSError):
        if "\nSeccomp:\t2\n" in (root / "proc/self/status").read_text():
            return True
    return any((root / marker).exists() for marker in MARKERS)
