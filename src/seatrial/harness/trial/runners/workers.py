"""Worker processes that stay between calls, so that a trial starts no interpreter and imports no module.

Invariant: no worker outlives its `Workers`, even if the caller is interrupted or killed. The caller owns each
worker's temporary directory, because a worker that is killed cannot remove its files.
"""

from __future__ import annotations

import gc
import math
import os
import pickle
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from dataclasses import dataclass
from multiprocessing.connection import Connection, Pipe, wait
from typing import IO, Any, Final, Generic, NoReturn, TypeVar

from seatrial.engine.execution import StopRequested
from seatrial.engine.template import templates
from seatrial.harness.environments.local.temp_dirs import TemporaryWorkspace, sweep
from seatrial.harness.trial.runners.process_pool import init_worker
from seatrial.lifetimes.threads import has_new_threads
from seatrial.text.preparations import preparations

Result = TypeVar("Result")
_Answer = tuple[Any, Exception | None]
REPORT_EVERY_S: Final = 10.0
PREPARATION_S: Final = 3600.0  # A call that compiles or disassembles a program has at least this long.
EXIT_TIMEOUT_S: Final = 10.0
COPYING_S: Final = 3.0
OUTPUT_BYTES_KEPT: Final = 2000


@dataclass(frozen=True, slots=True, kw_only=True)
class Call(Generic[Result]):
    """A function for a worker to call. It and its result must be picklable.

    Attributes:
        key: Identifies the call to the caller. It is not sent.
        may_change_process: Whether the worker must be replaced afterwards.
        has_files_in_engine: Whether the worker gets a moment to copy them out before it is killed.
        report: Receives the last line that the worker has printed, at intervals.
    """

    key: Any
    function: Callable[[], Result]
    timeout_s: float
    may_change_process: bool
    has_files_in_engine: bool = False
    report: Callable[[str], None] | None = None


@dataclass(frozen=True, slots=True)
class Lost:
    """Stands for the result of a call whose worker died or did not answer in time."""

    reason: str
    has_died: bool = False


class _Worker:
    """One process. Its standard output and error go to a file, because a user's code may print anything."""

    def __init__(self, *, forks: bool) -> None:
        self._output = tempfile.TemporaryFile(buffering=0)  # noqa: SIM115
        self._scratch = TemporaryWorkspace()
        self._scratch.root.chmod(0o711)  # A node may run as another user.
        self.connection, theirs = Pipe()
        self._popen: subprocess.Popen[bytes] | None = None
        with theirs:
            if forks:
                self._pid = _fork_worker(theirs, self._output, str(self._scratch.root))
            else:
                command = [
                    sys.executable,
                    "-P",
                    "-m",
                    __name__,
                    str(theirs.fileno()),
                    str(os.getpid()),
                    str(self._scratch.root),
                ]
                self._popen = subprocess.Popen(
                    command,
                    stdin=subprocess.DEVNULL,
                    stdout=self._output,
                    stderr=self._output,
                    pass_fds=[theirs.fileno()],
                )
                self._pid = self._popen.pid

    def begin(self, call: Call[Any]) -> None:
        self.call = call
        self.deadline = time.monotonic() + call.timeout_s
        self.next_report = time.monotonic() + REPORT_EVERY_S
        self._output.seek(0)  # The worker shares this offset.
        self._output.truncate()
        self.connection.send(call.function)

    def receive(self) -> str | _Answer | EOFError | None:
        """Return the name of a preparation or the answer, an error if the process has died, or else None."""
        try:
            return self.connection.recv() if self.connection.poll() else None
        except (EOFError, ConnectionError):
            return EOFError()

    def printed(self) -> str:
        size = os.fstat(self._output.fileno()).st_size
        end = os.pread(self._output.fileno(), OUTPUT_BYTES_KEPT, max(0, size - OUTPUT_BYTES_KEPT))
        return end.decode(errors="replace")

    def report_if_due(self) -> None:
        if time.monotonic() < self.next_report:
            return
        self.next_report += REPORT_EVERY_S
        lines = self.printed().splitlines()
        if self.call.report is not None and lines:
            self.call.report(lines[-1])

    def request_stop(self) -> None:
        """Raise `StopRequested` in the call."""
        os.kill(self._pid, signal.SIGTERM)

    def stop(self) -> None:
        """Let an idle worker stop its own children, so that their CPU time is counted."""
        try:
            self.connection.send(None)
            self.connection.poll(EXIT_TIMEOUT_S)
        except OSError:  # It has died.
            pass
        finally:
            self.kill()

    def kill(self) -> int:
        """Kill the process unless it has exited, and return its exit status."""
        os.kill(self._pid, signal.SIGKILL)
        status = self._popen.wait() if self._popen else os.waitstatus_to_exitcode(os.waitpid(self._pid, 0)[1])
        self.connection.close()
        self._output.close()
        shutil.rmtree(self._scratch.root, ignore_errors=True)
        self._scratch.close()
        return status


