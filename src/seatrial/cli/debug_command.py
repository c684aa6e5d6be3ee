"""`seatrial debug` and `seatrial run --until`: replay a recorded run up to a moment, and look inside.

Invariant: the replay is compared with the recording as far as it went, and a difference is an error.
"""

from __future__ import annotations

import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, NamedTuple

from seatrial.checkers.problems import PROCESS_CRASHED, Signature
from seatrial.engine import messages
from seatrial.engine.blocks.symbols import add_go_symbols
from seatrial.engine.execution import Execution
from seatrial.engine.inspector import CannotInspect, Inspector, gdb_command, inspecting
from seatrial.engine.pcap import write_pcap
from seatrial.engine.recording import Recording
from seatrial.engine.template import templates
from seatrial.exit_status import print_error
from seatrial.harness.output.report.console import Console
from seatrial.harness.output.report.life import Fact, Life, NoStack
from seatrial.harness.output.report.summary import RunSummary, load_summary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.search.record.directory import DEPTH_MAX, Listing, only_run_in
from seatrial.harness.trial.live.phases import CouldNotRun
from seatrial.harness.trial.runners.dispatch import trace_run
from seatrial.harness.trial.runners.exact.run import ExactRun, first_crash, has_postponed, lacks_tracing
from seatrial.harness.trial.runners.exact.stored import read_trial
from seatrial.harness.trial.settings.model import RECORDING, BadTrial, Trial, parse_duration
from seatrial.harness.trial.settings.output_directory import fresh_directory, new_output
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.resolver import resolve
from seatrial.history import OpType
from seatrial.text.terminal import printable_line

CALLS_BEFORE_NS: Final = 10**9  # calls.log holds the system calls of this last stretch.
CALL_NS: Final = 2500  # calls.log shows when a call ended, 2 us after it began, and rounds that time.
QUIT_TIMEOUT_S: Final = 5
ENDING_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


@dataclass(frozen=True, slots=True, kw_only=True)
class DebugOptions:
    """The options of `seatrial debug`."""

    node: int | None
    at: str | None
    process: str | None
    core: bool
    messages: bool
    out: Path | None
    allow_code: bool
    gdb_arguments: Sequence[str]


class Moment(NamedTuple):
    """A time of the history, and the node that it suggests."""

    time_ns: int
    node: int | None = None
    description: str = ""
    is_given: bool = False  # The time may be the end of a call, as in calls.log.
    notes: Sequence[str] = ()


def until_command(trial: Trial, until_s: float, out: Path | None, *, others: Sequence[object]) -> int:
    """Replay a recorded run up to a time of its history, keep its files and return the exit status.

    `others` holds the values of the options that do not apply. Raises BadTrial.
    """
    if any(others):
        raise BadTrial("--until stops one replay and gives no verdict; only --out can be added")
    if not trial.runs_in.has_engine or trial.recording is None:
        raise BadTrial("--until needs the trial.toml of a finished run with --env exact")
    try:
        with new_output(out, fresh_directory(trial)) as root:
            _Replay(trial, root, round(until_s * 1e9)).keep_files()
    except CouldNotRun as error:
        return print_error(f"could not run: {error}")
    return 0


def debug_command(path: Path, options: DebugOptions) -> int:
    """Run `seatrial debug`, and return the exit status. Raises BadTrial."""
    stored = only_run_in(path, "debug") or RunDirectory(path.parent if path.name == "trial.toml" else path)
    if not (stored.root / RECORDING).is_file():
        raise BadTrial(f"{stored.root} has no {RECORDING}; give the directory of a finished run with --env exact")
    if options.node is not None and not stored.node(options.node).is_dir():
        raise BadTrial(f"--node {options.node}: the run has no such node")
    if options.gdb_arguments and (options.core or options.messages):
        raise BadTrial(f"{options.gdb_arguments[0]!r} is an argument for gdb, which --core and --messages do not start")
    moment = find_moment(stored, options.at)
    trial = resolve({}, read_trial(stored.trial, {}, allow_code=options.allow_code))
    if stored.verdict.exists() and (has_postponed(stored) or lacks_tracing(stored)):
        _finish(stored, trial)
        moment = find_moment(stored, options.at)
    try:
        if not options.core and not options.messages:
            _debug(trial, moment, options)
            return 0
        with new_output(options.out, fresh_directory(trial)) as out:
            if options.core:
                _write_cores(_Replay(trial, out, moment.time_ns), options)
            else:
                _Replay(trial, out, moment.time_ns if options.at else None).keep_files()
    except (CouldNotRun, CannotInspect) as error:
        return print_error(str(error))
    return 0


