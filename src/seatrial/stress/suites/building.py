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

from seatrial.stress.present.progress import Progress
from seatrial.stress.reading import last_lines
from seatrial.stress.suites import capture
from seatrial.stress.suites.model import CannotStress, Invocation
from seatrial.text.wording import plural

STATUS_BYTES: Final = 500
SOCKET: Final = "capture"
POLL_S: Final = 0.05
REQUEST_TIMEOUT_S: Final = 60
STOP_TIMEOUT_S: Final = 5


def runner_in(scratch: Path) -> list[str]:
    """Return the command that the build tool must put before each test program."""
    return [sys.executable, "-I", "-S", capture.__file__, str(scratch / SOCKET)]


def build(tool: Invocation, scratch: Path, on_program: Callable[[Invocation], bytes], progress: Progress) -> str:
    """Run a build tool that uses `runner_in(scratch)`, and return its output. Raises CannotStress.

    The tool takes the result of `on_program` for the output of a test program that has passed. A build has no time
    limit, as it has none without Seatrial.
    """
    with _listening(scratch) as listener, tempfile.TemporaryFile(dir=scratch) as log:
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
def _listening(scratch: Path) -> Iterator[socket.socket]:
    directory = os.open(scratch, os.O_PATH)
    try:
        with socket.socket(socket.AF_UNIX) as listener:
            listener.bind(f"/proc/self/fd/{directory}/{SOCKET}")  # The whole path may be too long for an address.
            listener.listen(socket.SOMAXCONN)
            listener.settimeout(POLL_S)
            yield listener
    finally:
        os.close(directory)
        (scratch / SOCKET).unlink(missing_ok=True)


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
