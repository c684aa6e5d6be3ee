"""Finds the sockets, lock files and directories that several nodes use, which separate machines would not share."""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from seatrial.harness.environments.local.subreaper import list_proc, read_proc


class Shared(NamedTuple):
    """A path, and what it is: "socket", "lock file", "file" or "directory"."""

    kind: str
    path: str


def shared_paths(pids: Mapping[int, Sequence[int]]) -> dict[Shared, list[int]]:
    """Return the paths that more than one node uses, with those nodes. `pids` holds the processes of each node."""
    users: dict[tuple[Shared, int, int], set[int]] = defaultdict(set)
    for node, family in pids.items():
        for pid in family:
            for used in _used_paths(pid):
                with suppress(OSError):  # The process has exited.
                    # In containers, the same path can be a different place for each node.
                    directory = used.path if used.kind == "directory" else Path(used.path).parent
                    place = Path(f"/proc/{pid}/root{directory}").stat()
                    users[used, place.st_dev, place.st_ino].add(node)
    return {used: sorted(nodes) for (used, _, _), nodes in sorted(users.items()) if len(nodes) > 1}


def _used_paths(pid: int) -> Iterator[Shared]:
    with suppress(PermissionError):  # The examination of the ports reports a hidden process.
        sockets = _bound_sockets(pid)
        for descriptor in list_proc(f"{pid}/fd"):
            link = Path(f"/proc/{pid}/fd/{descriptor}")
            with suppress(FileNotFoundError, ProcessLookupError):
                target = str(link.readlink())
                if target in sockets:
                    yield Shared("socket", sockets[target])
                elif link.is_file() and link.lstat().st_mode & 0o200:
                    yield Shared("lock file" if "lock" in Path(target).name.lower() else "file", target)
                    yield Shared("directory", f"{Path(target).parent}/")


def _bound_sockets(pid: int) -> dict[str, str]:
    """Return the absolute paths of the Unix sockets in a process's network namespace, by their descriptors' links."""
    rows = [os.fsdecode(line).split(maxsplit=7) for line in read_proc(f"{pid}/net/unix").splitlines()[1:]]
    return {f"socket:[{row[6]}]": row[7] for row in rows if len(row) == 8 and row[7].startswith("/")}
