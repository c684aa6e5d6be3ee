"""Starts and watches the processes of a cluster, and ensures that none outlives the harness.

`Processes.close` kills them on every ordinary exit. If the harness is killed, the kernel signals its children, each
node's subreaper kills that node's processes, and `reaper.py` removes the temporary directories.

Invariant: every exit is passed to `on_exit` at once.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from seatrial.harness.cluster.errors import CannotRunHere, ClusterError, NodeExited
from seatrial.harness.cluster.fatal_errors import with_fatal_error, with_root_cause
from seatrial.harness.environments.local import reaper
from seatrial.harness.environments.local.netns.unshare import enter
from seatrial.lifetimes import processes as process_lifetime
from seatrial.text.terminal import without_colors

EXIT_POLL_S = 0.02
LOG_TAIL_BYTES = 2000
FATAL_ERROR_BYTES = 1 << 14  # A process logs at most this much between a fatal error and its exit.
STACK_TRACES_BYTES = 1 << 18
GO_PANIC = re.compile(rb"^(?:panic|fatal error): .*\n(?:.*\n){0,40}?goroutine \d", re.MULTILINE)
CLOSE_TIMEOUT_S = 25.0  # Even a killed process needs CPU time to exit, which a busy host is slow to give it.


def die_with_parent(parent: int, namespace: Sequence[int] = ()) -> Callable[[], None]:
    """Return a `preexec_fn` that makes the kernel kill the child when the thread that spawned it exits.

    It also moves the child into the namespaces in `namespace`. That holds the descriptor of a network namespace,
    optionally followed by the descriptor of the user namespace that owns it.
    """

    def prepare() -> None:
        enter(*reversed(namespace))
        process_lifetime.die_with_parent(parent)

    return prepare


class NodeProcess:
    """One incarnation of a process, in its own process group.

    `exit_status` is None while it runs, and then its status or the negated number of the signal that ended it.
    """

    def __init__(
        self,
        name: str,
        popen: subprocess.Popen[bytes],
        log_starts: dict[Path, int],
        on_exit: Callable[[NodeProcess], None],
    ):
        self.name = name
        self.pid = self.child = popen.pid  # `child` is always the direct child of the harness.
        self.log = next(iter(log_starts))
        self.exit_status: int | None = None
        self.paused = False
        self.end_requested = False
        self._how: str | None = None  # How it ended, if the exit status does not show that.
        self._popen = popen
        self._on_exit = on_exit
        self._exited = asyncio.Event()
        self._log_starts = log_starts  # The size of stderr.log and of stdout.log before this incarnation.
        self._loop = asyncio.get_running_loop()
        self._descriptor: int | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._watch()

    @property
    def alive(self) -> bool:
        return self.exit_status is None

    def end(self, number: signal.Signals) -> None:
        """Send a signal to the process group. The exit that follows is not a crash. Raises ClusterError."""
        if not self.alive:
            raise ClusterError(f"{self.name} (pid {self.pid}) is not running: {self.how_it_ended()}")
        self.end_requested = True
        # The process has just exited, and the exit watcher will report that.
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.pid, number)

    async def wait(self) -> int:
        """Wait for the exit and return its status."""
        await self._exited.wait()
        assert self.exit_status is not None
        return self.exit_status

    def how_it_ended(self) -> str:
        if self.exit_status is None:
            return "running"
        if self._how:
            return self._how
        if self.exit_status < 0:
            return f"ended by {signal.Signals(-self.exit_status).name}"
        return f"exited with status {self.exit_status}"

    def log_tail(self) -> str:
        """Return the end of this incarnation's standard error, or of its standard output if that is empty."""
        return _text_of(last_words_of(self._recent_output()))

    def _recent_output(self) -> bytes:
        for path, start in self._log_starts.items():
            with path.open("rb") as log:
                size = log.seek(0, os.SEEK_END)
                log.seek(max(start, size - STACK_TRACES_BYTES))
                output = log.read()
            if _text_of(last_words_of(output)):
                return output
        return b""

    def log_sizes(self) -> dict[Path, int]:
        return {path: path.stat().st_size for path in self._log_starts}

    def quiet_s(self) -> float:
        """Return the time since this incarnation last wrote to its standard error or output."""
        logs = [(path.stat(), start) for path, start in self._log_starts.items()]
        return min((time.time() - log.st_mtime for log, start in logs if log.st_size > start), default=math.inf)

    def exit_error(self) -> NodeExited:
        """Describe the exit, with the end of the log."""
        assert self.exit_status is not None
        return NodeExited(self.name, self.exit_status, crash_log_of(self._recent_output()), how=self._how)

    def check_alive(self) -> None:
        """Raise NodeExited if the process has exited."""
        if not self.alive:
            raise self.exit_error()

    def _watch(self) -> None:
        try:
            self._descriptor = process_lifetime.open_pidfd(self.pid)
        except OSError:
            self._timer = self._loop.call_later(EXIT_POLL_S, self._poll)
        else:
            self._loop.add_reader(self._descriptor, self._reap)

    def _poll(self) -> None:
        self._timer = self._loop.call_later(EXIT_POLL_S, self._poll)
        self._reap()

    def _reap(self) -> None:
        if not self.alive or os.waitid(os.P_PID, self.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is None:
            return
        # Kill the rest of its process group too, as if the host had failed. The group ID cannot be reused until the
        # exit status is collected below.
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(self.pid, signal.SIGKILL)
        self._finish(self._popen.wait())

    def _finish(self, status: int) -> None:
        self.exit_status = status
        self.paused = False
        if self._timer is not None:
            self._timer.cancel()
        if self._descriptor is not None:
            self._loop.remove_reader(self._descriptor)
            os.close(self._descriptor)
        self._exited.set()
        self._on_exit(self)


class Processes:
    """Starts processes and ensures that none outlives the harness. `on_exit` is called for each exit.

    Without `needs_reaper`, something else must clean up if the harness is killed.
    """

    def __init__(self, on_exit: Callable[[NodeProcess], None], *, needs_reaper: bool = True) -> None:
        self._on_exit = on_exit
        self._alive: set[NodeProcess] = set()
        self._directories: set[Path] = set()
        # -I -S skips site-packages, so it starts in a few milliseconds and runs no startup hooks.
        command = [sys.executable, "-I", "-S", reaper.__file__, str(os.getpid())]
        self._guardian: subprocess.Popen[bytes] | None = None
        if needs_reaper:
            self._guardian = subprocess.Popen(command, stdin=subprocess.PIPE, start_new_session=True)

    def spawn(
        self,
        name: str,
        argv: Sequence[str],
        *,
        environment: Mapping[str, str],
        cwd: Path,
        logs: Path,
        inherited: Sequence[int] = (),
    ) -> NodeProcess:
        """Start `argv` with exactly this environment, appending its output to stdout.log and stderr.log in `logs`.

        `inherited` lists extra descriptors to pass to the process. Raises CannotRunHere if the program does not exist.
        """
        prepare = die_with_parent(os.getpid())
        popen, log_starts = self.popen(name, argv, environment, cwd, logs, inherited, prepare)
        process = NodeProcess(name, popen, log_starts, self.on_exit)
        self.add(process)
        return process

    def popen(
        self,
        name: str,
        argv: Sequence[str],
        environment: Mapping[str, str],
        cwd: Path,
        logs: Path,
        inherited: Sequence[int],
        prepare: Callable[[], None] | None,
    ) -> tuple[subprocess.Popen[bytes], dict[Path, int]]:
        """Start a process, and return its `Popen` and the size that each of its log files had before the start.

        `prepare` runs in the child before `exec`. The process is not tracked until it is passed to `add`.
        """
        logs.mkdir(parents=True, exist_ok=True)
        with (logs / "stdout.log").open("ab") as stdout, (logs / "stderr.log").open("ab") as stderr:
            log_starts = {Path(log.name): log.tell() for log in (stderr, stdout)}
            try:
                popen = subprocess.Popen(
                    list(argv),
                    stdin=subprocess.DEVNULL,
                    stdout=stdout,
                    stderr=stderr,
                    env=dict(environment),
                    cwd=cwd,
                    start_new_session=True,
                    pass_fds=inherited,
                    preexec_fn=prepare,
                )
            except (FileNotFoundError, PermissionError) as error:
                raise CannotRunHere(f"{name}: cannot start {argv[0]}: {error.strerror}") from error
        return popen, log_starts

    def add(self, process: NodeProcess) -> None:
        """Ensure that the process does not outlive the harness."""
        self._tell_guardian(f"+ {process.child}")
        self._alive.add(process)

    @property
    def alive(self) -> tuple[NodeProcess, ...]:
        """The processes that have not exited."""
        return tuple(self._alive)

    def remove_at_end(self, directory: Path) -> None:
        """Remove this directory after all processes have exited, however the harness ends."""
        self._directories.add(directory)
        self._tell_guardian(f"d {directory}")

    async def kill_all(self) -> None:
        """Kill all running processes and wait for them."""
        alive = sorted(self._alive, key=lambda process: process.pid)
        for process in alive:
            process.end(signal.SIGKILL)
        async with asyncio.timeout(CLOSE_TIMEOUT_S):
            for process in alive:
                await process.wait()

    async def close(self) -> None:
        """Kill all processes, remove the directories and stop the reaper. Anything already gone is ignored."""
        await self.kill_all()
        for directory in sorted(self._directories):
            shutil.rmtree(directory, ignore_errors=True)
        if self._guardian is not None and self._guardian.stdin is not None:
            self._guardian.stdin.close()
            self._guardian.wait(CLOSE_TIMEOUT_S)

    def on_exit(self, process: NodeProcess) -> None:
        """Record the exit of a process that was added."""
        self._alive.discard(process)
        self._tell_guardian(f"- {process.child}")
        self._on_exit(process)

    def _tell_guardian(self, line: str) -> None:
        if self._guardian is None:
            return
        pipe = self._guardian.stdin
        assert pipe is not None
        with contextlib.suppress(BrokenPipeError):  # the reaper was killed; PR_SET_PDEATHSIG still applies
            pipe.write(f"{line}\n".encode())
            pipe.flush()


def crash_log_of(log: bytes) -> str:
    """Return the end of the log of a process that has exited, with the error that has ended it."""
    last_words = last_words_of(log)
    excerpt = _text_of(last_words)
    if len(log) <= LOG_TAIL_BYTES:
        return excerpt
    if not log.endswith(last_words):  # It is the start of a panic.
        return with_root_cause(_text_of(log[log.rfind(last_words) :][:FATAL_ERROR_BYTES]), excerpt)
    recent = _text_of(log[-FATAL_ERROR_BYTES:])
    return with_root_cause(recent, with_fatal_error(recent, excerpt))


def _text_of(log: bytes) -> str:
    return without_colors(log.decode("utf-8", "replace")).strip()


def last_words_of(log: bytes) -> bytes:
    """Return the end of a log. If Go's stack traces fill it, return their start, which has the message."""
    start = max(0, len(log) - LOG_TAIL_BYTES)
    tail = log[start:]
    if b".go:" not in tail:
        return tail
    panics = [found.start() for found in GO_PANIC.finditer(log)]
    if not panics or panics[-1] >= start:
        return tail
    excerpt = log[panics[-1] : panics[-1] + LOG_TAIL_BYTES]
    last_place = excerpt.rfind(b"\n\t")  # A frame is a line with a function, and an indented line with its place.
    return excerpt if last_place < 0 else excerpt[:last_place].rpartition(b"\n")[0]
