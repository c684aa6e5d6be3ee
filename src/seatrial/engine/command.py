"""Runs a user's command, such as a test, under a schedule. It sees what it would see natively, but changes nothing."""

from __future__ import annotations

import fnmatch
import math
import os
import re
import shutil
import tempfile
import threading
import time
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from enum import StrEnum
from functools import cache
from itertools import pairwise
from pathlib import Path
from typing import Any, Final, Self

import msgspec

from seatrial.engine import contacts, layers, polling
from seatrial.engine.blocks.cache import disassembling, table_directory
from seatrial.engine.blocks.marks import has_any_mark
from seatrial.engine.command_templates import CommandTemplates
from seatrial.engine.coverage import Block
from seatrial.engine.denials import DenialCause, Denials, denials_of
from seatrial.engine.execution import Execution, Settings, execute_until, host_mounts, mounts_in_order
from seatrial.engine.schedules import Hold, Schedule
from seatrial.engine.stand_ins import StandIns, stand_ins_of

NOT_FOUND: Final = 127
NOT_EXECUTABLE: Final = 126
LEAK_REPORT: Final = b"detected memory leaks"
# A native run reports no refused writes, so it gets stand-ins for this many entries of its directory in advance.
NATIVE_STAND_INS: Final = 3000
NATIVE_STAND_IN_BYTES: Final = 1 << 20
KNOWN_HASHES_MAX: Final = 100
WILDCARD: Final = re.compile(r"[*?[]")


class Command(msgspec.Struct, frozen=True, kw_only=True):
    """A program with its surroundings. All of these are part of an execution.

    Attributes:
        date_ns: The wall clock at the start.
        writable: Directories that it can write to, besides `layers.usual_directories`.
        limit_s: The virtual time after which it is stopped.
        spin_s: The CPU time after which a thread that makes no system call ends the run.
        selection: A text that the program can read from /seatrial/selection, such as the name of a test. See
            `command_templates`.
    """

    arguments: tuple[str, ...]
    directory: str
    environment: dict[str, str]
    date_ns: int
    writable: tuple[str, ...] = ()
    limit_s: float = 3600
    spin_s: int = 10
    user: int = msgspec.field(default_factory=os.geteuid)
    group: int = msgspec.field(default_factory=os.getegid)
    selection: str | msgspec.UnsetType = msgspec.UNSET

    @classmethod
    def here(cls, arguments: Sequence[str], **changes: Any) -> Self:
        """Return a command with the directory and the environment of this process, and today's date."""
        usual: dict[str, Any] = {
            "directory": str(Path.cwd()),
            "environment": dict(os.environ),
            "date_ns": time.time_ns(),
        }
        return cls(arguments=tuple(arguments), **usual | changes)

    def program(self) -> str | None:
        """Return the path that a shell would execute, or None if there is no such file."""
        name = self.arguments[0]
        if "/" in name:
            path = Path(self.directory, name)
            return str(path) if path.exists() else None
        search = [str(Path(self.directory, entry)) for entry in os.get_exec_path(self.environment)]
        return shutil.which(name, path=os.pathsep.join(search))


class Ending(StrEnum):
    EXITED = "exited"
    DEADLOCK = "deadlock"  # Every thread waits without a timeout.
    TIMEOUT = "timeout"
    LIMIT = "limit"  # The engine could not go on.
    COSTLY = "costly"  # It has used up the work that the caller allowed.
    CANCELLED = "cancelled"


