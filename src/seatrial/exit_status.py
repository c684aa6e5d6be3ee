"""How a command ends that cannot go on: exit status 1 means INVALID and nothing else.

A defect, a full disk or a signal says nothing of the cluster under test: UNKNOWN, with the reason.  Whoever closes the
pipe that our output goes to has seen enough: everything is stopped, in silence, as by any Unix tool.

Rule: imports nothing that `seatrial serve` does not need at its start.
"""

from __future__ import annotations

import contextlib
import io
import os
import signal
import sys
from collections.abc import Callable
from types import FrameType
from typing import Any, Final, TextIO

from seatrial.inputs.terminal import printable

UNKNOWN: Final = 2
EXIT_STATUS: Final = {"INVALID": 1, "UNKNOWN": UNKNOWN, "VALID": 0}  # by verdict, the worst first
READER_GONE: Final = 141  # 128 and the number of SIGPIPE, as shells have it
THREADS_S: Final = 5.0  # for threads to end, once the command has
INTERRUPTED: Final = "interrupted; everything that was started has been stopped"


def ended(run: Callable[[], int]) -> int:
    """The exit status of a command, whatever happens in it; what it printed has been written by then."""
    streams = [_Stream(sys.stdout, "standard output"), _Stream(sys.stderr, "standard error")]
    sys.stdout, sys.stderr = (stream.text for stream in streams)
    sys.unraisablehook = _unraisable
    status = UNKNOWN
    try:
        status = run()
        sys.stdout.flush()
    except KeyboardInterrupt as why:
        if not any(stream.reader_gone for stream in streams):
            complain(str(why) or INTERRUPTED)
    except SystemExit as stop:
        status = stop.code if isinstance(stop.code, int) else complain(str(stop.code))
    except BaseException as error:
        status = complain(explain(error))
    for text in (sys.stdout, sys.stderr):
        with contextlib.suppress(OSError, KeyboardInterrupt):
            text.flush()
    for stream in streams:
        stream.is_over = True
    if any(stream.reader_gone for stream in streams):
        return READER_GONE
    return UNKNOWN if streams[0].has_failed else status


def leave_threads_behind(status: int) -> None:
    """Python ends when its last thread does, and one of a user's library may never: exit with this status anyway."""
    if "threading" not in sys.modules:
        return
    import threading

    def waited_for() -> list[str]:
        return [one.name for one in threading.enumerate() if not one.daemon and one is not threading.main_thread()]

    def leave() -> None:
        if names := waited_for():
            with contextlib.suppress(OSError):
                os.write(2, f"seatrial: not waiting any longer for the threads {', '.join(names)}\n".encode())
            os._exit(status)

    if waited_for():
        timer = threading.Timer(THREADS_S, leave)
        timer.daemon = True
        timer.start()


def complain(reason: str) -> int:
    """Say why there is no verdict; the exit status for that."""
    print(f"seatrial: {printable(reason)}", file=sys.stderr, flush=True)
    return UNKNOWN


def explain(error: BaseException) -> str:
    """What went wrong, for people: a refusal of the operating system by name, a defect of ours with its traceback."""
    if isinstance(error, OSError) and error.filename is not None and error.strerror:
        return f"{error.filename}: {error.strerror}"
    import traceback

    return "a defect of seatrial itself:\n" + "".join(traceback.format_exception(error)).rstrip()


def interrupt(number: int, frame: FrameType | None) -> None:
    """What a Ctrl-C does now, for other signals and reasons."""
    if callable(signal.getsignal(signal.SIGINT)):
        signal.raise_signal(signal.SIGINT)  # not a call of the handler: an event loop's does nothing but wake it
    else:
        signal.default_int_handler(number, frame)


def _unraisable(dropped: sys.UnraisableHookArgs) -> None:
    """Python drops what is raised in a callback of its own, such as each import has, also a Ctrl-C: it comes again."""
    if dropped.exc_type is KeyboardInterrupt:
        import threading

        threading.Thread(target=_interrupt_again, args=[threading.main_thread().ident], daemon=True).start()
    else:
        sys.__unraisablehook__(dropped)


def _interrupt_again(main: int) -> None:
    """Once that thread has left `_unraisable`, in which it would be dropped as well."""
    import time

    while True:
        frame = sys._current_frames().get(main)
        while frame is not None and frame.f_code is not _unraisable.__code__:
            frame = frame.f_back
        if frame is None:
            break
        time.sleep(0.001)
    signal.pthread_kill(main, signal.SIGINT)


class _Stream(io.FileIO):
    """A standard stream whose errors name it; messages that nobody can be told are no reason to stop."""

    def __init__(self, like: TextIO | None, name: str) -> None:
        # A descriptor that is closed goes to the null device, before a file of ours gets its number.
        super().__init__(os.open(os.devnull, os.O_WRONLY) if like is None else like.fileno(), "w", closefd=False)
        self.reader_gone = False
        self.is_over = False  # whatever is written from now on is of no use
        self.has_failed = False  # which is raised once
        self._told_as = name
        encoding = "utf-8" if like is None else like.encoding
        # What Python was told not to buffer (PYTHONUNBUFFERED) is not buffered "by line" to it.
        at_once = getattr(like, "write_through", False)
        by_line = like is not None and bool(like.isatty() or like.line_buffering or at_once)
        self.text = io.TextIOWrapper(io.BufferedWriter(self), encoding, "backslashreplace", line_buffering=by_line)

    def write(self, data: Any, /) -> int:
        size = memoryview(data).nbytes
        if self.is_over or self.reader_gone or self.has_failed:
            return size
        try:
            return super().write(data)
        except BrokenPipeError:
            self.reader_gone = True
            interrupt(signal.SIGINT, None)
        except OSError as error:
            if self.fileno() != 2:
                self.has_failed = True
                error.filename = self._told_as
                raise
        return size
