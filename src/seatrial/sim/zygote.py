"""Run each function call in a fresh fork of a *zygote*, so that its result depends only on its argument.

A zygote is a fork server: a process that has already imported all the code to run. Its hash seed, memory addresses and
environment are fixed (see `launch`).

    with Zygote(run_case) as zygote:
        outcome = zygote.run(run_case, case, timeout_s=60)

    for case, outcome in run_many(cases, run_case, jobs=2):
        ...

Functions must be defined at module level, and arguments and results are pickled. A process per run costs a few
milliseconds, and ensures that the hundredth seed of a search has the same trace as that seed alone. This module manages
real processes, and uses the real clock for timeouts.
Invariant: no process is left behind, even after Ctrl-C, a run that hangs, or a kill of this process.
"""

from __future__ import annotations

import contextlib
import os
import pickle
import select
import signal
import socket
import subprocess
import sys
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NoReturn, Self, TypeVar

from seatrial.lifetimes.processes import open_pidfd, signal_pidfd
from seatrial.sim.case import Case, Outcome, Violation
from seatrial.sim.launch import Pinning, pinned_command, pinned_environment
from seatrial.sim.zygote_server import MAIN, MESSAGE_BYTES_MAX, Reference, is_zygote, read_message, write_message

A = TypeVar("A")
R = TypeVar("R")

START_TIMEOUT_S: Final = 60.0
STARTS_MAX: Final = 4
RUN_TIMEOUT_S: Final = 300.0
_STATUS_WAIT_S: Final = 2.0


class ZygoteFailed(Exception):
    """The zygote could not be started. The message contains its error or the remedy."""


class ParentGone(ZygoteFailed):
    """The parent zygote has ended, together with everything that it had forked."""


@dataclass(frozen=True, slots=True)
class Died:
    """A run that produced no result because it raised, crashed, was killed or timed out."""

    reason: str


@dataclass(slots=True)
class Job:
    """A run in progress."""

    argument: Any
    channel: socket.socket
    deadline: float
    timeout_s: float
    pid: int = 0
    ended: list[int] = field(default_factory=list)  # the exit code, or minus the signal


class _Forked:
    """The process of a zygote that was forked from another zygote. It exits with its parent or when its pipe closes.

    The kernel reaps it immediately and may reuse its pid, so it is killed through a pidfd.
    """

    def __init__(self, control: socket.socket) -> None:
        control.settimeout(START_TIMEOUT_S)
        pid = int(control.recv(MESSAGE_BYTES_MAX) or 0)
        if pid == 0:
            raise ConnectionResetError("the connection was closed")
        self._descriptor = open_pidfd(pid) if sys.platform == "linux" else -1

    def kill(self) -> None:
        if sys.platform == "linux" and self._descriptor >= 0:
            with contextlib.suppress(ProcessLookupError):
                signal_pidfd(self._descriptor, signal.SIGKILL)
            os.close(self._descriptor)
            self._descriptor = -1

    def wait(self) -> str:
        return "an unknown status"


