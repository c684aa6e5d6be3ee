"""The base class of benches. A bench is a local cluster that is reused for one experiment after another."""

from __future__ import annotations

import errno
import shutil
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from typing import Any, Final

import msgspec

from seatrial.harness.cluster.errors import ClusterError, NodeExited
from seatrial.harness.cluster.logs import last_words
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.environments.local.interruptions import BY_FILTER, EINTR_TEXT
from seatrial.harness.environments.local.linux.disk_faults import CallFault, OperationLog
from seatrial.harness.environments.local.linux.seccomp_confinement import Observation
from seatrial.harness.environments.local.persistence import TEMPORARY, Operation, Tree
from seatrial.harness.environments.local.projects import ProjectCluster
from seatrial.harness.explore import ledger, private_home, random_names
from seatrial.harness.explore.embedded import disconnect, without_redirection
from seatrial.harness.explore.forking import ForkServer
from seatrial.harness.explore.records import (
    NOT_SITES,
    Experiment,
    ExperimentResult,
    Incarnation,
    NodeCommand,
    RecoverySymptom,
    State,
)
from seatrial.harness.explore.subject import Subject
from seatrial.text.terminal import printable_line

NODE: Final = 1  # The only node of a bench that is not a cluster.
LOG_BYTES: Final = 32_000
BLOCK_BYTES: Final = 512
MOVED_IN: Final = "{} was written outside the directory, so its writes were not tested. Check TMPDIR."


class WorkloadFailed(Exception):
    """The workload cannot run even though no fault was injected."""


