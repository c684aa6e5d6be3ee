"""Lets a build tool compile its test programs, and learns how it would have started each of them."""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from seatrial.stress.reading import last_lines
from seatrial.stress.suites import capture
from seatrial.stress.suites.model import CannotStress, Invocation
from seatrial.text.display import Display
from seatrial.text.wording import plural

STATUS_BYTES: Final = 500
POLL_S: Final = 0.05
REQUEST_TIMEOUT_S: Final = 60
STOP_TIMEOUT_S: Final = 5


def build(
    with_runner: Callable[[str], Invocation],
    scratch: Path,
    on_program: Callable[[Invocation], bytes],
    progress: Display,
) -> str:
    """Run a build tool, and return its output. Raises CannotStress.

    `with_runner` returns the tool's command, given the command that it must put before each test program. The tool
    takes the result of `on_program` for the output of a test program that has passed. A build has no time limit, as it
    has none without Seatrial.
    """
    with _listening(scratch) as (listener, runner), tempfile.TemporaryFile(dir=scratch) as log:
        tool = with_runner(runner)
        try:
            process = subprocess.Popen(
                tool.arguments,
                cwd=tool.directory,
                env=tool.environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                process_group=0,
            )
        except OSError as error:
            raise CannotStress(f"cannot start {error.filename or tool.arguments[0]}: {error.strerror}") from error
        try:
            began_s, programs = time.monotonic(), 0
            while process.poll() is None:
                programs += _serve_one(listener, on_program)
                if progress.is_due():
                    progress.show(_status(log.fileno(), programs, time.monotonic() - began_s))
        finally:
            _stop(process)
        log.seek(0)
        output = log.read().decode(errors="replace")
    if process.returncode:
        raise CannotStress(f"the build failed: {Path(tool.arguments[0]).name} exited with {process.returncode}", output)
    return output


def _status(log: int, programs: int, spent_s: float) -> str:
    """Return the time so far, and the tool's last line. Go prints none while it compiles."""
    end = os.pread(log, STATUS_BYTES, max(0, os.fstat(log).st_size - STATUS_BYTES))
    last_line = "".join(last_lines(end.decode(errors="replace"), 1))
    built = f", {plural(programs, 'program')} built" if programs else ""
    return f"building for {spent_s:,.0f} s{built}" + (f": {last_line}" if last_line and not programs else "")


@contextmanager
def _listening(scratch: Path) -> Iterator[tuple[socket.socket, str]]:
    """Yield a socket, and the command of the runner that connects to it.

    A tool would split a path at its spaces, and a socket's address must be short. So all paths lead through /proc.
    """
    with tempfile.TemporaryDirectory(dir=scratch) as directory, socket.socket(socket.AF_UNIX) as listener:
        Path(directory, "python").symlink_to(os.path.realpath(sys.executable))
        Path(directory, "capture.py").symlink_to(capture.__file__)
        descriptor = os.open(directory, os.O_PATH)
        try:
            short = f"/proc/{Path('/proc/self').readlink()}/fd/{descriptor}"
            listener.bind(f"{short}/socket")
            listener.listen(socket.SOMAXCONN)
            listener.settimeout(POLL_S)
            yield listener, f"{short}/python -I -S {short}/capture.py {short}/socket"
        finally:
            os.close(descriptor)


def _serve_one(listener: socket.socket, on_program: Callable[[Invocation], bytes]) -> bool:
    """Return whether the tool has started a program."""
    try:
        connection, _ = listener.accept()
    except TimeoutError:
        return False
    connection.settimeout(REQUEST_TIMEOUT_S)
    with connection, connection.makefile("rb") as reader:
        request = json.loads(reader.readline())
        request["arguments"] = tuple(request["arguments"])
        connection.sendall(on_program(Invocation(**request)))
    return True


def _stop(process: subprocess.Popen[bytes]) -> None:
    """End the tool and its compilers. SIGINT comes first, so that they delete their temporary files."""
    for number in (signal.SIGINT, signal.SIGKILL):
        if process.poll() is None:
            os.killpg(process.pid, number)
            with suppress(subprocess.TimeoutExpired):
                process.wait(STOP_TIMEOUT_S)
