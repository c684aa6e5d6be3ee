"""The base class of benches. A bench is a local cluster that is reused for one experiment after another."""

from __future__ import annotations

import shutil
from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

import msgspec

from seatrial.harness.cluster.errors import ClusterError, NodeExited
from seatrial.harness.explore import random_names
from seatrial.harness.explore.embedded import disconnect, without_redirection
from seatrial.harness.explore.logs import complaint_in
from seatrial.harness.explore.records import (
    CORRUPTIONS,
    NOT_SITES,
    OUTAGES,
    Experiment,
    Incarnation,
    Launch,
    Outcome,
    State,
    Symptom,
)
from seatrial.harness.explore.subject import Subject
from seatrial.harness.local.cluster import ProcessCluster
from seatrial.harness.local.linux.disk_faults import CallFault, Recording
from seatrial.harness.local.persistence import Operation, Tree

# The time to wait after a maintenance operation, which may continue in the background after it has responded.
SETTLE_S: Final = 0.05
WRITES_AFTER: Final = 3  # The number of requests to send after a maintenance operation or an injected error.
NEW_WRITES: Final = 2
LOG_BYTES: Final = 32_000
WATCH_S: Final = 0.02


class WorkloadFailed(Exception):
    """The workload cannot run even though no fault was injected."""


class Bench(ABC):
    """A reusable cluster for experiments.

    Between calls, its nodes are down and their directories are left unchanged.
    """

    def __init__(self, subject: Subject, cluster: ProcessCluster) -> None:
        self.subject = subject
        self.cluster = cluster
        self.full_timeout = cluster.driver.start_timeout or cluster.spec.start_timeout
        self.configuration = {node: self._configure(node) for node in cluster.nodes}
        self.passed: set[tuple[object, ...]] = set()  # The `State.identity` of each state whose check has passed.

    @abstractmethod
    async def probe(self) -> Subject:
        """Run the system once to detect its features, and return a copy of `self.subject` that records them.

        Raises WorkloadFailed.
        """

    @abstractmethod
    async def record(self) -> Sequence[Incarnation]:
        """Run the workload without faults, and return each node's recorded file operations. Raises WorkloadFailed."""

    @abstractmethod
    async def run(self, experiment: Experiment, timeout: float) -> Outcome:
        """Inject the faults of an experiment and check the recovery. `timeout` limits each wait for a node."""

    def _configure(self, node: int) -> dict[str, bytes]:
        """Return the files that the driver writes before the first start of a node."""
        directory = self.cluster.data_directory(node)
        self.cluster.command(node)
        return {str(path.relative_to(directory)): path.read_bytes() for path in directory.rglob("*") if path.is_file()}

    def launch(self, node: int) -> Launch:
        """Return how a node is started, with the full path of its program."""
        command = self.cluster.command(node)
        name, *arguments = without_redirection(command.argv or ("",))  # An image has its own command.
        program = shutil.which(name, path=command.environment.get("PATH")) or name
        directory = str(self.cluster.data_directory(node))
        argv = [word.replace(directory, "$DATA") for word in (program, *arguments)]
        environment = {name: value.replace(directory, "$DATA") for name, value in command.environment.items()}
        return Launch(argv, environment, directory, self.cluster.addresses(node).http)

    def lay_out(self, node: int, state: State | None) -> None:
        """Replace a node's directory with the given post-crash state.

        With None, remove the directory for a first boot.
        """
        directory = self.cluster.data_directory(node)
        if directory.exists():
            shutil.rmtree(directory)
        if state is None:
            return
        Tree(state.operations).lay_out(directory)
        for name, content in self.configuration[node].items():
            path, original = directory / name, state.configuration.get(name)
            if content != original and path.is_file() and path.read_bytes() == original:
                path.write_bytes(content)

    def _take_log(self, node: int) -> str:
        """Return the last lines of a stopped node's log, and delete the log."""
        text = b""
        for name in ("stdout.log", "stderr.log"):
            if (log := self.cluster.run.node(node) / name).exists():
                text += log.read_bytes()[-LOG_BYTES:]
                log.write_bytes(b"")
        return text.decode(errors="replace").replace(str(self.cluster.data_directory(node)), "$DATA")

    async def arm(self, recording: Recording, fault: CallFault) -> int:
        """Schedule a fault for a future file operation, and return the id for `Recording.fired`."""
        return await recording.inject(replace(fault, masks=random_names.masks_of(self.subject.random_names)))

    def unexpected_exit(self) -> NodeExited | None:
        """Return the first unexpected exit of a node in the current run, or None.

        Raises ClusterError if a failure of the harness caused that exit.
        """
        exited = next(iter(self.cluster.unexpected_exits), None)
        if exited is not None and exited.cause:
            raise ClusterError(exited.cause)
        return exited

    async def finish(
        self, node: int, recording: Recording, record: Incarnation, history: Sequence[Operation] = ()
    ) -> None:
        """End the recording of a stopped node's file operations, and store them and the node's log in `record`.

        `history` holds the operations that the recording started with, which come from before the node's last start.
        """
        record.problems = await recording.problems()
        # Reuse the operation objects of `history`, so that all recoveries share them in memory.
        own = (await recording.finish())[len(history) :]
        record.operations = [*history, *random_names.masked(own, self.subject.random_names)]
        record.log = self._take_log(node)
        disconnect(self.cluster.data_directory(node))

    def accept(self, recordings: Sequence[Incarnation]) -> Sequence[Incarnation]:
        """Validate and return each node's recorded file operations from the run without faults.

        Random parts of file names are replaced by a placeholder, so that different runs can be compared. Raises
        WorkloadFailed if a recording is unusable.
        """
        patterns = random_names.learn([operation for recorded in recordings for operation in recorded.operations])
        patterns = tuple(dict.fromkeys((*self.subject.random_names, *patterns)))  # Those of a resumed run stay.
        self.subject = msgspec.structs.replace(self.subject, random_names=patterns)
        for node, recorded in zip(self.cluster.nodes, recordings, strict=True):
            self._verify(node, recorded)
            recorded.operations = random_names.masked(recorded.operations, patterns)
        return recordings

    def _verify(self, node: int, recorded: Incarnation) -> None:
        """Raise WorkloadFailed if a node's recorded file operations are unusable.

        Replaying them must reproduce the node's real directory. They must also include at least one operation at which
        a crash can be injected.
        """
        if different := Tree(recorded.operations).differences(self.cluster.data_directory(node)):
            reasons = "".join(f"; {problem}" for problem in recorded.problems)
            raise WorkloadFailed(
                "replaying the recorded file operations does not reproduce these files: "
                f"{', '.join(different[:5])}{reasons}"
            )
        if all(operation.external or operation.kind in NOT_SITES for operation in recorded.operations):
            raise WorkloadFailed(f"node {node} wrote no file below its data directory, so there is no crash point")


