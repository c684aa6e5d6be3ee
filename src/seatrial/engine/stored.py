"""Stores one run of a command with its programs, so that it can be replayed and debugged after they are rebuilt.

command.json   the command, its schedule and the digest of the execution
bundle/        the engine and the files that the run used

Invariant: the directory holds the value of no variable, except for `PLACES` and those that the caller has named. The
others are in the user's private state.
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
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Annotated, Final, Literal, Self

import msgspec

from seatrial import private_state
from seatrial.engine import bundle as bundles
from seatrial.engine import layers, packing, trust
from seatrial.engine.blocks.symbols import add_go_symbols
from seatrial.engine.build import require_platform
from seatrial.engine.bundle import ENGINE, Bundle
from seatrial.engine.command import Command, Ending, Outcome, cannot_start, on_this_host, run_with, settings_of
from seatrial.engine.command_templates import CommandTemplates
from seatrial.engine.coverage import Block
from seatrial.engine.execution import Execution, Settings
from seatrial.engine.explanation import COMMAND_NODE, Explanation
from seatrial.engine.inspector import CannotInspect, Inspector, gdb_command, inspecting
from seatrial.engine.schedules import Hold, Schedule
from seatrial.engine.sharing import INHERITED, Sharing
from seatrial.inputs.files import read_settings
from seatrial.secret_names import is_secret_variable
from seatrial.text.surrogates import decode_json

RECORD: Final = "command.json"
# These variables lead to the files of the bundle, which lists those paths anyway.
PLACES: Final = frozenset({*INHERITED, *layers.VARIABLES, "PWD", "CARGO_MANIFEST_DIR"})
FILLER: Final = "_"
QUIT_TIMEOUT_S: Final = 5


class RecordedSchedule(msgspec.Struct, frozen=True):
    """A schedule in the form of command.json. `surveys` is always false."""

    seed: int
    holds: tuple[Hold, ...] = ()
    surveys: bool = False


class Variables(msgspec.Struct, frozen=True):
    """The environment of a run, without its values.

    Attributes:
        keyed_digest: It finds the values in the private state.
        lengths: The size of each value in bytes, in the order of the environment. It affects a program's addresses.
    """

    keyed_digest: str
    lengths: dict[str, Annotated[int, msgspec.Meta(ge=0, le=1 << 21)]]


class Record(msgspec.Struct, frozen=True, kw_only=True):
    """The content of command.json.

    `trust` hashes its encoding, so a new field of it or of its parts must default to `msgspec.UNSET`.

    Attributes:
        command: Its environment has only the variables whose values are stored.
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
    variables: Variables | msgspec.UnsetType = msgspec.UNSET


