"""Runs one command under the engine, and reads the engine's report."""

from __future__ import annotations

import errno
import os
import select
import subprocess
import tempfile
from collections.abc import Callable, Iterable, Mapping, Sequence, Set
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Final, NamedTuple

from seatrial.engine.build import built
from seatrial.engine.coverage import Block, Coverage
from seatrial.engine.departures import Departures
from seatrial.engine.lines import LineVisits, Unheld
from seatrial.engine.loops import Loop
from seatrial.engine.output import OutputFile, kept_position
from seatrial.engine.stacks import Stack, add_announced_calls
from seatrial.errors import CannotRunHere
from seatrial.lifetimes.processes import open_pidfd

WORK_DIRECTORY: Final = Path("/seatrial/run")
ORDER: Final = "order.json"  # These two files are given to a harness in the work directory.
PREPARED: Final = "prepared.json"
OMITTED_FAULTS: Final = "/seatrial/omitted-faults"  # It may have a file for the number of each fault to omit.
HOME: Final = "/seatrial/home"
# The sandbox has its own, empty versions of these top-level directories.
PRIVATE: Final = frozenset({"dev", "proc", "run", "seatrial", "sys", "tmp"})
STOP_TIMEOUT_S: Final = 60
SPIN_S: Final = 60
POLL_MS: Final = 50


@dataclass(frozen=True, kw_only=True)
class Settings:
    """How the engine runs a command. Times are in virtual nanoseconds since the start.

    Attributes:
        shares: Paths below the `PRIVATE` directories that programs can read, like the rest of the host's files.
        mounts: If set, programs see only these paths, each with the content of a path of the host.
        more_mounts: Mounts in addition to those.
        files_in: A directory that is copied to `WORK_DIRECTORY`, where the command starts.
        files_out: The directory to which `WORK_DIRECTORY` is copied at the end, however the run ends.
        until_ns: The time at which the run is stopped.
        branch_ns: The time from which `branch_seed` changes all random choices.
        trace: A file that receives the nodes' system calls from `trace_from_ns` on, timed from `trace_origin_ns`.
        flow: A file that receives what the nodes send, receive and store from `flow_from_ns` on (see `trial.flow`).
        flow_process: The process whose events in that file have stacks.
        flow_buffer: An address in that process. Each write to it is an event too.
        capture: A file that receives the network's messages, each cut to `capture_bytes` (see `messages`).
        inspector: The descriptor of a socket on which the engine takes requests at `until_ns` (see `inspector`).
        disassembler: The descriptor of a socket on which the engine asks for tables of blocks (see `blocks.cache`).
        parking: The descriptor of a socket that receives a byte when the command has become a template.
        template: The process ID of an engine with a template, a copy of which runs in place of the command.
        spin_s: The CPU time after which a thread that makes no system call ends the run.
        restless_calls: If set, the number of calls after which a node that neither waits nor moves data ends the run.
        lag_s: If set, the run ends when it is this far behind its virtual time, by `native/threads/pace.c`.
        directory: If set, the command is a user's own, and starts there. The remaining settings apply only then, and
            `command` fills them in.
        program: The file to execute, if that is not the first argument.
        layers: The mounts that can be written. `files_out` receives their changes, by the number of the mount.
        stand_ins: The paths in layers that are replaced by copies which the user owns.
        tables: The directory of the tables of blocks.
        known_hashes: The `Execution.hashed` of earlier runs.
        holds: Each is the result of `schedules.Hold.encode`.
        ranking: The result of `schedules.Ranking.encode`.
        start_ns: The time at which a copy of a `template` begins.
        selection: The content of /seatrial/selection, if that file is to exist.
        subtest: The `schedules.Schedule.subtest`.
        surveys: The blocks whose visits are counted, as a `schedules.Survey`.
        work_max_ns: The work after which the run is stopped, as `native/threads/pace.c` counts that.
        polling_max_ns: The CPU time after which a thread that makes no system call during a hold ends the run.
        spin_places: The blocks at which a thread sleeps if it passes them often (see `polling`).
        finds_spins: Whether a long turn ends the run, so that it can be repeated with a further such block.
        stop_at_hold: The number of holds after which the `inspector` takes over.
        is_unscheduled: Whether the command only gets the sandbox, and runs natively in it.
        ends_at_deadlock: Whether such a run ends when every thread has waited for some time without a timeout.
        omits_paths: Whether to save the cost of `Execution.paths`, which only a bundle needs.
    """

    seed: int
    environment: Mapping[str, str] = field(default_factory=dict)
    shares: Sequence[str] = ()
    mounts: Mapping[str, Path] | None = None
    more_mounts: Mapping[str, Path] = field(default_factory=dict)
    files_in: Path | None = None
    files_out: Path | None = None
    until_ns: int | None = None
    branch_ns: int | None = None
    branch_seed: int = 0
    trace: Path | None = None
    trace_from_ns: int = 0
    trace_origin_ns: int = 0
    flow: Path | None = None
    flow_from_ns: int | None = None
    flow_process: int | None = None
    flow_buffer: int | None = None
    capture: Path | None = None
    capture_bytes: int = 1 << 16
    inspector: int | None = None
    disassembler: int | None = None
    parking: int | None = None
    template: int | None = None
    spin_s: int = SPIN_S
    restless_calls: int | None = None
    lag_s: int | None = None
    directory: Path | None = None
    program: Path | None = None
    date_ns: int | None = None
    user: int | None = None
    group: int | None = None
    layers: Set[str] = frozenset()
    stand_ins: Set[Path] = frozenset()
    tables: Path | None = None
    known_hashes: Sequence[str] = ()
    holds: Sequence[str] = ()
    ranking: str | None = None
    start_ns: int | None = None
    selection: str | None = None
    subtest: str | None = None
    surveys: int | None = None
    work_max_ns: int | None = None
    polling_max_ns: int | None = None
    spin_places: Sequence[Block] = ()
    finds_spins: bool = False
    stop_at_hold: int | None = None
    is_unscheduled: bool = False
    ends_at_deadlock: bool = False
    omits_paths: bool = False


