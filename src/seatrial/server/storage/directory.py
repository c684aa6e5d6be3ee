"""Lock a data directory and verify which node owns it.

Invariant: no data in the directory is read or changed until its lock is held and its identity has been verified.
"""

from __future__ import annotations

import json
from typing import Final

from seatrial.env import File, Files
from seatrial.server.raft.ids import NodeId
from seatrial.server.storage.errors import DataDirectoryInUse, WrongDataDirectory

FORMAT: Final = 1
_KEYS: Final = {"cluster_id", "format", "node_id"}


def claim_directory(files: Files, directory: str, *, node_id: NodeId, cluster_id: str) -> File:
    """Lock the directory, verify its identity (or write one if the directory is new), and return the lock.

    Raises DataDirectoryInUse, or WrongDataDirectory if it belongs to another node, cluster or format.
    """
    _make_durably(files, directory)
    try:
        lock = files.lock(f"{directory}/lock")
    except BlockingIOError as error:
        raise DataDirectoryInUse(
            f"the data directory {directory} is in use by another process; stop that process, or use another directory"
        ) from error
    try:
        _check_identity(files, directory, node_id, cluster_id)
    except BaseException:
        lock.close()
        raise
    return lock


def _make_durably(files: Files, directory: str) -> None:
    """Create the directory and any missing parents, and make each new directory entry durable."""
    made, at = [], directory.rstrip("/")
    while at and not files.exists(at):
        parent = at.rpartition("/")[0]
        made.append(parent or ("/" if at.startswith("/") else "."))
        at = parent.rstrip("/")
    files.make_directory(directory)
    for parent in made:
        files.sync_directory(parent)


def _check_identity(files: Files, directory: str, node_id: NodeId, cluster_id: str) -> None:
    path = f"{directory}/identity"
    wanted = {"cluster_id": cluster_id, "format": FORMAT, "node_id": int(node_id)}
    if not files.exists(path):
        if files.list_directory(f"{directory}/groups"):
            raise WrongDataDirectory(
                f"{directory} holds Raft groups but has no 'identity' file, so the node and cluster that they belong "
                "to are unknown"
            )
        _write(files, directory, path, json.dumps(wanted, sort_keys=True).encode() + b"\n")
        return
    file = files.open(path)
    try:
        content = file.read(0, file.size())
    finally:
        file.close()
    found = _parse(content)
    if found is None:
        raise WrongDataDirectory(f"{path} is damaged and cannot be parsed; it begins with {content[:80]!r}")
    if found["format"] != FORMAT:
        raise WrongDataDirectory(f"{directory} has format {found['format']}; this program reads format {FORMAT}")
    if found != wanted:
        raise WrongDataDirectory(
            f"{directory} belongs to node {found['node_id']} of cluster {found['cluster_id']!r}; "
            f"this is node {node_id} of cluster {cluster_id!r}"
        )


def _parse(content: bytes) -> dict[str, object] | None:
    try:
        found = json.loads(content)
    except ValueError:
        return None
    return found if isinstance(found, dict) and found.keys() == _KEYS else None


def _write(files: Files, directory: str, path: str, content: bytes) -> None:
    file = files.open(f"{path}.tmp", create=True)
    try:
        file.truncate(0)
        file.write(0, [content])
        file.sync()
    finally:
        file.close()
    files.replace(f"{path}.tmp", path)
    files.sync_directory(directory)
