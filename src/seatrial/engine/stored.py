"""Stores one run of a command with its programs, so that it can be replayed and debugged after they are rebuilt.

command.json       the command, its schedule and the digest of the execution
environment.json   the values of its variables, which only their owner can read
bundle/            the engine and the files that the run used

Invariant: no other file of the directory holds the value of a variable.
"""

from __future__ import annotations

import json
import math
import os
import shutil
import signal
import subprocess
import tempfile
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, Literal, Self

import msgspec

from seatrial.engine import bundle as bundles
from seatrial.engine import packing, trust
from seatrial.engine.blocks.symbols import add_go_symbols
from seatrial.engine.build import require_platform
from seatrial.engine.bundle import ENGINE, Bundle
from seatrial.engine.command import Command, Ending, Outcome, cannot_start, on_this_host, run_with, settings_of
from seatrial.engine.coverage import Block
from seatrial.engine.execution import Execution, Settings
from seatrial.engine.explanation import COMMAND_NODE, Explanation
from seatrial.engine.inspector import CannotInspect, Inspector, gdb_command, inspecting
from seatrial.engine.schedules import Hold, Schedule
from seatrial.engine.sharing import Sharing

RECORD: Final = "command.json"
ENVIRONMENT: Final = "environment.json"
QUIT_TIMEOUT_S: Final = 5


class RecordedSchedule(msgspec.Struct, frozen=True):
    """A schedule in the form of command.json. `surveys` is always false."""

    seed: int
    holds: tuple[Hold, ...] = ()
    surveys: bool = False


class Record(msgspec.Struct, frozen=True, kw_only=True):
    """The content of command.json.

    `trust` hashes its encoding, so a new field of it or of its parts must default to `msgspec.UNSET`.

    Attributes:
        command: It has no environment.
        layers: The mounts of the bundle that were writable.
        tables: The directory of the tables of basic blocks.
        held: The process of each hold that took place.
        spin_places: Those of the run, if it had any.
    """

    format: Literal[1] = 1
    command: Command
    schedule: RecordedSchedule
    program: str
    layers: list[str]
    tables: str
    ending: Ending
    elapsed_ns: int
    digest: str
    held: list[int]
    spin_places: list[Block] | msgspec.UnsetType = msgspec.UNSET


