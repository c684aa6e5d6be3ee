"""Writes the events that `stress/reports.py` reads, and learns which tests to run. The hooks of both runners use it."""

from __future__ import annotations

import gc
import io
import json
import os
import random
import sys
import traceback
import warnings
from contextlib import suppress
from types import FrameType

DIRECTORY = os.path.dirname(__file__)
STANDARD_LIBRARY = os.path.dirname(os.__file__) + os.sep
SELECTION_FILE = "/seatrial/selection"  # The engine writes it if one test runs alone.
LIST_VARIABLE = "SEATRIAL_LISTS_TESTS"
MESSAGE_CHARACTERS_MAX = 1000
SYS_CONTROL = 42 if os.uname().machine == "aarch64" else 180  # These two are those of `engine/control.py`.
PARK = 26
FIRST_RANDOM_STATE = random.getstate()


class Channel:
    """The command's standard output, as it was before the runner could capture it.

    Attributes:
        is_open: Whether a runner of this process reports. One that its tests start must then stay silent.
        lists: Whether the runner must only list its tests.
        selects: Whether it must run only one of them.
    """

    is_open = False

    def __init__(self) -> None:
        Channel.is_open = True
        self._descriptor = os.dup(1)
        self.lists = bool(os.environ.pop(LIST_VARIABLE, ""))
        self.selects = os.path.exists(SELECTION_FILE)
        _restore_python_path()
        if self.selects:
            _write_each_line_at_once()

    def close(self) -> None:
        Channel.is_open = False
        os.close(self._descriptor)

    def send(self, event: str, test: str = "", **fields: object) -> None:
        os.write(self._descriptor, f"\x1eseatrial {json.dumps({'event': event, 'test': test, **fields})}\n".encode())

    def reject_missing(self, test: str) -> None:
        self.send("rejected", message=f"{test} was listed, but has another name in this run; use --together")


def _restore_python_path() -> None:
    """The tests, and the processes that they start, see the user's own value."""
    others = [entry for entry in os.environ.get("PYTHONPATH", DIRECTORY).split(os.pathsep) if entry != DIRECTORY]
    if others:
        os.environ["PYTHONPATH"] = os.pathsep.join(others)
    else:
        os.environ.pop("PYTHONPATH", None)


def _write_each_line_at_once() -> None:
    """A test that hangs never flushes its output."""
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True, errors="backslashreplace")


def selection() -> str:
    """Return the name of the test to run. It is "" in a template."""
    with open(SELECTION_FILE, "rb") as file:
        return os.fsdecode(file.read())


def await_selection() -> str:
    """Return the name of the test to run. The runner has collected its tests.

    A template stops here, and each schedule goes on in a copy of it (`engine/command_templates.py`).
    """
    _end_idle_native_threads()
    gc.collect()
    gc.freeze()  # The collections of each copy would otherwise visit, and so copy, every imported object.
    is_unseeded = random.getstate() == FIRST_RANDOM_STATE
    with suppress(ImportError):
        from ctypes import CDLL, c_long

        CDLL(None).syscall(c_long(SYS_CONTROL), c_long(PARK))
    if is_unseeded:
        random.seed()
    return selection()


def _end_idle_native_threads() -> None:
    """A library such as NumPy's OpenBLAS ends its pool of threads before a fork, and starts it again when needed."""
    python_threads = len(sys._current_frames())
    if python_threads == 1 and len(os.listdir("/proc/self/task")) > 1:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", DeprecationWarning)
            child = os.fork()
        if not child:
            os._exit(0)
        with suppress(ChildProcessError):
            os.waitpid(child, 0)


def describe(error: BaseException) -> dict[str, object]:
    """Return the message of an exception, and the innermost line of the project in its traceback."""
    error = _origin_of(error)
    frames = list(traceback.walk_tb(error.__traceback__))
    places = [(frame, line) for frame, line in frames if _is_of_project(frame)] or frames
    lines = "".join(traceback.format_exception_only(type(error), error)).strip().splitlines()
    message = lines[-1] if isinstance(error, SyntaxError) else lines[0]
    fields: dict[str, object] = {"message": message[:MESSAGE_CHARACTERS_MAX]}
    if places:
        frame, line = places[-1]
        fields.update(file=frame.f_code.co_filename, line=line or 0)
    return fields


def _origin_of(error: BaseException) -> BaseException:
    """Return the error of a task or a thread, if a group or a library has only passed it on."""
    if type(error).__name__.endswith("ExceptionGroup") and hasattr(error, "exceptions"):
        first = _origin_of(error.exceptions[0])
        return first if _has_frame_of_project(first) else error
    if error.__cause__ and _has_frame_of_project(error.__cause__) and not _has_frame_of_project(error):
        return _origin_of(error.__cause__)
    return error


def _has_frame_of_project(error: BaseException) -> bool:
    return any(_is_of_project(frame) for frame, _ in traceback.walk_tb(error.__traceback__))


def _is_of_project(frame: FrameType) -> bool:
    file = frame.f_code.co_filename
    is_installed = file.startswith((STANDARD_LIBRARY, "<")) or "/site-packages/" in file or "/dist-packages/" in file
    return not is_installed and not frame.f_locals.get("__tracebackhide__")