_ENDINGS: Final = {
    "exited": Ending.EXITED,
    "deadlock": Ending.DEADLOCK,
    "until": Ending.TIMEOUT,
    "failed": Ending.LIMIT,
    "costly": Ending.COSTLY,
    "interrupted": Ending.CANCELLED,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """The result of one run.

    Attributes:
        status: The exit status, or the negated signal that ended the command.
        output: Both streams, in the order of their writes.
        holds: Those that took place, in that order.
        released: Those that made another thread poll, so that the run went on without them.
        spin_places: The blocks at which a thread slept if it passed them often. A replay needs them too.
        contacts: The services that it tried to reach, on this host or on others.
    """

    ending: Ending
    status: int = 0
    output: bytes = b""
    stdout: bytes = b""
    stderr: bytes = b""
    holds: tuple[Hold, ...] = ()
    released: tuple[Hold, ...] = ()
    spin_places: tuple[Block, ...] = ()
    contacts: tuple[str, ...] = ()
    denials: Denials = field(default_factory=Denials)
    execution: Execution = field(default_factory=Execution, repr=False)

    @classmethod
    def of(cls, execution: Execution, schedule: Schedule, output: bytes) -> Self:
        pieces = [output[start:end] for start, end in pairwise([0, *execution.stream_changes, len(output)])]
        holds = schedule.holds_in(execution)
        return cls(
            ending=_ENDINGS[execution.ending],
            status=-execution.signal or execution.status,
            output=output,
            stdout=b"".join(pieces[::2]),
            stderr=b"".join(pieces[1::2]),
            holds=tuple(holds[held.number] for held in execution.held),
            contacts=contacts.services(execution.contacts),
            denials=denials_of(execution.denied),
            execution=execution,
        )

    @property
    def limit(self) -> str:
        """The reason for `Ending.LIMIT`."""
        return self.execution.failure

    @property
    def refused(self) -> list[str]:
        """The calls that Linux would have carried out. The command is not to blame for a failure after one."""
        return [*self.execution.departures.refused, *self.denials.calls]

    @property
    def absent(self) -> list[str]:
        """The features that the command had to do without, as on some hosts."""
        return self.execution.departures.absent

    @property
    def elapsed_ns(self) -> int:
        return self.execution.elapsed_ns

    @property
    def work_s(self) -> float:
        """The work that the engine has counted. It is about the CPU time of the run, whatever the host's load."""
        return self.execution.work_ns / 1e9

    @property
    def digest(self) -> str:
        return self.execution.digest


def omits_leak_check(outcome: Outcome) -> bool:
    """Return whether a program of the run has LeakSanitizer, which cannot work under ptrace."""
    return any(_has_leak_check(program.path) for program in outcome.execution.coverage.programs)


@cache
def _has_leak_check(path: str) -> bool:
    with suppress(OSError, ValueError):  # The run may have created the program.
        return has_any_mark(Path(path), [LEAK_REPORT])
    return False


def settings_of(command: Command, schedule: Schedule, program: str, work_s_max: float = math.inf) -> Settings:
    """Return the settings of a run, apart from its files."""
    return Settings(
        seed=schedule.seed,
        environment=command.environment,
        directory=Path(os.path.realpath(command.directory)),
        program=Path(program),
        date_ns=command.date_ns,
        user=command.user,
        group=command.group,
        until_ns=int(command.limit_s * 1e9),
        spin_s=command.spin_s,
        selection=command.selection or None,
        subtest=schedule.subtest,
        surveys=schedule.survey.value,
        work_max_ns=None if work_s_max == math.inf else max(1, round(work_s_max * 1e9)),
        omits_paths=True,
    )


@cache
def _top_level_mounts() -> Mapping[str, Path]:
    return host_mounts([])


@cache
def _known_hashes_of(_program: str) -> deque[str]:
    """Return the hashes that this process has learned in the runs of a program, which include its libraries."""
    return deque(maxlen=KNOWN_HASHES_MAX)


@contextmanager
def on_this_host(command: Command, settings: Settings) -> Iterator[Settings]:
    """Yield the settings with this host's files, and with a disassembler for its programs."""
    tables = table_directory(of_command=True).resolve()
    tables.mkdir(parents=True, exist_ok=True)
    wanted = [*layers.usual_directories(str(settings.directory), command.environment), *command.writable]
    mentioned = "\0".join([str(settings.program), *command.arguments, *command.environment.values()])
    with layers.writable(wanted, mentioned) as layout, disassembling(of_command=True) as channel:
        # The tables have a mount of their own, because an overlay would not show those that are written later.
        mounts = {**_top_level_mounts(), **layout.read_only, **layout.layers, str(tables): tables}
        mounts = {path: mounts[path] for path in sorted(mounts)}
        yield replace(
            settings,
            mounts=mounts,
            layers=frozenset(layout.layers),
            stand_ins=layout.stand_ins | stand_ins_of(command.directory).paths,
            tables=tables,
            disassembler=channel,
        )


def run(
    command: Command,
    schedule: Schedule,
    *,
    keep: Sequence[str] = (),
    cancel: threading.Event | None = None,
    work_s_max: float = math.inf,
    templates: CommandTemplates | None = None,
) -> Outcome:
    """Run a command under a schedule. Raises CannotRunHere.

    Args:
        keep: Files and directories, or patterns for them. What the run writes there is copied to the host.
        cancel: An event that ends the run.
        work_s_max: The `Outcome.work_s` at which it ends as `Ending.COSTLY`. Until then, that changes nothing.
        templates: Those that the caller keeps between its runs.
    """
    program = command.program()
    if failure := cannot_start(command, program):
        return failure
    while True:
        with ExitStack() as stack:
            settings = settings_of(command, schedule, str(program), work_s_max)
            settings = stack.enter_context(on_this_host(command, settings))
            if keep:
                changes = stack.enter_context(tempfile.TemporaryDirectory(prefix="seatrial-changes-"))
                settings = replace(settings, files_out=Path(changes))
            outcome = run_with(command, schedule, settings, cancel=cancel, templates=templates)
            if _has_lacked_stand_ins(command, settings, outcome):
                continue
            if settings.files_out:
                _keep(settings.files_out, mounts_in_order(settings), keep)
            return outcome


def _has_lacked_stand_ins(command: Command, settings: Settings, outcome: Outcome) -> bool:
    """Return whether a write has failed that may succeed in the next run, which gets further stand-ins."""
    if all(denied.cause is not DenialCause.FOREIGN_OWNER for denied in outcome.denials.unwritable):
        return False
    stand_ins = stand_ins_of(command.directory)
    stand_ins.learn(outcome.execution.denied)
    return not stand_ins.paths <= settings.stand_ins


def run_with(
    command: Command,
    schedule: Schedule,
    settings: Settings,
    *,
    cancel: threading.Event | None = None,
    engine: Path | None = None,
    templates: CommandTemplates | None = None,
) -> Outcome:
    """Run a command with complete settings. With a bundle's `engine`, it is a replay, which is run just as given."""
    if templates is None:
        with closing(CommandTemplates()) as own:
            return run_with(command, schedule, settings, cancel=cancel, engine=engine, templates=own)

    def attempt(plan: polling.Plan) -> polling.Attempt:
        bounds_ns = [bound for bound in (settings.work_max_ns, plan.work_max_ns) if bound]
        changed = replace(
            settings,
            work_max_ns=min(bounds_ns, default=None),
            holds=[hold.encode() for hold in plan.holds],
            ranking=plan.ranking.encode() if plan.ranking else None,
            spin_places=plan.spin_places,
            finds_spins=plan.finds_spins,
            polling_max_ns=plan.polling_max_ns,
        )
        execution, output = templates.execute_until(
            command.arguments, changed, cancel.is_set if cancel else bool, engine
        )
        return polling.Attempt(plan, execution, output)

    given = polling.Plan(schedule.holds, schedule.ranking, tuple(settings.spin_places))
    if engine:
        plan, execution, output = attempt(given)
    else:
        known_hashes = _known_hashes_of(str(settings.program))
        settings = replace(settings, known_hashes=tuple(known_hashes))
        loops = polling.loops_of(command.directory, (*command.arguments, command.selection or ""))
        plan, execution, output = loops.run(attempt, given)
        known_hashes.extend(execution.hashed)
    for path, reason in execution.read_only.items():
        is_needed = path in layers.TEMPORARY or Path(str(settings.directory)).is_relative_to(path)
        departures = execution.departures.refused if is_needed else execution.departures.absent
        departures.append(f"writes to {path}, on which Linux mounts no overlay ({reason})")
    outcome = Outcome.of(execution, Schedule(schedule.seed, plan.holds), output)
    return replace(outcome, released=plan.released, spin_places=plan.spin_places)


def run_natively(
    command: Command, *, timeout_s: float, ends_at_deadlock: bool = False, cancel: threading.Event | None = None
) -> Outcome:
    """Run a command in the same sandbox, but with Linux's own scheduler, clocks and /sys. Raises CannotRunHere."""
    program = command.program()
    if failure := cannot_start(command, program):
        return failure
    in_advance = StandIns()
    in_advance.add_below(Path(command.directory), NATIVE_STAND_INS, NATIVE_STAND_IN_BYTES)
    deadline = time.monotonic() + timeout_s
    kernel = {"/sys": Path("/sys")} if Path("/sys").is_dir() else {}

    def is_cancelled() -> bool:
        return cancel is not None and cancel.is_set()

    with on_this_host(command, settings_of(command, Schedule(0), str(program))) as settings:
        settings = replace(settings, is_unscheduled=True, ends_at_deadlock=ends_at_deadlock, more_mounts=kernel)
        settings = replace(settings, stand_ins=settings.stand_ins | in_advance.paths)
        execution, stdout, stderr = execute_until(
            command.arguments, settings, lambda: is_cancelled() or time.monotonic() > deadline
        )
    if execution.ending == "interrupted" and not is_cancelled():
        execution.ending = "until"
    execution.stream_changes = [len(stdout)]
    return Outcome.of(execution, Schedule(0), stdout + stderr)


def cannot_start(command: Command, program: str | None) -> Outcome | None:
    """Return what a shell would report if the program is missing or is not executable, and otherwise None."""
    if program is None:
        status, problem = NOT_FOUND, "command not found"
    elif not Path(program).is_file() or not os.access(program, os.X_OK):
        status, problem = NOT_EXECUTABLE, "not an executable file"
    else:
        return None
    message = os.fsencode(f"{command.arguments[0]}: {problem}\n")
    return Outcome(ending=Ending.EXITED, status=status, output=message, stderr=message)


def _keep(changes: Path, mounts: Mapping[str, Path], wanted: Sequence[str]) -> None:
    """Copy files to the host. The engine has put those of each layer into a directory with its mount's number."""
    patterns = [each for each in wanted if WILDCARD.search(each)]
    roots = [Path(os.path.realpath(each)) for each in wanted]
    for number, mount in enumerate(mounts):
        for file in (changes / str(number)).rglob("*"):
            path = mount / file.relative_to(changes / str(number))
            matches = any(fnmatch.fnmatchcase(str(path), pattern) for pattern in patterns)
            if file.is_file() and not file.is_symlink() and (matches or any(map(path.is_relative_to, roots))):
                path.parent.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(file, path)