class Bench(ABC):
    """A reusable cluster for experiments. Between calls, its nodes are down."""

    def __init__(self, subject: Subject, cluster: ProcessCluster) -> None:
        self.subject = subject
        self.cluster = cluster
        self.fork_server = ForkServer(cluster)
        self.full_timeout = cluster.driver.start_timeout or cluster.spec.start_timeout
        self.configuration = {node: self._configure(node) for node in cluster.nodes}
        self.passed: set[tuple[object, ...]] = set()  # The `State.identity` of each state whose check has passed.
        self.write_s = 0.0  # The time of the fastest write of the probe.
        self.recordings: dict[int, OperationLog] = {}
        self.armed: dict[int, list[int]] = {}  # Each node's triggers. The first one injects the fault.
        self.other_runs: list[Sequence[Operation]] = []  # Earlier runs without faults, which show what names vary.
        self.observed: set[Observation] = set()  # The actions that were kept out since `take_observed`.
        # The time of a command without faults. If it is unknown, a command gets the full timeout after an error.
        self.command_s: float | None = None
        # A container cannot reach the user's files.
        self._is_confined = not (cluster.driver.container or isinstance(cluster, ProjectCluster))
        self._modified_ns: dict[int, dict[str, int]] = {}  # The times of each node's files before its start.

    @abstractmethod
    async def probe(self) -> None:
        """Run the system once, and add its features to `self.subject`. Raises WorkloadFailed."""

    @abstractmethod
    async def record(self) -> Sequence[Incarnation]:
        """Run the workload without faults, and return each node's recorded file operations. Raises WorkloadFailed."""

    @abstractmethod
    async def run(self, experiment: Experiment, timeout: float) -> ExperimentResult:
        """Inject the faults of an experiment and check the recovery. `timeout` limits each wait for a node."""

    def learn(self, **features: Any) -> None:
        self.subject = msgspec.structs.replace(self.subject, **features)

    def bytes_stored(self, node: int) -> int:
        return sum(path.lstat().st_blocks * BLOCK_BYTES for path in self.cluster.data_directory(node).rglob("*"))

    def take_observed(self) -> frozenset[Observation]:
        """Return and clear the observations of confined nodes, such as the outside paths that they tried to change."""
        observed, self.observed = frozenset(self.observed), set()
        return observed

    def provide_more(self, *, has_failed: bool) -> bool:
        """From now on, provide what the last recording lacked outside its directory. Return whether anything is new.

        That is a copy of each file in the user's home that the node tried to change. Failing that, a command may create
        its new names elsewhere for real. `has_failed` is whether the recording failed.
        """
        copies = private_home.entries_to_copy(self.observed).difference(self.subject.home_copies)
        scratch = ledger.directories_needed(self.observed, has_failed=has_failed).difference(self.subject.scratch)
        if copies:
            self.learn(home_copies=tuple(sorted({*self.subject.home_copies, *copies})))
        elif scratch and self.subject.program:
            self.learn(scratch=tuple(sorted({*self.subject.scratch, *scratch})))
        else:
            return False
        self.observed.clear()  # The next recording makes its own observations.
        return True

    async def start(self, node: int, timeout: float) -> None:
        """Start a node with its private HOME and TMPDIR, unless the driver chooses them."""
        if self._is_confined:
            private = private_home.variables(self.cluster.data_directory(node))
            unset_by_driver = private.keys() - self.cluster.preview_command(node).environment.keys()
            self.cluster.next_environment[node] = {name: private[name] for name in unset_by_driver}
        await self.cluster.start(node, timeout)

    async def confine(self, node: int, *, only_home: bool = False) -> None:
        """Keep a stopped node from changing the user's files, until `release`."""
        if self._is_confined:
            await self.cluster.disk_calls().confine(
                node,
                self.cluster.data_directory(node),
                exploration_directory=self.cluster.run.root,
                user_home=private_home.user_home(),
                only_home=only_home,
                scratch=self.subject.scratch,
            )

    async def release(self, node: int) -> None:
        self.observed.update(await self.cluster.disk_calls().release(node))

    def _configure(self, node: int) -> dict[str, bytes]:
        """Return the files that the driver writes before the first start of a node."""
        directory = self.cluster.data_directory(node)
        self.cluster.command(node)
        return {str(path.relative_to(directory)): path.read_bytes() for path in directory.rglob("*") if path.is_file()}

    def launch(self, node: int) -> NodeCommand:
        """Return how a node is started, with the full path of its program."""
        command = self.cluster.command(node)
        name, *arguments = without_redirection(command.argv or ("",))  # An image has its own command.
        program = shutil.which(name, path=command.environment.get("PATH")) or name
        directory = str(self.cluster.data_directory(node))
        argv = [word.replace(directory, "$DATA") for word in (program, *arguments)]
        environment = {name: value.replace(directory, "$DATA") for name, value in command.environment.items()}
        return NodeCommand(argv, environment, directory, self.cluster.addresses(node).http)

    def lay_out(self, node: int, state: State | None) -> None:
        """Replace a node's directory with the files after a crash, or remove it for a first boot."""
        directory = self.cluster.data_directory(node)
        if self.cluster.driver.implements("form"):
            self.cluster.is_formed = state is not None and state.set_up
        home_and_tmpdir = private_home.home_and_tmpdir(directory) if self._is_confined else ()
        for old in filter(Path.exists, (directory, *home_and_tmpdir)):
            shutil.rmtree(old)
        if state is not None:
            self._restore(node, state)
        elif home_and_tmpdir:
            private_home.create(directory, self.subject.home_copies)
        if home_and_tmpdir:  # The entries of the user's home that have no private copy appear as links.
            private_home.link_the_rest(directory, self.subject.home_copies)

    def _restore(self, node: int, state: State) -> None:
        directory = self.cluster.data_directory(node)
        Tree(state.operations).lay_out(directory, private=True)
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

    async def begin(self, node: int, triggers: Sequence[CallFault], **options: Any) -> OperationLog:
        """Record a stopped node from its next start on. `options` are those of `DiskCalls.record`."""
        self._modified_ns[node] = _modification_times(self.cluster.data_directory(node))
        await self.confine(node)
        recording = self.recordings[node] = await self.cluster.record_files(node, **options)
        masks = random_names.masks_of(self.subject.random_names)
        self.armed[node] = [await recording.inject(replace(trigger, masks=masks)) for trigger in triggers]
        return recording

    async def victim(self) -> int | None:
        """Return the node into which the fault has been injected, or None if that has not happened yet."""
        for node, triggers in self.armed.items():
            if triggers and await self.recordings[node].fired(triggers[0]):
                return node
        return None

    def unexpected_exit(self) -> NodeExited | None:
        """Return the first unexpected exit in the current run. Raises ClusterError if the harness caused it."""
        # A crash in the shutdown is one more way to stop, after which the data is checked.
        exited = next((one for one in self.cluster.unexpected_exits if not one.stopping), None)
        if exited is None or not exited.cause:
            return exited
        # Programs such as sed report an I/O error with the status 4. A real interruption would not be confirmed.
        is_guess = exited.cause.endswith(BY_FILTER) and not EINTR_TEXT.search(exited.log_tail)
        if is_guess and exited.exit_status == errno.EINTR:
            return exited
        raise ClusterError(exited.cause)

    async def finish(self, node: int, record: Incarnation) -> Incarnation:
        """End the recording of a stopped node. Append its operations to those of `record`, and return `record`."""
        recording, triggers, history = self.recordings[node], self.armed.pop(node, []), record.operations
        record.fired = bool(triggers) and await recording.fired(triggers[0])
        record.problems = await recording.problems()
        # Reuse the operation objects of `history`, so that all recoveries share them in memory.
        own = list(_with_times((await recording.finish())[len(history) :], self._modified_ns[node]))
        await self.release(node)
        if moved_in := _moved_in(own):
            record.problems = [*record.problems, MOVED_IN.format(own[moved_in[-1]].path)]
        for index in moved_in:  # Such a file is never empty under its new name, so its creation is no crash point.
            own[index] = own[index]._replace(external=True)
        record.operations = [*history, *random_names.masked(own, self.subject.random_names)]
        record.log = self._take_log(node)
        disconnect(self.cluster.data_directory(node))
        return record

    def accept(self, recordings: Sequence[Incarnation]) -> Sequence[Incarnation]:
        """Mask the random names in the recordings without faults. Raises WorkloadFailed if one is unusable."""
        operations = [operation for recorded in recordings for operation in recorded.operations]
        patterns = random_names.learn(operations, self.other_runs)
        patterns = tuple(dict.fromkeys((*self.subject.random_names, *patterns)))  # Those of a resumed run stay.
        self.learn(random_names=patterns)
        for node, recorded in zip(self.cluster.nodes, recordings, strict=True):
            if different := Tree(recorded.operations).differences(self.cluster.data_directory(node)):
                files = "; ".join([", ".join(different[:5]), *recorded.problems])
                raise WorkloadFailed(
                    f"the recorded file operations do not reproduce these files: {printable_line(files)}"
                )
            if not any(map(_is_lasting_change, recorded.operations)):
                who = "the command" if self.subject.program else f"node {node}"
                raise WorkloadFailed(f"{who} wrote no file below its data directory, so there is no crash point")
            recorded.operations = random_names.masked(recorded.operations, patterns)
        return recordings

    def require_success(self, symptoms: Sequence[RecoverySymptom], log: str) -> None:
        """Raise WorkloadFailed if a run without faults has symptoms."""
        for kind, details, *_ in symptoms:
            who = "cluster" if self.subject.nodes > 1 else "node"
            logged = last_words(log, "; its log reports: ")
            raise WorkloadFailed(f"without any fault, the {who} {kind.replace('-', ' ')}: {details[0]}{logged}")