def symptom_of(kind: str, error: Exception, exited: NodeExited | None) -> Symptom:
    """Return a `Symptom`, which describes one way in which an experiment failed.

    It describes the node's exit if `exited` is set. Otherwise it describes `error` and counts as a timeout. The node's
    log is not included.
    """
    reason = f"{exited.who} {exited.how}" if exited else " ".join(str(error).partition("\n  | ")[0].split())
    return Symptom(kind, (reason,), timed_out=exited is None)


def without_excused(symptoms: Sequence[Symptom], mode: str) -> list[Symptom]:
    """Remove the symptoms that are a correct reaction to a fault: a node may refuse to use a corrupted file."""
    return [one for one in symptoms if mode not in CORRUPTIONS or one.kind not in OUTAGES]


def require_success(symptoms: Sequence[Symptom], log: str, subject: str) -> None:
    """Raise WorkloadFailed if a run without faults had any failures (`symptoms`).

    The message names `subject`, such as "cluster", and quotes the most relevant line of `log`.
    """
    for symptom in symptoms:
        complaint = complaint_in(log) or log.strip().rpartition("\n")[2]
        logged = f"; its log reports: {complaint}" if complaint else ""
        raise WorkloadFailed(
            f"without any fault, the {subject} {symptom.kind.replace('-', ' ')}: {symptom.details[0]}{logged}"
        )