class ErrorExit(NamedTuple):
    """The end of a node's process with an error. A negative `status` is a signal."""

    node: int
    status: int
    started_ns: int
    time_ns: int


class Held(NamedTuple):
    """A planned hold that has begun. `number` is its position in `Settings.holds` and then `Execution.drawn`."""

    number: int
    process: int
    thread: int
    time_ns: int


class BlockVisits(NamedTuple):
    """How often a command has reached a block. The engine stops counting when no later visit matters."""

    block: Block
    traits: int
    visits: int
    may_have_more: bool


class ObjectVisits(NamedTuple):
    """How often a command has made a call on a socket, a pipe or a file that it has changed."""

    call: str
    key: int
    visits: int
    is_shared: bool  # whether two threads have used the object


class Contact(NamedTuple):
    """An address that belongs to no socket of the run. `protocol` is "tcp", "udp" or "unix"."""

    protocol: str
    port: int
    address: str

    def __str__(self) -> str:
        if self.protocol == "unix":
            return self.address
        return f"[{self.address}]:{self.port}" if ":" in self.address else f"{self.address}:{self.port}"


@dataclass(slots=True, kw_only=True)
class Execution:
    """The engine's report.

    Attributes:
        ending: "exited", "until", "parked", "deadlock", "costly", "polling", "interrupted" or "failed", in which case
            `failure` says why.
        status: The command's exit status, if it exited.
        signal: The signal that has ended it, or 0.
        has_begun: Whether the harness has begun the part of the execution that is recorded.
        digest: A hash of all system calls with their arguments, all bytes written, and the final files.
        checkpoints: The digest so far, every 100 ms of virtual time in which a call was made.
        inputs: The host's files and directories that programs opened.
        paths: Each use ("named", "listed" or "opened") of a path of the host, whether or not the path exists.
        computing_at: Where a thread was when it had used up `spin_s` or `restless_calls`.
        lag_ns: The furthest that the run has been behind its virtual time.
        work_ns: A fixed price for each stop of a thread, plus `computing_ns`, the CPU time of the programs' own code.
        messages: The number of messages that a command has sent on loopback.
        is_concurrent: Whether a command has run a thread, goroutine or process of its own beside another.
        spin_place: The block that the engine proposes at that ending instead.
        spun_ns: The virtual time from the first sleep at a spin place to the end of the last.
        has_used_up_spins: Whether the threads have slept there so often that they were left to run freely.
        hashed: For each program that the engine has had to hash, the hash and the state of its file.
        polled_for: The `Held.number` of each hold that was active at the ending "polling".
        drawn: The holds that the ranking has drawn, in the form of `Settings.holds`.
        stream_changes: The positions in the output at which stderr takes over from stdout, or stdout from stderr.
        waiting: The system call of each thread at a deadlock or at `until_ns`.
        read_only: The layers that could not be mounted, each with the reason.
        omits_output: Whether the output was so long that only its start and its end were kept.
        without_template: Why a command with a selection has had to start from its beginning.
        waited_s: The real time for which the run has waited for its template.
        denied: The error and the path of each file operation that only the sandbox's mounts may have prevented.
    """

    ending: str = "failed"
    failure: str = ""
    status: int = 0
    signal: int = 0
    has_begun: bool = False
    elapsed_ns: int = 0
    calls: int = 0
    digest: str = ""
    checkpoints: list[tuple[int, str]] = field(default_factory=list)
    inputs: list[str] = field(default_factory=list)
    departures: Departures = field(default_factory=Departures)
    error_exits: list[ErrorExit] = field(default_factory=list)
    paths: list[tuple[str, str]] = field(default_factory=list)
    coverage: Coverage = field(default_factory=Coverage)
    loops: list[Loop] = field(default_factory=list)
    stacks: list[Stack] = field(default_factory=list)
    computing_at: Block | None = None
    lag_ns: int = 0
    work_ns: int = field(default=0, compare=False)  # These two are measured, so they differ between replays.
    computing_ns: int = field(default=0, compare=False)
    messages: int = 0
    is_concurrent: bool = False
    spin_place: Block | None = None
    spun_ns: int = 0
    has_used_up_spins: bool = False
    hashed: list[str] = field(default_factory=list, compare=False)
    polled_for: list[int] = field(default_factory=list)
    held: list[Held] = field(default_factory=list)
    drawn: list[str] = field(default_factory=list)
    block_visits: list[BlockVisits] = field(default_factory=list)
    call_visits: dict[str, int] = field(default_factory=dict)
    object_visits: list[ObjectVisits] = field(default_factory=list)
    line_visits: list[LineVisits] = field(default_factory=list)
    unheld: list[Unheld] = field(default_factory=list)
    contacts: list[Contact] = field(default_factory=list)
    stream_changes: list[int] = field(default_factory=list)
    waiting: dict[int, str] = field(default_factory=dict)
    read_only: dict[str, str] = field(default_factory=dict)
    denied: list[tuple[int, str]] = field(default_factory=list)
    omits_output: bool = False
    without_template: str = ""
    waited_s: float = field(default=0, compare=False)