def _is_lasting_change(operation: Operation) -> bool:
    """Return whether an operation of the node itself changes a file that must survive a restart."""
    is_by_node = not operation.external
    only_inspects_or_closes = operation.kind in NOT_SITES
    if not is_by_node or only_inspects_or_closes:
        return False
    path = operation.target or operation.path  # A rename or link changes its target.
    # Paths are relative to the node's directory. Only those in a shared directory such as /tmp are absolute.
    is_temporary = path.startswith((TEMPORARY, "/"))
    return not is_temporary


def _modification_times(directory: Path) -> dict[str, int]:
    return {str(path.relative_to(directory)): path.lstat().st_mtime_ns for path in directory.rglob("*")}


def _with_times(operations: Sequence[Operation], at_start: Mapping[str, int]) -> Iterator[Operation]:
    """Give each operation the time of its call, and the files that existed at the start their own times."""
    boot_ns = time.time_ns() - time.monotonic_ns()
    for one in operations:
        called_ns = boot_ns + int(one.time * 1e9)
        yield one._replace(modified_ns=at_start.get(one.path, called_ns) if one.external else called_ns)


def _moved_in(operations: Sequence[Operation]) -> list[int]:
    """Return the index of the creation of each file that the node moved into its directory, with its content."""
    found = []
    for index, (one, following) in enumerate(pairwise(operations)):
        has_content = following.external and (following.kind, following.file) == ("truncate", one.file)
        if has_content and one.kind == "create" and not one.external:
            found.append(index)
    return found