@dataclass(frozen=True)
class Stored:
    """A stored run. Its `command` has the stored variables, or else this process's values of them."""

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
        public: Collection[str] = (),
    ) -> JustStored:
        """Run the command once more, and store that run in a directory. Raises CannotRunHere, OSError or ValueError.

        The bundle gets the files of the schedule `also` too. A failure may come before a test has opened all of its.
        `public` names variables whose values may be stored.
        """
        program = command.program()
        if failure := cannot_start(command, program):
            raise ValueError(os.fsdecode(failure.stderr).strip())
        command = msgspec.structs.replace(command, directory=os.path.realpath(command.directory))
        with closing(CommandTemplates()) as templates:
            settings, outcome = _run_with_paths(command, schedule, str(program), templates)
            used = Execution(inputs=[*outcome.execution.inputs], paths=[*outcome.execution.paths])
            if also is not None:
                _, other = _run_with_paths(command, also, str(program), templates)
                used.inputs += other.execution.inputs
                used.paths += other.execution.paths
        shown = {name: value for name, value in command.environment.items() if name in PLACES or name in public}
        lengths = {name: len(os.fsencode(value)) for name, value in command.environment.items()}
        directory.mkdir(parents=True, exist_ok=True)
        shutil.rmtree(directory / bundles.DIRECTORY, ignore_errors=True)
        packing.pack(
            directory,
            used,
            command=command.arguments,
            shares=list(settings.mounts or ()),
            variables=[name for name in command.environment if name not in shown],
            sharing=Sharing(map(Path, (command.directory, *command.writable)), used.inputs),
        )
        record = Record(
            command=msgspec.structs.replace(command, environment=shown),
            schedule=RecordedSchedule(schedule.seed, outcome.holds),
            program=str(program),
            layers=sorted(settings.layers),
            tables=str(settings.tables),
            ending=outcome.ending,
            elapsed_ns=outcome.elapsed_ns,
            digest=outcome.digest,
            held=[held.process for held in outcome.execution.held],
            spin_places=list(outcome.spin_places) or msgspec.UNSET,
            variables=Variables(keep_variables(command.environment), lengths),
        )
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
        """Read a stored run. Raises ValueError."""
        path = directory / RECORD
        try:
            record = msgspec.convert(json.loads(path.read_bytes()), Record)
        except (OSError, ValueError, RecursionError, msgspec.ValidationError) as error:
            raise ValueError(f"cannot read {path}: {error}") from error
        bundle = Bundle.of_run(directory)
        if bundle is None:
            raise ValueError(f"{directory / bundles.DIRECTORY} is missing, and with it the stored program")
        environment = kept_variables(
            record.variables.keyed_digest if record.variables else "", directory / "environment.json"
        )
        if environment is None:
            available = dict(os.environ) | record.command.environment
            names = record.variables.lengths if record.variables else available
            environment = {name: available[name] for name in names if name in available}
        return cls(record, msgspec.structs.replace(record.command, environment=environment), bundle)

    @property
    def schedule(self) -> Schedule:
        return Schedule(self.record.schedule.seed, self.record.schedule.holds)

    @property
    def is_own(self) -> bool:
        """Whether this user has stored it on this host. Otherwise, a replay runs foreign code."""
        return trust.is_own(self.bundle, self.record)

    def missing(self) -> list[str]:
        """Return the withheld files that this host lacks, and as $NAME the variables that it lacks or that differ."""
        names = sorted(self._fillers(), key=lambda name: not is_secret_variable(name))
        return [*self.bundle.missing_files(), *(f"${name}" for name in names)]

    def _fillers(self) -> dict[str, str]:
        """Return a text of the right length for each value that is missing. A run that ignores it is then exact."""
        lengths = self.record.variables.lengths if self.record.variables else {}
        known = {name: len(os.fsencode(value)) for name, value in self.command.environment.items()}
        return {name: FILLER * length for name, length in lengths.items() if known.get(name) != length}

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
        templates: CommandTemplates | None = None,
    ) -> Outcome:
        """Run the stored files under any schedule. Raises CannotRunHere or ValueError.

        It takes today's engine, so that its results can be compared with those of a new build. The bundle has only the
        files that were used when it was created.
        """
        command = msgspec.structs.replace(self.command, limit_s=min(limit_s, self.command.limit_s))
        settings = settings_of(command, schedule, self.record.program, work_s_max)
        return run_with(command, schedule, self._with_stored_files(settings), cancel=cancel, templates=templates)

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
        in_order = dict.fromkeys(self.record.variables.lengths if self.record.variables else (), "")
        command = msgspec.structs.replace(
            self.command, environment=in_order | self.command.environment | self._fillers()
        )
        return self._with_stored_files(settings_of(command, self.schedule, self.record.program))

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


def _run_with_paths(
    command: Command, schedule: Schedule, program: str, templates: CommandTemplates
) -> tuple[Settings, Outcome]:
    with on_this_host(command, settings_of(command, schedule, program)) as settings:
        return settings, run_with(command, schedule, replace(settings, omits_paths=False), templates=templates)


def keep_variables(variables: Mapping[str, str]) -> str:
    """Keep variables in the private state, and return their keyed digest. Raises OSError."""
    return private_state.keep(json.dumps(dict(variables)).encode())


def kept_variables(keyed_digest: str, earlier_file: Path) -> dict[str, str] | None:
    """Return the variables with a digest, or None if this user lacks them. Raises ValueError.

    A failure that was stored without a digest has them in a file of its own directory, unless that was deleted.
    """
    path = private_state.find(keyed_digest) if keyed_digest else earlier_file
    if path is None or not os.access(path, os.R_OK):
        return None
    try:
        return decode_json(read_settings(path), dict[str, str])
    except (OSError, msgspec.DecodeError) as error:
        raise ValueError(f"cannot read {path}: {error}") from error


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