class StopRequested(KeyboardInterrupt):
    """An interrupt that receives the report of the `execution` that it has ended, if there was one."""

    execution: Execution | None = None


def execute(
    command: Sequence[str], settings: Settings, *, output: Callable[[bytes], object] = len, engine: Path | None = None
) -> Execution:
    """Run the command until its first process exits. `output` is called with each line that it prints.

    Raises CannotRunHere if the engine cannot be built. On an interrupt, the run's files are still copied out.
    """
    with tempfile.NamedTemporaryFile(prefix="seatrial-exact-") as report, tempfile.TemporaryFile() as errors:
        process = start_engine(command, settings, engine, report=report, output=subprocess.PIPE, errors=errors)
        try:
            _relay_output(process, output)
        except StopRequested as stop:
            stop.execution = read_report(process, report, errors)
            raise
        return read_report(process, report, errors)


def _relay_output(process: subprocess.Popen[bytes], output: Callable[[bytes], object]) -> None:
    try:
        for line in process.stdout or ():
            output(line)
        process.wait()
    finally:
        stop_engine(process)


def execute_until(
    command: Sequence[str], settings: Settings, must_stop: Callable[[], bool], engine: Path | None = None
) -> tuple[Execution, bytes, bytes]:
    """Run the command until it ends or `must_stop` is true. Return the report, and the engine's stdout and stderr."""
    with (
        tempfile.NamedTemporaryFile(prefix="seatrial-exact-") as report,
        tempfile.TemporaryFile("a+b") as output,
        tempfile.TemporaryFile("a+b") as errors,
    ):
        process = start_engine(command, settings, engine, report=report, output=output, errors=errors)
        streams = OutputFile(output), OutputFile(errors)
        try:
            has_ended = _await_exit(process, must_stop, streams)
        finally:
            stop_engine(process)
        _require_space(report)  # Otherwise, the output may be cut.
        execution = read_report(process, report, errors)
        if not has_ended and execution.ending == "failed":  # It was too early for the engine to handle the signal.
            execution = Execution(ending="interrupted")
        omitted = streams[0].omitted_bytes
        execution.stream_changes = [kept_position(position, omitted) for position in execution.stream_changes]
        execution.omits_output = any(stream.omitted_bytes for stream in streams)
        return execution, streams[0].read(), streams[1].read()


