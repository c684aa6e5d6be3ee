"""Translates the paths that a process in a container uses into paths on the host.

The container's volumes are listed in a file beside the node's data directory. Without it, the node has no container.
"""

# pathlib is too slow here, because a node waits for every call.
# ruff: noqa: PTH115, PTH123

from __future__ import annotations

import errno
import json
import os
from functools import cache
from typing import Final

MOUNTS: Final = "container/mounts.json"  # An object from paths in the container to paths on the host.
LINKS_MAX: Final = 40


def resolve_in(root: str, name: str, *, follow: bool = True) -> str:
    """Return the absolute path, without symbolic links, that `name` has for a process whose root directory is `root`.

    The path need not exist. If `follow` is false, its last component may be a link. Raises OSError.
    """
    pending, resolved, links = [part for part in reversed(name.split("/")) if part not in ("", ".")], "", 0
    while pending:
        part = pending.pop()
        if part == "..":
            resolved = resolved.rpartition("/")[0]
            continue
        try:
            target = os.readlink(f"{root}{resolved}/{part}") if pending or follow else None
        except OSError as error:
            if error.errno not in (errno.EINVAL, errno.ENOENT, errno.ENOTDIR):
                raise
            target = None
        if target is None:
            resolved += f"/{part}"
            continue
        if (links := links + 1) > LINKS_MAX:
            raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), name)
        resolved = "" if target.startswith("/") else resolved
        pending += [part for part in reversed(target.split("/")) if part not in ("", ".")]
    return resolved or "/"


class Mounts:
    """The volumes of one container."""

    def __init__(self, volumes: dict[str, str]) -> None:
        self._volumes = sorted(volumes.items(), key=lambda volume: -len(volume[0]))

    def on_host(self, path: str) -> str:
        """Translate a path without links, such as those in /proc. Outside the volumes, the result does not exist."""
        for inside, outside in self._volumes:
            if (path + "/").startswith(inside + "/"):
                return outside + path[len(inside) :]
        return f"/proc/self/outside-the-volumes{path}" if path.startswith("/") else path

    def resolve(self, thread: int, name: str, *, follow: bool) -> str:
        """Translate an absolute name that a thread in the container has passed to a system call."""
        return self.on_host(resolve_in(f"/proc/{thread}/root", name, follow=follow))


@cache
def mounts_of(directory: str) -> Mounts | None:
    """Return the volumes of the node with this data directory, or None if it does not run in a container."""
    try:
        with open(f"{directory.rstrip('/').rpartition('/')[0]}/{MOUNTS}", encoding="utf-8") as file:
            return Mounts(json.load(file))
    except FileNotFoundError:
        return None
