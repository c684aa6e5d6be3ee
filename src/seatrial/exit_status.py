"""Maps every way in which a command can end to an exit status. Status 1 always means INVALID.

An internal error, a full disk or a signal says nothing about the cluster under test, so it gives UNKNOWN with a reason.
If the reader closes the output pipe, the command stops silently, like any Unix tool.

Invariant: this module imports only what `seatrial serve` needs at startup.
"""

from __future__ import annotations

import contextlib
import errno
import io
import os
import re
import signal
import sys
from collections.abc import Callable
from types import FrameType
from typing import Any, Final, TextIO

from seatrial.text.github import is_on_github, without_commands
from seatrial.text.terminal import printable_block

UNKNOWN: Final = 2
EXIT_STATUS: Final = {"INVALID": 1, "UNKNOWN": UNKNOWN, "VALID": 0}  # by verdict, worst first
READER_GONE: Final = 141  # 128 + SIGPIPE, as in shells
THREADS_S: Final = 5.0  # how long to wait for threads after the command has finished
INTERRUPTED: Final = "interrupted; all started processes have been stopped"
INTERNAL: Final = "internal error in Seatrial"
USAGE_ERROR: Final = 64
# The stable codes of errors, each with the fix for a message that names none.
FIXES: Final = {
    "usage": "see `seatrial COMMAND --help`",
    "invalid-input": "correct the option or the file that the message names",
    "could-not-run": "remove the cause that the message names; `seatrial doctor` checks the host and the system",
    "interrupted": "run the command again",
    "internal": "report the message as a bug in Seatrial",
}
_ADVICE: Final = r"(?s)[;:] ((?:add|choose|correct|did you mean|give|install|omit|pass|remove|set|use|write)\b[^?]*\??)"
_reported: dict[str, str | None] = {}  # the reasons that `print_error` has printed, with their codes


def run_command(run: Callable[[], int]) -> int:
    """Run a command, flush its output, and return its exit status, whatever it raises."""
    streams = [_Stream(sys.stdout, "standard output"), _Stream(sys.stderr, "standard error")]
    sys.stdout, sys.stderr = (stream.text for stream in streams)
    sys.unraisablehook = _unraisable
    status = UNKNOWN
    try:
        status = run()
        sys.stdout.flush()
    except KeyboardInterrupt as why:
        if not any(stream.reader_gone for stream in streams):
            print_error(str(why) or INTERRUPTED)
    except SystemExit as stop:
        status = stop.code if isinstance(stop.code, int) else print_error(str(stop.code))
    except BaseException as error:
        status = print_error(explain(error))
    with contextlib.suppress(OSError, KeyboardInterrupt):
        sys.stdout.flush()
        if status and not streams[0].was_written and _wants_json(sys.argv[1:]):
            _print_json_error(status)
    for text in (sys.stdout, sys.stderr):
        with contextlib.suppress(OSError, KeyboardInterrupt):
            text.flush()
    if (failure := streams[0].failure) and explain(failure) not in _reported:  # A library may have ignored the error.
        print_error(explain(failure))
    for stream in streams:
        stream.is_over = True
    if any(stream.reader_gone for stream in streams):
        return READER_GONE
    return UNKNOWN if failure else status


def _wants_json(arguments: list[str]) -> bool:
    return "--json" in (arguments[: arguments.index("--")] if "--" in arguments else arguments)


def _print_json_error(status: int) -> None:
    """Print the last error as JSON, for a command that ended before it had a result."""
    import json

    reason = next(reversed(_reported), f"the command ended with status {status}; its standard error has the cause")
    code = _reported.get(reason) or ("usage" if status == USAGE_ERROR else None)
    print(json.dumps(error_object(reason, code)))


def error_object(reason: str, code: str | None = None) -> dict[str, str]:
    """Return the JSON object of a command that has no result. `code` is one of `FIXES`."""
    if reason.startswith(INTERNAL):
        code = "internal"
    elif code is None:
        code = "interrupted" if reason.startswith(INTERRUPTED) else "could-not-run"
    advice = None if code == "internal" else re.search(_ADVICE, reason)
    fix = advice[1] if advice else FIXES[code]
    return {"validity": "UNKNOWN", "reason": reason, "code": code, "message": reason, "fix": fix}


