"""Decides whether faults may leave a cluster without a majority, although the user has not asked for that.

Invariant: a test that needs an assumption is made only if the assumption is declared or observed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path
from typing import Final, Protocol

from seatrial.assumptions import Assumption, Check
from seatrial.fault_traits import Trait
from seatrial.harness.cluster.driver import TOTAL_CRASHES, Driver

NOT_TESTED: Final = "not_tested"  # the key in a fault's evidence that holds an objection
SMALL_FILE_BYTES: Final = 64 << 10  # A larger file is data, even if it seems unchanged.
SMALL_FILES_MAX: Final = 100
FIRST_DATA_S: Final = 2.0
FIRST_DATA_POLL_S: Final = 0.05


def total_crash_of(traits: Collection[Trait]) -> str:
    """Return the kind of crash that a fault with these traits causes, as `survives_on_all_nodes` names it.

    That is "power-failure" if unsynced data is lost, and otherwise "kill", even for a graceful stop.
    """
    kill, power_failure = TOTAL_CRASHES
    return power_failure if Trait.LOSES_UNSYNCED_DATA in traits else kill


def objection_on_only_node(driver: Driver, nodes: int, traits: Collection[Trait]) -> str:
    """Return why a fault with these traits may not hit the only node, which is all nodes, or "" if it may."""
    is_alone = nodes == 1 and len(driver.named_nodes) <= 1
    crash = total_crash_of(traits)
    if not is_alone or Trait.STOPS_PROCESS not in traits or crash in driver.survives_on_all_nodes:
        return ""
    return f"the only node is all nodes, and survives_on_all_nodes of {driver.name} lacks {crash}"


def declares_survival(driver: Driver) -> bool:
    """Return whether the driver sets `survives_on_all_nodes`, even if only to its default."""
    # The default is this very object, so an equal value that a driver has set is not identical to it.
    return driver.survives_on_all_nodes is not TOTAL_CRASHES


class NodesWithFiles(Protocol):
    """The part of a cluster that `Survival` examines."""

    driver: Driver
    nodes: tuple[int, ...]
    answers_at_once: bool

    def log_files(self, node: int, pattern: str, /) -> Sequence[Path]: ...


class Survival:
    """The assumptions about one cluster. `majority_assumed_by` names a check that may rely on a majority, or is ""."""

    def __init__(self, cluster: NodesWithFiles) -> None:
        self.majority_assumed_by = ""  # the name of a check that may rely on a surviving majority, if there is one
        self._cluster = cluster
        self._files_before: dict[Path, bytes] = {}  # the content of the nodes' files before the load began
        self._stores_data = False
        self._has_waited = False

    def begin(self) -> None:
        """Note the files that the nodes have before the load, such as their configuration. Those are not data."""
        if self._infers_storage_from_files() and not self._stores_data:
            files = self._small_files()
            # Files that are too many, too large or unreadable are taken to be data.
            self._stores_data = files is None
            self._files_before = files or {}

    async def await_first_data(self, traits: Collection[Trait]) -> None:
        """Give the clients time for their first write, once, if a fault needs to know whether the nodes store data."""
        if self._has_waited or Trait.STOPS_PROCESS not in traits:
            return
        now = asyncio.get_running_loop().time
        deadline = now() + FIRST_DATA_S
        while self._infers_storage_from_files() and now() < deadline:
            if self._has_stored_data():
                break
            await asyncio.sleep(FIRST_DATA_POLL_S)
        self._has_waited = True

    def objection(self, traits: Collection[Trait]) -> str:
        """Return why a fault with these traits may not leave the cluster without a majority now, or "" if it may."""
        objections = (check.obstacle() for check in self._checks(traits))
        return next(filter(None, objections), "")

    def _checks(self, traits: Collection[Trait]) -> Iterator[Check]:
        """Yield the things that such a fault would test."""
        needs_no_majority = Assumption(
            statement="no check relies on a surviving majority",
            otherwise=f"{self.majority_assumed_by} may assume that one survives",
            advice="if not, add a fault such as kill:all, or set survives_on_all_nodes",
            declared=not self.majority_assumed_by,
        )
        yield Check("the loss of a majority", needs_no_majority)
        if Trait.STOPS_PROCESS not in traits:
            return
        crash = total_crash_of(traits)
        survives = Assumption(
            statement=f"the system survives a {crash} of all nodes",
            otherwise=f"survives_on_all_nodes lacks {crash}",
            declared=crash in self._cluster.driver.survives_on_all_nodes,
        )
        stores_data = Assumption(
            statement="the nodes store data",
            otherwise="they wrote nothing to their data directories",
            advice="set survives_on_all_nodes to test it",
            declared=None if self._infers_storage_from_files() else True,
            observed=self._has_stored_data,
        )
        for assumption in (survives, stores_data):
            yield Check("a crash of a majority or all nodes", assumption)

    def _infers_storage_from_files(self) -> bool:
        """Return whether the nodes' files are examined to find out if the system stores data."""
        driver = self._cluster.driver
        if declares_survival(driver):  # The driver states which crashes the data survives.
            return False
        is_simulated = self._cluster.answers_at_once
        is_in_containers = driver.container or driver.named_nodes  # Only a Compose project has named nodes.
        return not is_simulated and not is_in_containers  # Otherwise the files cannot be read.

    def _has_stored_data(self) -> bool:
        """Return whether a node has created or changed a file since `begin`."""
        if not self._stores_data:
            files = self._small_files()
            # Files that are too many, too large or unreadable (None) are taken to be data.
            self._stores_data = files is None or not files.items() <= self._files_before.items()
        return self._stores_data

    def _small_files(self) -> dict[Path, bytes] | None:
        """Return the content of the nodes' non-empty files, or None if they are too many, too large or unreadable."""
        files: dict[Path, bytes] = {}
        try:
            for node in self._cluster.nodes:
                # Given a pattern, `log_files` returns all matching files in the node's data directory.
                paths = self._cluster.log_files(node, "**/*")
                if len(paths) > SMALL_FILES_MAX or any(path.stat().st_size > SMALL_FILE_BYTES for path in paths):
                    return None
                files |= {path: path.read_bytes() for path in paths}
        except OSError:
            return None
        # Pid and lock files change at each restart, but hold no data.
        return {path: content for path, content in files.items() if content and path.suffix not in (".pid", ".lock")}