def _finish(run: RunDirectory, trial: Trial) -> None:
    """Do what a search has left undone for a run, and print the result. The debugger works without that too."""
    lacking = "stored this run's report and bundle" if has_postponed(run) else "looked for this run's broken rule"
    print(f"the search ended before it had {lacking}; finishing that now", flush=True)
    try:
        with tempfile.TemporaryDirectory(prefix="seatrial-debug-") as scratch, templates.kept():
            replay = _Replay(trial, Path(scratch, "run"), None, quiet=True)
            if replay.exact.bundle is None:  # Programs that have changed since the run must not be packed or traced.
                replay.execute()
            summary = RunSummary.of(trace_run(run, _finding_of(run), replay.exact))
    except (CouldNotRun, OSError) as error:
        print(f"could not finish it: {printable_line(str(error))}")
        return
    story = summary.leading_story
    life = story.life if story and story.life else Life()
    lines = [*zip(("why", "where"), life.describe_breach(), strict=False)]
    lines += [("note", text) for text in (*life.limits, *summary.report_errors)]
    for label, text in [*lines, ("report", shlex.quote(str(run.report)))]:
        print(f"{label:<8}{printable_line(text)}")


def _finding_of(run: RunDirectory) -> Signature | None:
    """Return the finding for which a search has kept the run."""
    directory = run.root.resolve()
    for root in directory.parents[:DEPTH_MAX]:
        if (listing := Listing.of(root)) and (finding := listing.runs_in(root).get(directory)):
            return finding.signature
    return None


def find_moment(run: RunDirectory, at: str | None) -> Moment:
    """Interpret `--at`: a time, an operation's number, or None for the first anomaly. Raises BadTrial."""
    number = (at or "").removeprefix("op").strip()
    if at is not None and not number.isdecimal():
        return Moment(round(parse_duration(at) * 1e9), is_given=True)
    recorded = _recording_of(run)
    if recorded and recorded.ended_early:
        if at is not None:
            raise BadTrial(f"--at {at}: the run ended early, so give a time since the start of the cluster")
        return _before_early_end(recorded)
    if at is not None:
        return _invocation(run, int(number))
    summary = load_summary(run.verdict)
    story = summary.leading_story
    if story is not None and (breach := story.breach):
        description, notes = f", shortly before this: {breach.text}", _notes_on_stack(run, breach, story.op)
        return Moment(max(0, breach.onset_ns or 0), breach.node, description, is_given=True, notes=notes)
    if story is not None and story.op is not None:
        return _invocation(run, story.op)
    if story is not None and story.signature.anomaly == PROCESS_CRASHED and (moment := _before_first_crash(run)):
        return moment
    if story is not None and story.onset_ns is not None:
        return Moment(story.onset_ns, story.node, f", before the {story.signature.anomaly}")
    for _, anomaly in summary.anomalies:  # A verdict may lack a story.
        if anomaly.ops:
            return _invocation(run, anomaly.ops[0])
        if anomaly.time_ns is not None:
            node = anomaly.node if isinstance(anomaly.node, int) else None
            return Moment(max(0, anomaly.time_ns - CALLS_BEFORE_NS), node, f", before the {anomaly.name}")
    return _before_first_crash(run) or Moment(0, story.node if story else None)


def _notes_on_stack(run: RunDirectory, breach: Fact, op: int | None) -> list[str]:
    """Return why a broken rule has no stack, and how to reach the program's own code. `op` is the story's operation."""
    if breach.no_stack is not NoStack.LIBRARY:
        return [breach.describe_place()] if breach.no_stack else []
    is_earlier = op is not None and _invocation(run, op).time_ns <= (breach.onset_ns or 0)
    start = f"`--node {breach.node} --at {op}`" if is_earlier else f"`--node {breach.node}` and an earlier `--at`"
    advice = f"to stop in your own code, run this again with {start}, set a breakpoint in your handler, and continue"
    return [breach.describe_place(), advice]


def _before_first_crash(run: RunDirectory) -> Moment | None:
    """Return a moment from which `continue` stops at the fatal signal. An exit has none, so return its call."""
    crash = first_crash(run)
    if crash is None:
        return None
    if crash.status > 0:
        description = f", as the node exits with status {crash.status}; --at stops earlier"
        return Moment(crash.time_ns, crash.node, description, is_given=True)
    return Moment(max(crash.started_ns, crash.time_ns - CALLS_BEFORE_NS), crash.node, ", before the first crash")


