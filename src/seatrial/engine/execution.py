"""Runs one command under the engine, and reads the engine's report."""

from __future__ import annotations

import os
import subprocess
import tempfile
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Final, NamedTuple

from seatrial.engine.build import built
from seatrial.engine.coverage import Block, Coverage
from seatrial.engine.departures import Departures
from seatrial.engine.loops import Loop
from seatrial.engine.stacks import Stack

WORK_DIRECTORY: Final = Path("/seatrial/run")
ORDER: Final = "order.json"  # These two files are given to a harness in the work directory.
PREPARED: Final = "prepared.json"
OMITTED_FAULTS: Final = "/seatrial/omitted-faults"  # It may have a file for the number of each fault to omit.
HOME: Final = "/seatrial/home"
# The sandbox has its own, empty versions of these top-level directories.
PRIVATE: Final = frozenset({"dev", "proc", "run", "seatrial", "sys", "tmp"})
STOP_TIMEOUT_S: Final = 60
SPIN_S: Final = 60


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
        lag_s: If set, the run ends when it is this far behind its virtual time, as `native/pace.c` measures that.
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


class ErrorExit(NamedTuple):
    """The end of a node's process with an error. A negative `status` is a signal."""

    node: int
    status: int
    started_ns: int
    time_ns: int


@dataclass(slots=True, kw_only=True)
class Execution:
    """The engine's report.

    Attributes:
        ending: "exited", "until", "parked", "interrupted" or "failed". In the last case, `failure` says why.
        status: The command's exit status, if it exited.
        has_begun: Whether the harness has begun the part of the execution that is recorded.
        digest: A hash of all system calls with their arguments, all bytes written, and the final files.
        checkpoints: The digest so far, every 100 ms of virtual time in which a call was made.
        inputs: The host's files and directories that programs opened.
        paths: Each use ("named", "listed" or "opened") of a path of the host, whether or not the path exists.
        computing_at: Where a thread was when it had used up `spin_s` or `restless_calls`.
        lag_ns: The furthest that the run has been behind its virtual time.
    """

    ending: str = "failed"
    failure: str = ""
    status: int = 0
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


def execute(
    command: Sequence[str], settings: Settings, *, output: Callable[[bytes], object] = len, engine: Path | None = None
) -> Execution:
    """Run the command until its first process exits. `output` is called with each line that it prints.

    Raises CannotRunHere if the engine cannot be built. On an interrupt, the run's files are still copied out.
    """
    with tempfile.NamedTemporaryFile(prefix="seatrial-exact-") as report, tempfile.TemporaryFile() as errors:
        process = start_engine(command, settings, engine, report=report, output=subprocess.PIPE, errors=errors)
        try:
            for line in process.stdout or ():
                output(line)
            process.wait()
        finally:
            stop_engine(process)
        return read_report(process, report, errors)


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
        errors.seek(0)
        printed = errors.read().decode(errors="replace").strip()[:4000]
        execution.ending = "failed"
        execution.failure = f"the engine ended with status {process.returncode}: {printed or 'no message'}"
    return execution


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


def _options(settings: Settings) -> list[str]:
    """Return the engine's options, which have the names of the settings."""
    values = vars(settings) | {"seed": settings.seed % 2**64}
    options = [f"--{name}={value}" for name, value in values.items() if isinstance(value, int | Path)]
    mounts = host_mounts(settings.shares) if settings.mounts is None else settings.mounts
    for path, source in {**mounts, **settings.more_mounts}.items():
        options += [f"--share={path}", f"--source={source}"]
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
    return execution
