"""Finds out whether the nodes keep their data where disk faults and power failures reach it."""

from __future__ import annotations

import asyncio
import math
import os
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple, cast

from seatrial.checkers.access import access_of
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.environments.local.linux.disk_faults import mapped_files
from seatrial.harness.environments.local.open_files import OutOfReach, files_out_of_reach, must_keep_data_in_reach
from seatrial.harness.environments.local.process_tree import family
from seatrial.harness.scripted.run_records import Records
from seatrial.history import OpType

FILES_NAMED: Final = 3


@dataclass(frozen=True, slots=True)
class Reach:
    """The files that the nodes were seen to write at one moment."""

    misses_writes: bool  # whether the nodes seem to keep data that must survive outside their data directories
    other_files: list[str]  # those that they write outside these directories, or through a mapping
    not_checked: str = ""  # a sentence on why there may be further such files

    def describe_obstacle(self) -> str:
        instead = f" (they write to {self._names()})" if self.other_files else ""
        return (
            "a disk fault or a power failure cannot work, because the nodes store data that it does not "
            f"reach{instead}; let them keep their data in {{data_dir}}, and write it without mmap, "
            "or set survives_on_all_nodes = [] if they keep it only in memory"
        )

    def describe_other_files(self) -> str:
        return f"a power failure does not reach files outside {{data_dir}} or in a mapping, such as {self._names()}"

    def _names(self) -> str:
        """Return the last parts of the paths, which are the same in each cluster of a suite."""
        names = dict.fromkeys("/".join(Path(path).parts[-2:]) for path in self.other_files)
        return ", ".join(list(names)[:FILES_NAMED])


class Baseline(NamedTuple):
    """The state of a node's data directory after one of its starts."""

    incarnation: int
    changes: object  # It differs after any write.


NOT_STARTED: Final = Baseline(-1, None)


class DataReach:
    """Watches whether the nodes write to their data directories while they run.

    What a node writes when it starts, such as a pid file, holds no data of the test and does not count.

    Attributes:
        obstacles: The reasons why power failures could not reach the data.
        notices: The other files that they could not reach, and the reasons why that could not be checked.
    """

    def __init__(self, cluster: Cluster, records: Records) -> None:
        self.obstacles: list[str] = []
        self.notices: list[str] = []
        self._cluster = cluster
        self._records = records
        self._own_files: Sequence[Path] = ()
        self._started_at = math.inf
        self._baselines: dict[int, Baseline] = {}  # empty unless the data may still be out of reach
        self._baselines_ns = 0  # when the latest one was taken

    @property
    def _inner(self) -> ProcessCluster:
        return cast(ProcessCluster, self._cluster)

    async def note_start(self, own_files: Sequence[Path] = ()) -> None:
        """Begin to watch the nodes. They write `own_files` for the harness."""
        self._own_files = [*self._own_files, *own_files]
        self._started_at = time.time()
        await self._take_baselines(self._cluster.nodes)

    @asynccontextmanager
    async def watching_write(self) -> AsyncIterator[None]:
        """Observe the effect of the write request in the block, before a restart can be taken for it."""
        if restarted := [node for node in self._baselines if not self._has_baseline(node)]:
            await self._take_baselines(restarted)
        yield
        await self._compare_with_baselines()

    async def note_power_failure(self) -> None:
        """Note what the power failure that is about to begin cannot reach."""
        reach = await self.examine()
        if reach.misses_writes:
            self.obstacles.append(reach.describe_obstacle())
        elif reach.other_files:
            self.notices.append(reach.describe_other_files())
        if reach.not_checked:
            self.notices.append(reach.not_checked)

    async def examine(self) -> Reach:
        has_acknowledged = bool(self._baselines) and self._has_acknowledged_writes()
        await self._compare_with_baselines()
        is_unchanged = any(map(self._has_baseline, self._baselines))
        is_watching = self._started_at < math.inf
        mapped, outside = await asyncio.to_thread(self._other_files) if is_watching else ([], OutOfReach())
        other_files = [*outside.files, *mapped]
        if not must_keep_data_in_reach(self._cluster):
            return Reach(misses_writes=False, other_files=other_files)
        writes_only_elsewhere = is_unchanged and (has_acknowledged or bool(outside.files))
        return Reach(bool(outside.data_files) or writes_only_elsewhere, other_files, outside.not_checked)

    def _has_baseline(self, node: int) -> bool:
        return self._baselines[node].incarnation == self._cluster.node_state(node).incarnation

    async def _take_baselines(self, nodes: Sequence[int]) -> None:
        self._baselines_ns = self._records.now_ns()
        baselines = self._baselines  # Another request may replace them meanwhile.
        for node in nodes:
            incarnation = self._cluster.node_state(node).incarnation
            baselines[node] = Baseline(incarnation, await self._changes(node)) if incarnation else NOT_STARTED

    async def _compare_with_baselines(self) -> None:
        for node, baseline in [item for item in self._baselines.items() if self._has_baseline(item[0])]:
            changes = await self._changes(node)
            if changes is None or changes != baseline.changes:
                self._baselines = {}
                return

    def _has_acknowledged_writes(self) -> bool:
        writes = (op for op in self._records.history if op.type is OpType.OK and access_of(op) == "write")
        return any(write.time_ns >= self._baselines_ns for write in writes)

    async def _changes(self, node: int) -> object:
        """Return a value that differs after any write to a node's data directory, or None if that cannot be read."""
        if self._cluster.machines.tracks_writes_from_start:
            return (await self._inner.disk_calls().ask(node, "status"))["writes_seen"]
        try:
            return await asyncio.to_thread(dict, _versions_below(self._inner.data_directory(node)))
        except PermissionError:  # The files of a container may belong to another user.
            return None

    def _other_files(self) -> tuple[list[str], OutOfReach]:
        """Return the files that the nodes map for writing, and those that they write outside their directories."""
        inner = self._inner
        mapped: set[str] = set()
        for node in [] if inner.driver.container or inner.driver.named_nodes else inner.running():
            processes, directory = family(inner.node_state(node).pid), inner.data_directory(node).resolve()
            mapped.update(str(directory / name) for name in mapped_files(processes, directory))
        return sorted(mapped), files_out_of_reach(inner, since=self._started_at, ignored=self._own_files)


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