def _recording_of(run: RunDirectory) -> Recording | None:
    if not (run.root / RECORDING).exists():
        return None
    try:
        return Recording.load(run.root / RECORDING)
    except ValueError as error:
        raise BadTrial(str(error)) from error


def _before_early_end(recorded: Recording) -> Moment:
    """Return the moment shortly before the process exit that probably ended the run early, or else the run's start."""
    if not recorded.error_exits:
        return Moment(time_ns=0)
    # A negative status is the signal that ended the process. SIGTERM is a request to stop, not a failure.
    by_signal = [exited for exited in recorded.error_exits if exited.status < 0 and exited.status != -signal.SIGTERM]
    # Other failures are less likely to be the cause, because a start script's commands may fail without harm.
    cause = by_signal[0] if by_signal else recorded.error_exits[0]
    shortly_before_ns = max(cause.started_ns, cause.time_ns - CALLS_BEFORE_NS)
    last_recorded_ns = recorded.elapsed_ns - 1
    history_time_ns = min(shortly_before_ns, last_recorded_ns) - recorded.origin_ns
    return Moment(max(0, history_time_ns), node=cause.node, description=", before the failure that ended the run")


def _invocation(run: RunDirectory, number: int) -> Moment:
    """Return the moment at which an operation began. The number is that of either of its events."""
    history = list(run.load_history())
    if number >= len(history):
        raise BadTrial(f"--at {number}: the last operation is {len(history) - 1}; a time needs a unit, as in {number}s")
    of_client = [op for op in history if op.client == history[number].client]
    invoked = [op for op in of_client if op.type is OpType.INVOKE and op.index <= number][-1]
    completed = next((op for op in of_client if op.index > invoked.index), invoked)
    what = f"{invoked.f} {invoked.key or ''}".strip()
    return Moment(invoked.time_ns, completed.node or invoked.node, f", before op {number} ({what})")


class _Replay:
    """A replay into the directory `out` that stops at a time of the history, or else at its end."""

    def __init__(self, trial: Trial, out: Path, stop_ns: int | None, *, quiet: bool = False) -> None:
        run = RunDirectory(out)
        self.out = out
        self._stop_ns = stop_ns
        self._console = Console(sys.stderr, quiet=quiet)
        self.exact = ExactRun(Prepared.of(trial), run, self._console, must_replay=True)
        recorded = self.exact.recorded
        assert recorded is not None
        self._origin_ns = recorded.origin_ns
        self._may_fail = recorded.ended_early
        end_ns = recorded.elapsed_ns - recorded.origin_ns
        if stop_ns is not None and stop_ns >= end_ns:
            raise BadTrial(f"cannot stop at {stop_ns / 1e9:g} s: the run ended at {end_ns / 1e9:.3f} s")

    def execute(self, **settings: Any) -> Execution:
        """Raises CouldNotRun, also if the execution is not the recorded one."""
        if self._stop_ns is not None:
            settings["until_ns"] = self._origin_ns + self._stop_ns
        try:
            execution = self.exact.execute(trace_origin_ns=self._origin_ns, **settings)
        finally:
            self._console.close()
        if execution.failure and not self._may_fail:
            raise CouldNotRun(f"--env exact: {execution.failure}")
        if reason := self.exact.launcher.divergence(execution):
            raise CouldNotRun(reason)
        return execution

    def keep_files(self, **settings: Any) -> None:
        """Replay, write the calls and the messages, and print where they are."""
        calls, text, packets = (self.out / name for name in ("calls.log", "network.log", "network.pcap"))
        from_ns = self._origin_ns + max(0, (self._stop_ns or 0) - CALLS_BEFORE_NS)
        with tempfile.NamedTemporaryFile(prefix="seatrial-capture-") as file:
            capture = Path(file.name)
            self.execute(trace=calls, trace_from_ns=from_ns, capture=capture, **settings)
            messages.write_text(messages.read_capture(capture, self._origin_ns), text)
            write_pcap(messages.read_capture(capture, self._origin_ns), packets)
        when = "the end" if self._stop_ns is None else f"{self._stop_ns / 1e9:g} s"
        print(f"stopped at {when} of the recorded execution")
        print(f"files   {shlex.quote(str(self.out / 'nodes'))}")
        print(f"calls   {shlex.quote(str(calls))}")
        print(f"network {shlex.join([str(text), str(packets)])}")

    def sysroot(self) -> Path:
        """Return the directory that holds the run's libraries."""
        bundle = self.exact.bundle
        if bundle is None:
            return Path("/")
        bundle.write_sysroot(self.out / "sysroot")
        return self.out / "sysroot"