class Zygote:
    """A fork server, which imports the code once and then forks a new process for each run.

    Args:
        warm: The functions whose modules are imported in advance. List all functions that will be run.
        prepare: A function and its argument, called once in the zygote before any run. It is called as
            `function(argument, proceed)`, and must finish by calling `proceed()`, which serves the runs and never
            returns.
        paths: The zygote's module search path. If None, this process's `sys.path` is used, unless all `warm` functions
            are Seatrial's own.
        environment: Variables to add to the fixed environment.
        parent: A zygote to fork this one from, inheriting its memory and environment. It must outlive this one.
    """

    def __init__(
        self,
        *warm: Callable[..., Any],
        prepare: tuple[Callable[[Any, Callable[[], NoReturn]], NoReturn], Any] | None = None,
        paths: Sequence[str] | None = None,
        environment: Mapping[str, str] | None = None,
        parent: Zygote | None = None,
    ) -> None:
        if is_zygote():  # otherwise each zygote would start another, forever
            raise ZygoteFailed(
                "a simulation process tried to start another one while importing your program; put the "
                "program's startup code under `if __name__ == '__main__':`"
            )
        self._starting: deque[Job] = deque()
        self._running: dict[int, Job] = {}
        references = [reference_to(function) for function in warm]
        if paths is None:
            # Seatrial's own functions need only the default path, so the zygote does not depend on its caller.
            paths = sys.path if any(reference.file for reference in references) else []
        prepared = None if prepare is None else (reference_to(prepare[0]), prepare[1])
        self._environment = pinned_environment() | dict(environment or {})
        self._parent = parent
        self._process: subprocess.Popen[bytes] | _Forked
        said = None
        for _ in range(STARTS_MAX):
            began = time.time()
            self._spawn()
            try:
                said = self._warmed((list(paths), os.getcwd(), references, began, prepared))  # noqa: PTH109
            except BaseException:
                self.close()
                raise
            if said is not None:
                break
            self.close()
        if said is None:
            raise ZygoteFailed("the source files changed while they were being imported; try again")
        self.pinning = said

    def _spawn(self) -> None:
        self._control, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        told, self._go = os.pipe()
        if self._parent is not None:
            try:
                self._parent._fork(theirs.fileno(), told)
                self._process = _Forked(self._control)
            except OSError as error:
                raise ParentGone(f"the parent zygote (fork server) has exited: {error}") from error
            finally:
                theirs.close()
                os.close(told)
            return
        # Every zygote has the same command line, because the arguments affect the memory layout.
        package_root = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))  # noqa: PTH100, PTH120
        bootstrap = (
            f"import sys; sys.path.insert(0, {package_root!r}); from seatrial.sim.zygote_server import serve; serve()"
        )
        self._process = subprocess.Popen(
            pinned_command(["-P", "-c", bootstrap]),
            env=self._environment,
            stdin=theirs.fileno(),
            start_new_session=True,  # this process handles Ctrl-C
        )
        theirs.close()
        socket.send_fds(self._control, [b"g"], [told])
        os.close(told)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Kill all runs in progress, and the zygote."""
        for job in [*self._starting, *self._running.values()]:
            job.channel.close()
        self._control.close()
        if self._go >= 0:
            os.close(self._go)
            self._go = -1
        self._process.kill()
        self._process.wait()

    def run(self, function: Callable[[A], R], argument: A, *, timeout_s: float = RUN_TIMEOUT_S) -> R | Died:
        """Run the function in a new process, and return its result or Died."""
        ((_, result),) = self.finished([self.start(function, argument, timeout_s=timeout_s)])
        ended: R | Died = result
        return ended

    def start(self, function: Callable[[A], R], argument: A, *, timeout_s: float = RUN_TIMEOUT_S) -> Job:
        """Start a run. `finished` returns its result."""
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_STREAM)
        message = pickle.dumps((reference_to(function), pickle.dumps(argument)))
        try:
            self._fork(theirs.fileno())
        except OSError as error:
            ours.close()
            raise ZygoteFailed(f"the zygote (fork server) has exited: {error}") from error
        finally:
            theirs.close()
        job = Job(argument, ours, time.monotonic() + timeout_s, timeout_s)
        self._starting.append(job)
        while job.pid == 0:
            self._hear(START_TIMEOUT_S)
        write_message(ours, message)
        return job

    def _fork(self, *descriptors: int) -> None:
        """Ask the zygote to fork, and send the file descriptors to the new process.

        With one descriptor, the new process executes a run. With two, it becomes another zygote.
        """
        os.write(self._go, b"f")
        socket.send_fds(self._control, [b"f"], list(descriptors))

    def finished(self, jobs: list[Job]) -> list[tuple[Job, Any]]:
        """Wait until at least one job has ended or timed out, and return those jobs, each with its result or Died."""
        done: list[tuple[Job, Any]] = []
        while not done:  # the first message may concern another job
            wait_s = max(0.0, min(job.deadline for job in jobs) - time.monotonic())
            readable, _, _ = select.select([*(job.channel for job in jobs), self._control], [], [], wait_s)
            if self._control in readable:
                self._hear(0)
            done = [(job, self._result(job)) for job in jobs if job.channel in readable]
            overdue = [job for job in jobs if job.channel not in readable and job.deadline <= time.monotonic()]
            for job in overdue:
                self.kill(job)
                done.append((job, Died(f"the process was killed after {job.timeout_s:g} s")))
        for job, _result in done:
            job.channel.close()
        return done

    def _result(self, job: Job) -> Any:
        try:
            succeeded, value = pickle.loads(read_message(job.channel))
        except (EOFError, ConnectionResetError):
            return Died(self._how_it_ended(job))
        return value if succeeded else Died(value)

    def _how_it_ended(self, job: Job) -> str:
        deadline = time.monotonic() + _STATUS_WAIT_S
        while not job.ended and (left := deadline - time.monotonic()) > 0:
            self._hear(left)
        if not job.ended:
            return "the process ended without a result"
        code = job.ended[0]
        return (
            f"the process was killed by {signal.Signals(-code).name}"
            if code < 0
            else f"the process exited with status {code}"
        )

    def kill(self, job: Job) -> None:
        """Kill a run in progress. `finished` then returns Died for it."""
        if not job.ended:
            with contextlib.suppress(ProcessLookupError):  # the process may just have exited
                os.kill(job.pid, signal.SIGKILL)

    def _warmed(self, order: tuple[Any, ...]) -> Pinning | None:
        """Wait until the zygote has imported the code, and return its `Pinning`.

        Return None if a module had to be compiled. Compiling leaves a different memory layout than loading cached
        bytecode, so the caller starts a new zygote, which finds the module cached.
        """
        self._control.send(pickle.dumps(order))
        self._control.settimeout(START_TIMEOUT_S)
        try:
            answer = self._control.recv(MESSAGE_BYTES_MAX)
        except TimeoutError as error:
            raise ZygoteFailed(f"the zygote (fork server) was not ready within {START_TIMEOUT_S:g} s") from error
        if not answer:
            raise ZygoteFailed(f"the zygote exited with status {self._process.wait()} before it was ready")
        said = pickle.loads(answer)
        if isinstance(said, str):
            raise ZygoteFailed(f"the zygote (fork server) could not import the code to run:\n{said}")
        return None if said is None else Pinning(**said)

    def _hear(self, timeout_s: float) -> None:
        """Process one message from the zygote about its children, waiting up to `timeout_s` for it."""
        readable, _, _ = select.select([self._control], [], [], timeout_s)
        if not readable:
            if timeout_s >= START_TIMEOUT_S:
                raise ZygoteFailed(f"the zygote (fork server) did not fork within {timeout_s:g} s")
            return
        try:
            words = self._control.recv(MESSAGE_BYTES_MAX).split()
        except ConnectionResetError:  # it ended with unread input
            words = []
        if not words:
            raise ZygoteFailed(f"the zygote (fork server) exited with status {self._process.wait()}")
        if words[0] == b"started":
            job = self._starting.popleft()
            job.pid = int(words[1])
            self._running[job.pid] = job
        else:
            ended = self._running.pop(int(words[1]), None)
            if ended is not None:
                ended.ended.append(int(words[2]))


def reference_to(function: Callable[..., Any]) -> Reference:
    """Return a reference by which another process can import the function.

    Raises:
        ValueError: It has no importable name, because it is nested in another function or is not a function.
    """
    module, qualname = getattr(function, "__module__", None), getattr(function, "__qualname__", "<unnamed>")
    if module is None or "<" in qualname:
        raise ValueError(f"{function!r} cannot be run in another process; define it at the top level of a module")
    if module == "__main__":
        sys.modules.setdefault(MAIN, sys.modules[module])  # results are pickled under that name
    ours = module.split(".")[0] == "seatrial"
    file = "" if ours else getattr(sys.modules.get(module), "__file__", None) or ""
    return Reference(module=module, file=os.path.abspath(file) if file else "", qualname=qualname)  # noqa: PTH100


def run_forked(function: Callable[[A], R], argument: A, *, timeout_s: float = RUN_TIMEOUT_S) -> R | Died:
    """Call `function(argument)` in a new deterministic process. Return its result, or Died if it produced none."""
    with Zygote(function) as zygote:
        return zygote.run(function, argument, timeout_s=timeout_s)


def map_forked(
    function: Callable[[A], R],
    arguments: Iterable[A],
    *,
    jobs: int = 1,
    timeout_s: float = RUN_TIMEOUT_S,
    warm: Iterable[Callable[..., Any]] = (),
) -> Iterator[tuple[A, R | Died]]:
    """Call `function` on each argument in its own forked process, with up to `jobs` processes at a time.

    Yield (argument, result) pairs in order of completion. `warm` lists other functions that `function` calls, so that
    their modules are imported before forking.
    """
    waiting = iter(arguments)
    with Zygote(function, *warm) as zygote:
        running: list[Job] = []
        while True:
            while len(running) < jobs and (argument := next(waiting, _END)) is not _END:
                running.append(zygote.start(function, argument, timeout_s=timeout_s))
            if not running:
                return
            for job, result in zygote.finished(running):
                running.remove(job)
                yield job.argument, result


_END: Final[Any] = object()


def run_many(
    cases: Iterable[Case],
    run: Callable[[Case], Outcome],
    jobs: int = 1,
    *,
    timeout_s: float = RUN_TIMEOUT_S,
    warm: Iterable[Callable[..., Any]] = (),
) -> Iterator[tuple[Case, Outcome]]:
    """Yield each case with its outcome in order of completion. A run that died has the violation "simulator-crash"."""
    for case, outcome in map_forked(run, cases, jobs=jobs, timeout_s=timeout_s, warm=warm):
        yield case, crashed(outcome) if isinstance(outcome, Died) else outcome


def crashed(death: Died) -> Outcome:
    """Return an Outcome with a "simulator-crash" violation, for a run whose process produced no result."""
    violation = Violation(name="simulator-crash", message=death.reason, at_us=0)
    return Outcome(violations=(violation,), digest="", events=0, virtual_us=0, operations={}, bit={}, marks={})
