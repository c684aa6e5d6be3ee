"""Lists the files that a node has open for writing, and finds those that a power failure does not reach."""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.environments.local.process_tree import family
from seatrial.harness.environments.local.subreaper import list_proc, read_proc
from seatrial.text.wording import node_names

LAST_STANDARD_STREAM: Final = 2
# Files with these names hold no state that a fault could damage.
HOLDS_NO_DATA: Final = re.compile(
    r"^/(dev|proc|sys|memfd:)|/hsperfdata_|\.(log|pid|out)(\.\d+)?$|/logs?/| \(deleted\)$"
)


class OpenFile(NamedTuple):
    """A regular file that has a name, and the descriptor with which a process can write it."""

    path: Path
    status: os.stat_result
    descriptor: int


class OpenFiles(NamedTuple):
    """The files that some processes have open for writing. If a process hides its own, the list is incomplete."""

    files: list[OpenFile]
    are_complete: bool

    @property
    def identities(self) -> set[tuple[int, int]]:
        """The devices and inodes. The standard streams are omitted, because the harness has opened them."""
        own = (file for file in self.files if file.descriptor > LAST_STANDARD_STREAM)
        return {(file.status.st_dev, file.status.st_ino) for file in own}


class OutOfReach(NamedTuple):
    """The files that the nodes have written outside their data directories.

    Attributes:
        not_checked: A sentence on why there may be further such files, or "".
    """

    files: Sequence[str] = ()
    not_checked: str = ""

    @property
    def data_files(self) -> list[str]:
        """The files that may hold data."""
        return [path for path in self.files if not HOLDS_NO_DATA.search(path)]


def open_for_writing(pids: Iterable[int]) -> OpenFiles:
    files: list[OpenFile] = []
    are_complete = True
    for pid in pids:
        try:
            files += _open_in(pid)
        except PermissionError:
            has_exited = not read_proc(f"{pid}/cmdline")  # Only root may list the descriptors of a zombie.
            are_complete &= has_exited
    return OpenFiles(files, are_complete)


def _open_in(pid: int) -> list[OpenFile]:
    """Raises PermissionError if the process belongs to another user, or cannot be traced."""
    files = []
    for descriptor in list_proc(f"{pid}/fd"):
        link = Path(f"/proc/{pid}/fd/{descriptor}")
        with suppress(FileNotFoundError, ProcessLookupError):  # It has just been closed.
            is_writable, status = link.lstat().st_mode & stat.S_IWUSR, link.stat()
            if is_writable and stat.S_ISREG(status.st_mode) and status.st_nlink:
                files.append(OpenFile(link.readlink(), status, descriptor))
    return files


def must_keep_data_in_reach(cluster: Cluster) -> bool:
    """Return whether the nodes claim to survive a power failure with their own files."""
    return "power-failure" in cluster.driver.survives_on_all_nodes and not cluster.companions


def files_out_of_reach(cluster: ProcessCluster, *, since: float = 0, ignored: Iterable[Path] = ()) -> OutOfReach:
    """Find the open files outside the data directories that have been written since a wall-clock time.

    The files that the nodes write for the harness do not count, and neither do the `ignored` ones.
    """
    if cluster.driver.container or cluster.driver.named_nodes:
        return OutOfReach(not_checked=_not_checked("the paths in a container are not those of this host"))
    logs = [path for node in cluster.all_nodes for path in cluster.log_files(node)]
    of_harness = [path.resolve() for path in (*logs, *cluster.assertion_files, *ignored)]
    outside: set[str] = set()
    hiding = []
    for node in cluster.running():
        opened = open_for_writing(family(cluster.node_state(node).pid))
        expected = [cluster.data_directory(node).resolve(), *of_harness]
        written = (file.path for file in opened.files if file.status.st_size and file.status.st_mtime >= since)
        outside.update(str(path) for path in written if not any(map(path.is_relative_to, expected)))
        if not opened.are_complete:
            hiding.append(node)
    reason = _not_checked(f"the open files of {node_names(hiding)} are hidden in /proc") if hiding else ""
    return OutOfReach(sorted(outside), reason)


def _not_checked(reason: str) -> str:
    return f"not tested: whether a power failure reaches all of the nodes' data, because {reason}"