def _write_cores(replay: _Replay, options: DebugOptions) -> None:
    commands = []

    def write(inspector: Inspector) -> None:
        sysroot = replay.sysroot()
        for process in inspector.matching(options.node, options.process):
            program = inspector.copy_program(process, replay.out / "cores" / f"node{process.node}-{process.pid}")
            core = program.with_name(f"{program.name}.core")
            inspector.write_core(process, core)
            commands.append([*gdb_command(program, sysroot), str(core)])

    with inspecting(write) as channel:
        replay.keep_files(inspector=channel)
    for command in commands:
        print(f"core    {printable_line(shlex.join(command))}")


def _debug(trial: Trial, moment: Moment, options: DebugOptions) -> None:
    node = options.node or moment.node
    if node is None and trial.nodes > 1:
        print("no particular node is known to have gone wrong, so this opens node 1; choose another with --node")
    if not shutil.which("gdb"):
        raise CannotInspect("gdb is not installed; install it, or use --core")
    stop_ns = max(0, moment.time_ns - CALL_NS) if moment.is_given else moment.time_ns
    with (
        tempfile.TemporaryDirectory(prefix="seatrial-debug-") as scratch,
        new_output(options.out, Path(scratch, "run")) as out,
    ):
        replay = _Replay(trial, out, stop_ns, quiet=True)
        for note in moment.notes:
            print(f"note    {printable_line(note)}")
        print(f"replaying to {moment.time_ns / 1e9:.6f} s{printable_line(moment.description)}", flush=True)
        execution = _Session(replay, node or 1, options).run()
    if execution.ending == "until":
        print("the replay was the recorded execution until gdb ended it")
    else:
        print(f"replayed exactly: {execution.calls:,} system calls, digest {execution.digest}")


class _Session:
    """A replay with gdb. Ctrl-C belongs to gdb while that runs, but SIGTERM and SIGHUP end both."""

    def __init__(self, replay: _Replay, node: int, options: DebugOptions) -> None:
        self._replay = replay
        self._node = node
        self._options = options
        self._gdb: subprocess.Popen[bytes] | None = None

    def run(self) -> Execution:
        handled = [number for number in ENDING_SIGNALS if signal.getsignal(number) is not signal.SIG_IGN]
        previous = {number: signal.signal(number, self._interrupt) for number in handled}
        try:
            with inspecting(self._attach) as channel:
                execution = self._replay.execute(inspector=channel)
            if self._gdb is not None:
                self._gdb.wait()
            return execution
        finally:
            for number, handler in previous.items():
                signal.signal(number, handler)
            self._stop_gdb()

    def _stop_gdb(self) -> None:
        if self._gdb is None:
            return
        self._gdb.terminate()
        with suppress(subprocess.TimeoutExpired):
            self._gdb.wait(QUIT_TIMEOUT_S)
        self._gdb.kill()  # This does nothing if gdb has quit in time.
        self._gdb.wait()

    def _interrupt(self, number: int, _: object) -> None:
        """Handle a signal by ending the session. While gdb runs, Ctrl-C is left to it."""
        is_debugging = self._gdb is not None and self._gdb.poll() is None
        if number != signal.SIGINT or not is_debugging:
            raise KeyboardInterrupt

    def _attach(self, inspector: Inspector) -> None:
        if not inspector.is_running(self._node):
            print(f"node {self._node} is down, so the replay continues to its next start", flush=True)
            inspector.await_start(self._node)
        process, *others = inspector.matching(self._node, self._options.process)
        print(printable_line(f"node {self._node}, {process}"), flush=True)
        for other in others:
            print(printable_line(f"--process also selects {other}"), flush=True)
        program = inspector.copy_program(process, self._replay.out / "program")
        sysroot = self._replay.sysroot()
        if self._replay.out in sysroot.parents:  # gdb reads the program from there after a restart.
            add_go_symbols(sysroot / process.program.lstrip("/"))
        command = gdb_command(program, sysroot)
        self._gdb = inspector.start_gdb(process, command, self._options.gdb_arguments)
