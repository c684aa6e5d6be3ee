"""Finds out whether the nodes keep their data where disk faults and power failures reach it."""

from __future__ import annotations

import asyncio
import os
import stat
import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, cast

from seatrial.checkers.access import access_of
from seatrial.harness.cluster.survival import declares_survival
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.environments.local.linux.disk_faults import mapped_files
from seatrial.harness.environments.local.process_tree import family
from seatrial.harness.faults.machine import PowerFailure
from seatrial.history import OpType
from seatrial.scenario import ScenarioCluster

FILES_NAMED: Final = 3


@dataclass(frozen=True, slots=True)
class MissedData:
    """The observation that the nodes have acknowledged writes without writing to their data directories."""

    other_files: list[str]  # those that they write instead: outside these directories, or through a mapping

    def describe(self) -> str:
        instead = f" (they write to {', '.join(self.other_files[:FILES_NAMED])})" if self.other_files else ""
        return (
            "a disk fault or a power failure cannot work, because the nodes acknowledged writes without writing to "
            f"their data directories{instead}; let them keep their data in {{data_dir}}, and write it without mmap, "
            "or set survives_on_all_nodes = [] if they keep it only in memory"
        )


class DataReach:
    """Compares the data directories of one cluster with their state at its start."""

    def __init__(self, cluster: ScenarioCluster) -> None:
        self._cluster = cluster
        self._started_at = 0.0
        self._changes_at_start: object = None  # None unless the data may still be out of reach

    async def note_start(self) -> None:
        """Note the writes with which the nodes have started, such as to a pid file. Those hold no data of the test."""
        self._started_at = time.time()
        self._changes_at_start = await self._changes()

    async def examine(self) -> MissedData | None:
        """Return the evidence if the data is out of reach now."""
        if self._changes_at_start is None:
            return None
        should_have_written = self._should_have_written()
        if await self._changes() != self._changes_at_start:
            self._changes_at_start = None
            return None
        return MissedData(await asyncio.to_thread(self._other_files)) if should_have_written else None

    def obstacles_of_power_failure(self, missed: MissedData) -> list[str]:
        """Return why the power failure that has just stopped its targets could not work, if it could not.

        For a store that writes no file at all, the fault is a kill. That works as long as other nodes hold the data.
        """
        relies_on_files = missed.other_files or declares_survival(self._cluster.driver) or not self._cluster.running()
        return [missed.describe()] if relies_on_files else []

    def _should_have_written(self) -> bool:
        """Return whether the nodes have acknowledged a write that they promise to keep on their own disks."""
        cluster = self._cluster
        if cluster.companions or PowerFailure.name not in cluster.driver.survives_on_all_nodes:
            return False
        return any(op.type is OpType.OK and access_of(op) == "write" for op in cluster.records.history)

    async def _changes(self) -> object:
        """Return a value that differs after any write to a data directory, or None if those cannot be read."""
        cluster = self._cluster
        if not cluster.machines.tracks_writes_from_start:
            return await asyncio.to_thread(self._versions_of_files)
        disks = cast(ProcessCluster, cluster._inner).disk_calls()
        return {node: (await disks.ask(node, "status"))["writes_seen"] for node in cluster.nodes}

    def _versions_of_files(self) -> dict[str, tuple[int, int]] | None:
        inner = cast(ProcessCluster, self._cluster._inner)
        try:
            return dict(version for node in inner.nodes for version in _versions_below(inner.data_directory(node)))
        except PermissionError:  # The files of a container may belong to another user.
            return None

    def _other_files(self) -> list[str]:
        inner = cast(ProcessCluster, self._cluster._inner)
        logs = {str(path.resolve()) for node in inner.all_nodes for path in inner.log_files(node)}
        found: set[str] = set()
        for node in inner.running():
            processes = family(inner.node_state(node).pid)
            found.update(mapped_files(processes, inner.data_directory(node)))
            for pid in processes:
                found.update(_open_files_written_since(pid, self._started_at))
        return sorted(found - logs)


def _versions_below(directory: Path) -> Iterator[tuple[str, tuple[int, int]]]:
    """Yield each file's path with its size and the time of its last change. Raises PermissionError."""
    with suppress(FileNotFoundError, NotADirectoryError), os.scandir(directory) as entries:  # The node may remove it.
        for entry in entries:
            if entry.is_dir(follow_symlinks=False):
                yield from _versions_below(Path(entry.path))
                continue
            with suppress(FileNotFoundError):
                status = entry.stat(follow_symlinks=False)
                yield entry.path, (status.st_size, status.st_ctime_ns)


def _open_files_written_since(pid: int, since: float) -> Iterator[str]:
    """Yield the regular files that a process has open for writing, and that have changed since a wall-clock time."""
    with suppress(FileNotFoundError, ProcessLookupError, PermissionError):  # It has exited, or hides its files.
        for link in Path(f"/proc/{pid}/fd").iterdir():
            with suppress(FileNotFoundError):  # It has just closed the file.
                is_writable = link.lstat().st_mode & stat.S_IWUSR
                status = link.stat()
                if is_writable and stat.S_ISREG(status.st_mode) and status.st_nlink and status.st_mtime >= since:
                    yield str(link.readlink())