def leave_threads_behind(status: int) -> None:
    """Make sure that the process exits with `status` even if a non-daemon thread never ends.

    A user's library may have started such a thread. The exit is forced after THREADS_S seconds.
    """
    if "threading" not in sys.modules:
        return
    import threading

    def waited_for() -> list[str]:
        return [one.name for one in threading.enumerate() if not one.daemon and one is not threading.main_thread()]

    def leave() -> None:
        if names := waited_for():
            with contextlib.suppress(OSError):
                os.write(2, f"seatrial: exiting without waiting for these threads: {', '.join(names)}\n".encode())
            os._exit(status)

    if waited_for():
        timer = threading.Timer(THREADS_S, leave)
        timer.daemon = True
        timer.start()


def print_error(reason: str, code: str | None = None) -> int:
    """Print why there is no verdict and return the UNKNOWN exit status. `code` is one of `FIXES`."""
    _reported[reason] = code
    print(f"seatrial: {printable_block(reason)}", file=sys.stderr, flush=True)
    return UNKNOWN


def without_linux(what: str) -> str | None:
    """Return the one-line refusal of `what` on another operating system, or None on Linux."""
    refusal = f"{what} requires Linux, and this is {sys.platform}; use a Linux virtual machine or container"
    return None if sys.platform == "linux" else refusal


def explain(error: BaseException) -> str:
    """Describe an error: an OS error by its file name, and an internal error by its traceback."""
    if isinstance(error, OSError) and error.filename is not None and error.strerror:
        return f"{error.filename}: {error.strerror}"
    if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):  # A write does not name its file.
        return os.strerror(error.errno)
    import traceback

    # The error also comes first, because a summary shows only the beginning of a reason.
    return f"{INTERNAL}; please report it: {error!r:.200}\n" + "".join(traceback.format_exception(error)).rstrip()


def interrupt(number: int, frame: FrameType | None) -> None:
    """Act as Ctrl-C would. This is the handler for other signals."""
    if callable(signal.getsignal(signal.SIGINT)):
        # Raise the signal, because an event loop's handler does nothing if it is called directly.
        signal.raise_signal(signal.SIGINT)
    else:
        signal.default_int_handler(number, frame)


def _unraisable(dropped: sys.UnraisableHookArgs) -> None:
    """Raise a KeyboardInterrupt again if Python discarded it inside a callback, as can happen during an import."""
    if dropped.exc_type is KeyboardInterrupt:
        import threading

        threading.Thread(target=_interrupt_again, args=[threading.main_thread().ident], daemon=True).start()
    else:
        sys.__unraisablehook__(dropped)


def _interrupt_again(main: int) -> None:
    """Send SIGINT to the main thread, whose ID is `main`, once it has left the hook `_unraisable`.

    Python would discard a KeyboardInterrupt that is raised inside that hook.
    """
    import time

    while True:
        frame = sys._current_frames().get(main)
        while frame is not None and frame.f_code is not _unraisable.__code__:
            frame = frame.f_back
        if frame is None:
            break
        time.sleep(0.001)
    signal.pthread_kill(main, signal.SIGINT)


class _TextForGitHub(io.TextIOWrapper):
    """A stream on which no text that Seatrial quotes can give a command to the runner."""

    def write(self, text: str, /) -> int:
        super().write(without_commands(text))
        return len(text)


class _Stream(io.FileIO):
    """A standard stream whose errors include its name. A failure to write to standard error is ignored."""

    def __init__(self, like: TextIO | None, name: str) -> None:
        # Replace a closed descriptor with the null device before another file gets its number.
        super().__init__(os.open(os.devnull, os.O_WRONLY) if like is None else like.fileno(), "w", closefd=False)
        self.was_written = False
        self.reader_gone = False
        self.is_over = False  # further writes are discarded
        self.failure: OSError | None = None  # the error is raised only once
        self._shown_name = name
        encoding = "utf-8" if like is None else like.encoding
        # With PYTHONUNBUFFERED, Python sets `write_through` but not `line_buffering`.
        at_once = getattr(like, "write_through", False)
        by_line = like is not None and bool(like.isatty() or like.line_buffering or at_once)
        wrapper = _TextForGitHub if is_on_github() else io.TextIOWrapper
        self.text = wrapper(io.BufferedWriter(self), encoding, "backslashreplace", line_buffering=by_line)

    def write(self, data: Any, /) -> int:
        size = memoryview(data).nbytes
        self.was_written = True
        if self.is_over or self.reader_gone or self.failure:
            return size
        try:
            return super().write(data)
        except BrokenPipeError:
            self.reader_gone = True
            interrupt(signal.SIGINT, None)
        except OSError as error:
            if self.fileno() != 2:
                self.failure = error
                error.filename = self._shown_name
                raise
        return size