def _await_exit(process: subprocess.Popen[bytes], must_stop: Callable[[], bool], streams: Sequence[OutputFile]) -> bool:
    """Return whether the process has exited. `Popen.wait` with a timeout would notice that late."""
    descriptor = open_pidfd(process.pid)
    try:
        poller = select.poll()
        poller.register(descriptor, select.POLLIN)
        while not must_stop():
            if poller.poll(POLL_MS):
                return True
            for stream in streams:
                stream.free_middle()
        return False
    finally:
        os.close(descriptor)


def start_engine(
    command: Sequence[str],
    settings: Settings,
    engine: Path | None,
    *,
    report: IO[bytes],
    output: IO[bytes] | int,
    errors: IO[bytes],
) -> subprocess.Popen[bytes]:
    """Start the engine. `report` must be a file with a name."""
    return subprocess.Popen(
        [str(engine or built()), f"--report={report.name}", *_options(settings), "--", *command],
        env=dict(settings.environment),
        stdin=subprocess.DEVNULL,
        stdout=output,
        stderr=errors,
        pass_fds=[fd for fd in (settings.inspector, settings.disassembler, settings.parking) if fd],
        start_new_session=True,  # Ctrl-C in a debugger must not reach the engine.
    )


def read_report(process: subprocess.Popen[bytes], report: IO[bytes], errors: IO[bytes]) -> Execution:
    execution = _parse(os.fsdecode(report.read()).split("\n")[:-1])
    if not execution.failure and (execution.ending == "failed" or process.returncode):
        _require_space(report)
        errors.seek(0)
        printed = errors.read().decode(errors="replace").strip()[:4000]
        execution.ending = "failed"
        execution.failure = f"the engine ended with status {process.returncode}: {printed or 'no message'}"
    return execution


def _require_space(file: IO[bytes]) -> None:
    """Raise CannotRunHere if the file system of a temporary file is full. Some file systems count no blocks."""
    status = os.fstatvfs(file.fileno())
    if status.f_blocks and not (status.f_bavail if os.geteuid() else status.f_bfree):
        raise CannotRunHere(f"{tempfile.gettempdir()}: {os.strerror(errno.ENOSPC)}; free some, or set TMPDIR")


def stop_engine(process: subprocess.Popen[bytes]) -> None:
    process.terminate()
    try:
        process.communicate(timeout=STOP_TIMEOUT_S)
    finally:
        process.kill()
        process.wait()


def host_mounts(shares: Sequence[str]) -> dict[str, Path]:
    """Return the `mounts` of a run that sees this host's files."""
    visible = [str(path) for path in sorted(Path("/").iterdir()) if path.name not in PRIVATE]
    return {path: Path(path).resolve() for path in (*visible, *shares) if os.path.exists(path)}  # noqa: PTH110


def mounts_in_order(settings: Settings) -> dict[str, Path]:
    mounts = host_mounts(settings.shares) if settings.mounts is None else settings.mounts
    return {**mounts, **settings.more_mounts}


def _options(settings: Settings) -> list[str]:
    """Return the engine's options, which have the names of the settings."""
    values = vars(settings) | {"seed": settings.seed % 2**64}
    # The engine of an older bundle does not know the newer options, so those that are unset are omitted.
    given = {
        name: value for name, value in values.items() if isinstance(value, int | str | Path) and value is not False
    }
    options = [f"--{name}={1 if value is True else value}" for name, value in given.items()]
    options += [f"--hold={hold}" for hold in settings.holds]
    options += [f"--spin_place={place.program} {place.offset}" for place in settings.spin_places]
    options += [f"--known_hash={known}" for known in settings.known_hashes]
    options += [f"--stand_in={path}" for path in sorted(settings.stand_ins)]
    for path, source in mounts_in_order(settings).items():
        options += [f"--{'layer' if path in settings.layers else 'share'}={path}", f"--source={source}"]
    return options


