"""Observes what a cluster uses of its host, which decides how many such clusters can run at once."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import psutil

from seatrial.harness.environments.local.bypass import sockets_of, unix_names_of
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.environments.local.process_tree import family

CONFIGURATION_BYTES_MAX: Final = 64 << 10
_PATH: Final = re.compile(r"(?<![\w/.])/[\w.+-][\w./+-]*")
_OF_ONE_PROCESS: Final = re.compile(r"^/(proc|sys|dev(?!/shm))/|/hsperfdata_")
_NAMED_BY_KERNEL: Final = re.compile(r"@[0-9a-f]{5}")  # a Unix socket that was bound without a name


@dataclass(slots=True)
class Footprint:
    """The most memory that a run has used, and one thing that a second cluster would use too, or ""."""

    memory_bytes: int = 0
    shared: str = ""
    has_own_data: bool = False  # whether a node has stored anything in its data directory

    def observe(self, cluster: ProcessCluster) -> None:
        """Add what the run's processes use now. This blocks briefly."""
        memory_bytes = 0
        for process in (psutil.Process(), *psutil.Process().children(recursive=True)):
            with suppress(psutil.Error):  # It has exited.
                memory_bytes += process.memory_info().rss
        self.memory_bytes = max(self.memory_bytes, memory_bytes)
        self.shared = self.shared or next(_shared_by(cluster), "")
        self.has_own_data = self.has_own_data or _has_own_data(cluster)


def _has_own_data(cluster: ProcessCluster) -> bool:
    for node in cluster.nodes:
        for parent, _, names in os.walk(cluster.data_directory(node)):
            if any(Path(parent, name) not in cluster.configuration.paths for name in names):
                return True
    return False


def _shared_by(cluster: ProcessCluster) -> Iterator[str]:
    for service in (cluster, *cluster.companions.values()):
        if service.driver.container or service.driver.named_nodes:
            yield "containers can share volumes"
        for node in service.running():
            for pid in family(service.node_state(node).pid):
                try:
                    yield from (f"node {node} uses {one}" for one in _used_outside(psutil.Process(pid), cluster))
                except psutil.NoSuchProcess:
                    continue
                except (psutil.AccessDenied, OSError):
                    yield f"the sockets and files of node {node} cannot be examined"


def _used_outside(process: psutil.Process, cluster: ProcessCluster) -> Iterator[str]:
    """Yield the addresses outside the cluster's own network, and the paths outside its directory that it changes."""
    if not cluster.has_packets:
        network = cluster.places[0].address().host.rpartition(".")[0] + "."
        for socket in sockets_of([process.pid]):
            ends = [end for end in (socket.local, socket.remote) if end.port]
            if ends and not any(network in end.host for end in ends):
                yield f"the address {ends[-1].host}:{ends[-1].port}"
    sockets = unix_names_of(process.pid)
    paths = [name for name in sockets if name.startswith(("/", "@")) and not _NAMED_BY_KERNEL.fullmatch(name)]
    paths += [file.path for file in process.open_files() if file.mode != "r"]
    paths += _changed_among(_settings_of(process, cluster), cluster.run.trial.stat().st_mtime)
    for path in paths:
        if not (Path(path).is_relative_to(cluster.run.root) or _OF_ONE_PROCESS.search(path)):
            yield path


def _settings_of(process: psutil.Process, cluster: ProcessCluster) -> list[str]:
    """Return a process's arguments, the variables that it has not inherited, and the nodes' configuration files."""
    variables = [value for name, value in process.environ().items() if os.environ.get(name) != value]
    files = [path for path in cluster.configuration.paths if path.is_file()]
    texts = [os.fsdecode(path.read_bytes()) for path in files if path.stat().st_size <= CONFIGURATION_BYTES_MAX]
    return [*process.cmdline()[1:], *variables, *texts]


def _changed_among(words: Sequence[str], since_s: float) -> Iterator[str]:
    """Yield the paths in these texts that have changed. A node may hold their files open only for a moment."""
    for path in _PATH.findall(" ".join(words)):
        with suppress(OSError):  # The word only looks like a path.
            if Path(path).stat().st_mtime > since_s:
                yield path