class Workers:
    """Starts workers as they are needed, and keeps the idle ones until `close`.

    They are forks of this process, unless its command has started threads or `forks` is false. Each then starts an
    interpreter.
    """

    def __init__(self, *, forks: bool = True) -> None:
        sweep()  # A worker sees only its own temporary directory.
        self._forks = forks
        self._idle: list[_Worker] = []
        self._busy: list[_Worker] = []

    def close(self) -> None:
        self.abandon()
        while self._idle:
            self._idle.pop().stop()

    def abandon(self) -> None:
        """End the calls that are in progress."""
        busy, self._busy = self._busy, []
        _cut_off(busy)

    def start(self, call: Call[Any]) -> None:
        # A fork is cheap, whereas an idle worker has a template of the engine, which would end with it.
        forks = self._forks and not has_new_threads()
        idle = None if call.may_change_process and forks else self._idle_worker()
        self._busy.append(idle or _Worker(forks=forks))
        self._busy[-1].begin(call)

    def wait(self, timeout_s: float = math.inf) -> tuple[Any, Any] | None:
        """Return the key and the result of the next call that ends in time. An exception of its function is raised."""
        until = time.monotonic() + timeout_s
        while worker := _first_to_end(self._busy, until):
            message = worker.receive()
            if isinstance(message, str):
                preparations.announce(message)
                worker.deadline = max(worker.deadline, time.monotonic() + PREPARATION_S)
                continue
            self._busy.remove(worker)
            return worker.call.key, self._result_of(worker, message)
        return None

    def _idle_worker(self) -> _Worker | None:
        while self._idle:
            worker = self._idle.pop()
            if not worker.connection.poll():
                return worker
            worker.kill()  # Only its death makes the connection readable.
        return None

    def _result_of(self, worker: _Worker, message: _Answer | EOFError | None) -> Any:
        if message is None:
            _cut_off([worker])
            return Lost(f"it did not end within {worker.call.timeout_s:g} s")
        if isinstance(message, EOFError):
            printed = worker.printed()
            return Lost(f"it ended with status {worker.kill()}: {printed}", has_died=True)
        result, error = message
        if worker.call.may_change_process:
            worker.stop()
        else:
            self._idle.append(worker)
        if error is not None:
            raise error
        return result


def _cut_off(workers: list[_Worker]) -> None:
    """Kill busy workers. Those with an engine first stop it, so that the run's records reach its directory."""
    try:
        copying = [worker for worker in workers if worker.call.has_files_in_engine]
        for worker in copying:
            worker.request_stop()
        deadline = time.monotonic() + COPYING_S
        for worker in copying:
            worker.connection.poll(max(0, deadline - time.monotonic()))
    finally:
        for worker in workers:
            worker.kill()


def _first_to_end(busy: list[_Worker], until: float) -> _Worker | None:
    """Wait until a worker has answered, has died or has passed its deadline. Return None at `until`."""
    while True:
        next_event = min(min(worker.deadline, worker.next_report) for worker in busy)
        readable = wait([worker.connection for worker in busy], min(next_event, until) - time.monotonic())
        for worker in busy:
            if worker.connection in readable or worker.deadline <= time.monotonic():
                return worker
            worker.report_if_due()
        if time.monotonic() >= until:
            return None


def _fork_worker(connection: Connection, output: IO[bytes], scratch: str) -> int:
    parent = os.getpid()
    if pid := os.fork():
        return pid
    try:
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
        os.dup2(output.fileno(), 1)
        os.dup2(output.fileno(), 2)
        sys.stdout = sys.stderr = open(2, "w", buffering=1, errors="backslashreplace", closefd=False)  # noqa: SIM115
        _serve(connection, parent, scratch)
    except BaseException:
        traceback.print_exc()
    finally:
        os._exit(1)


def _raise_stop(*_: object) -> NoReturn:
    raise StopRequested


def _serve(connection: Connection, parent: int, scratch: str) -> NoReturn:
    init_worker(parent)
    signal.signal(signal.SIGTERM, _raise_stop)
    tempfile.tempdir = scratch
    preparations.announce = connection.send
    gc.freeze()  # A collection would copy all pages of the parent.
    with templates.kept():
        while (function := connection.recv()) is not None:
            try:
                answer = pickle.dumps((function(), None))
            except Exception as error:
                error.add_note(f"In the worker:\n{traceback.format_exc()}")
                answer = pickle.dumps((None, error))
            connection.send_bytes(answer)
    os._exit(0)  # A client's threads must not keep the worker alive.


if __name__ == "__main__":
    _serve(Connection(int(sys.argv[1])), int(sys.argv[2]), sys.argv[3])