def _parse(lines: Iterable[str]) -> Execution:
    execution = Execution()
    for line in lines:
        kind, _, rest = line.partition(" ")
        if kind in ("reached", "hold", "program", "interpreter"):
            execution.coverage.add_record(kind, rest)
        elif kind == "input":
            execution.inputs.append(rest)
        elif kind == "error_exit":
            execution.error_exits.append(ErrorExit(*map(int, rest.split())))
        elif kind == "path":
            use, _, path = rest.partition(" ")
            execution.paths.append((use, path))
        elif kind == "checkpoint":
            at, digest = rest.split()
            execution.checkpoints.append((int(at), digest))
        elif kind == "loop":
            node, began_ns, seen_ns, call, program, offset = rest.split()
            block = execution.coverage.block_at(int(program), int(offset))
            execution.loops.append(Loop(int(node), int(began_ns), int(seen_ns), call.strip("-"), block))
        elif kind == "stack":
            execution.stacks.append(Stack.parse(rest, execution.coverage.programs))
        elif kind == "computing":
            execution.computing_at = execution.coverage.block_at(*map(int, rest.split()))
        elif kind == "lag":
            execution.lag_ns = int(rest)
        elif kind == "refused":
            execution.departures.refused.append(rest)
        elif kind == "absent":
            execution.departures.absent.append(rest)
        elif kind == "begin":
            execution.has_begun = True
            execution.checkpoints.clear()
        elif kind == "failure":
            execution.failure = execution.failure or rest
        elif kind == "end":
            execution.ending, status, elapsed, calls, execution.digest = rest.split()
            execution.status, execution.elapsed_ns, execution.calls = int(status), int(elapsed), int(calls)
        else:
            _parse_of_command(execution, kind, rest)
    return execution


def _parse_of_command(execution: Execution, kind: str, rest: str) -> None:
    first, _, second = rest.partition(" ")
    if kind == "block_visits":
        program, offset, traits, visits, may_have_more = map(int, rest.split())
        block = Block(execution.coverage.programs[program].hash, offset)
        execution.block_visits.append(BlockVisits(block, traits, visits, bool(may_have_more)))
    elif kind == "call_visits":
        execution.call_visits[first] = int(second)
    elif kind == "object_visits":
        key, visits, is_shared = map(int, second.split())
        execution.object_visits.append(ObjectVisits(first, key, visits, bool(is_shared)))
    elif kind == "line_visits":
        execution.line_visits.append(LineVisits.parse(rest))
    elif kind == "unheld":
        execution.unheld.append(Unheld.parse(rest))
    elif kind == "drawn":
        execution.drawn.append(rest)
    elif kind == "held":
        execution.held.append(Held(*map(int, rest.split())))
    elif kind == "python_frame":
        execution.stacks[-1] = execution.stacks[-1].with_python_frame(rest)
    elif kind == "calls":
        add_announced_calls(execution.stacks, rest)
    elif kind == "hashed":
        execution.hashed.append(rest)
    elif kind == "work":
        execution.work_ns, execution.computing_ns = int(first), int(second)
    elif kind == "messages":
        execution.messages = int(rest)
    elif kind == "concurrent":
        execution.is_concurrent = True
    elif kind == "stream":
        execution.stream_changes.append(int(rest))
    elif kind == "waiting":
        execution.waiting[int(first)] = second
    elif kind == "contact":
        port, _, address = second.partition(" ")
        execution.contacts.append(Contact(first, int(port), address))
    elif kind == "read_only":
        execution.read_only[second] = os.strerror(int(first))
    elif kind == "denied":
        execution.denied.append((int(first), second))
    elif kind == "killed":
        execution.signal = int(rest)
    else:
        _parse_of_polling(execution, kind, rest)


def _parse_of_polling(execution: Execution, kind: str, rest: str) -> None:
    if kind == "polled_for":
        execution.polled_for.append(int(rest))
    elif kind == "spin_place":
        execution.spin_place = execution.coverage.block_at(*map(int, rest.split()))
    elif kind == "spun":
        spun_ns, has_used_up_spins = map(int, rest.split())
        execution.spun_ns, execution.has_used_up_spins = spun_ns, bool(has_used_up_spins)