@dataclass(frozen=True)
class Stored:
    """A stored run."""

    record: Record
    command: Command
    bundle: Bundle

    @classmethod
    def create(
        cls,
        directory: Path,
        command: Command,
        schedule: Schedule,
        also: Schedule | None = None,
        *,
        with_environment: bool = True,
    ) -> JustStored:
        """Run the command once more, and store that run in a directory. Raises CannotRunHere, OSError or ValueError.

        The bundle gets the files of the schedule `also` too. A failure may come before a test has opened all of its.
        Unless `with_environment`, the caller writes the private file later.
        """
        program = command.program()
        if failure := cannot_start(command, program):
            raise ValueError(os.fsdecode(failure.stderr).strip())
        command = msgspec.structs.replace(command, directory=os.path.realpath(command.directory))
        settings, outcome = _run_with_paths(command, schedule, str(program))
        used = Execution(inputs=[*outcome.execution.inputs], paths=[*outcome.execution.paths])
        if also is not None:
            _, other = _run_with_paths(command, also, str(program))
            used.inputs += other.execution.inputs
            used.paths += other.execution.paths
        directory.mkdir(parents=True, exist_ok=True)
        shutil.rmtree(directory / bundles.DIRECTORY, ignore_errors=True)
        packing.pack(
            directory,
            used,
            command=command.arguments,
            shares=list(settings.mounts or ()),
            variables=[],
            sharing=Sharing(map(Path, (command.directory, *command.writable)), used.inputs),
        )
        record = Record(
            command=msgspec.structs.replace(command, environment={}),
            schedule=RecordedSchedule(schedule.seed, outcome.holds),
            program=str(program),
            layers=sorted(settings.layers),
            tables=str(settings.tables),
            ending=outcome.ending,
            elapsed_ns=outcome.elapsed_ns,
            digest=outcome.digest,
            held=[held.process for held in outcome.execution.held],
            spin_places=list(outcome.spin_places) or msgspec.UNSET,
        )
        if with_environment:
            write_privately(directory / ENVIRONMENT, json.dumps(command.environment))
        # Unlike msgspec, json allows arguments that are not UTF-8.
        (directory / RECORD).write_text(json.dumps(msgspec.to_builtins(record), indent=1) + "\n")
        stored = cls.open(directory)
        trust.mark_as_own(stored.bundle, stored.record)
        return JustStored(stored.record, command, stored.bundle, outcome)

    @staticmethod
    def is_at(directory: Path) -> bool:
        return (directory / RECORD).is_file()

    @classmethod
    def open(cls, directory: Path) -> Self:
        """Read a stored run. Without its private file, it gets this process's environment. Raises ValueError."""
        path = directory / RECORD
        try:
            record = msgspec.convert(json.loads(path.read_bytes()), Record)
            path = directory / ENVIRONMENT
            environment = json.loads(path.read_bytes()) if os.access(path, os.R_OK) else dict(os.environ)
            command = msgspec.structs.replace(record.command, environment=msgspec.convert(environment, dict[str, str]))
        except (OSError, ValueError, RecursionError, msgspec.ValidationError) as error:
            raise ValueError(f"cannot read {path}: {error}") from error
        bundle = Bundle.of_run(directory)
        if bundle is None:
            raise ValueError(f"{directory / bundles.DIRECTORY} is missing, and with it the stored program")
        return cls(record, command, bundle)

    @property
    def schedule(self) -> Schedule:
        return Schedule(self.record.schedule.seed, self.record.schedule.holds)

    @property
    def is_own(self) -> bool:
        """Whether this user has stored it on this host. Otherwise, a replay runs foreign code."""
        return trust.is_own(self.bundle, self.record)

    @property
    def has_environment(self) -> bool:
        return os.access(self.bundle.directory.with_name(ENVIRONMENT), os.R_OK)

    def replay(self, cancel: threading.Event | None = None) -> Outcome:
        """Repeat the run with the stored files. Raises CannotRunHere or ValueError."""
        return self._run(self._settings(), cancel)

    def run(
        self,
        schedule: Schedule,
        *,
        limit_s: float = math.inf,
        cancel: threading.Event | None = None,
        work_s_max: float = math.inf,
    ) -> Outcome:
        """Run the stored files under any schedule. Raises CannotRunHere or ValueError.

        It takes today's engine, so that its results can be compared with those of a new build. The bundle has only the
        files that were used when it was created.
        """
        command = msgspec.structs.replace(self.command, limit_s=min(limit_s, self.command.limit_s))
        settings = settings_of(command, schedule, self.record.program, work_s_max)
        return run_with(command, schedule, self._with_stored_files(settings), cancel=cancel)

    def is_exact(self, outcome: Outcome) -> bool:
        return (outcome.ending, outcome.digest) == (self.record.ending, self.record.digest)

    def explain(self, outcome: Outcome) -> Explanation:
        return Explanation(outcome, self.bundle.file)

    def debug(self, hold: int = 0, gdb_arguments: Sequence[str] = ()) -> Outcome:
        """Replay the run in gdb, which starts in the thread of a hold. Raises CannotInspect or ValueError.

        If the run has no holds, gdb starts at its deadlock or timeout, or else at its first instruction.
        """
        record = self.record
        if not shutil.which("gdb"):
            raise CannotInspect("gdb is not installed; install it")
        if record.held and not 0 <= hold < len(record.held):
            raise CannotInspect(f"the run has only {len(record.held)} holds")
        if record.held:
            settings = replace(self._settings(), stop_at_hold=hold + 1)
        else:
            is_stuck = record.ending in (Ending.DEADLOCK, Ending.TIMEOUT)
            settings = replace(self._settings(), until_ns=record.elapsed_ns if is_stuck else 0)
        process = str(record.held[hold]) if record.held else None
        started: list[subprocess.Popen[bytes]] = []
        with tempfile.TemporaryDirectory(prefix="seatrial-debug-") as scratch, _leaving_interrupts_to(started):

            def attach(inspector: Inspector) -> None:
                started.append(self._start_gdb(inspector, process, Path(scratch), gdb_arguments))

            with inspecting(attach) as channel:
                outcome = self._run(replace(settings, inspector=channel), None)
            if not started:
                raise CannotInspect(f"the replay ended before it reached that point: {outcome.limit or outcome.ending}")
            started[0].wait()
        return outcome

    def _start_gdb(
        self, inspector: Inspector, wanted: str | None, scratch: Path, arguments: Sequence[str]
    ) -> subprocess.Popen[bytes]:
        process = inspector.matching(COMMAND_NODE, wanted)[0]
        program = inspector.copy_program(process, scratch / "program")
        self.bundle.write_sysroot(scratch / "root")
        if (copy := scratch / "root" / process.program.lstrip("/")).is_file():
            add_go_symbols(copy)
        return inspector.start_gdb(process, gdb_command(program, scratch / "root"), arguments)

    def _settings(self) -> Settings:
        return self._with_stored_files(settings_of(self.command, self.schedule, self.record.program))

    def _with_stored_files(self, settings: Settings) -> Settings:
        require_platform()
        self.bundle.require_matching_cpu()
        record, mounts = self.record, self.bundle.mounts()
        return replace(
            settings,
            directory=Path(self.command.directory),
            mounts={path: mounts[path] for path in sorted(mounts)},
            layers=frozenset(record.layers),
            tables=Path(record.tables),
            spin_places=record.spin_places or (),
        )

    def _run(self, settings: Settings, cancel: threading.Event | None) -> Outcome:
        return run_with(self.command, self.schedule, settings, cancel=cancel, engine=self.bundle.file(ENGINE))


@dataclass(frozen=True)
class JustStored(Stored):
    """A run that this process has stored, with its outcome."""

    outcome: Outcome


def _run_with_paths(command: Command, schedule: Schedule, program: str) -> tuple[Settings, Outcome]:
    with on_this_host(command, settings_of(command, schedule, program)) as settings:
        return settings, run_with(command, schedule, replace(settings, omits_paths=False))


def write_privately(path: Path, text: str) -> None:
    path.unlink(missing_ok=True)
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w", encoding="utf-8") as file:  # noqa: PTH123
        file.write(text)


@contextmanager
def _leaving_interrupts_to(debuggers: Sequence[subprocess.Popen[bytes]]) -> Iterator[None]:
    """Ignore Ctrl-C while a debugger in this list runs, and end that debugger afterwards."""

    def interrupt(*_: object) -> None:
        if all(debugger.poll() is not None for debugger in debuggers):
            raise KeyboardInterrupt

    is_main = threading.current_thread() is threading.main_thread()
    previous = signal.signal(signal.SIGINT, interrupt) if is_main else None
    try:
        yield
    finally:
        if is_main:
            signal.signal(signal.SIGINT, previous)
        for debugger in debuggers:
            debugger.terminate()
            with suppress(subprocess.TimeoutExpired):
                debugger.wait(QUIT_TIMEOUT_S)
            debugger.kill()
            debugger.wait()
