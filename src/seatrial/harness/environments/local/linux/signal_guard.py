"""Keeps signals from failing a process's filtered calls with EINTR, by tracing it on x86-64.

Until the seccomp supervisor has received a call, Linux lets a signal interrupt it. If the handler lacks SA_RESTART, the
call then fails without having run. A *guard* is a process that sees each signal before the handler does, and tells
Linux to repeat such a call afterwards. It follows its process's threads, and usually its forks, until they call `exec`.
A guard also repeats the waits that its tracing interrupts (`repeated_waits`).

Invariant: a call that would have waited without the filter, such as a write to a full pipe, still fails with EINTR. A
guard ends on SIGTERM. Before it does, it passes on every signal that it has taken, and finishes every repeated wait.
"""

from __future__ import annotations

import ctypes
import errno
import mmap
import os
import signal
import time
import traceback
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final, NoReturn

from seatrial.harness.environments.local.linux.repeated_waits import RepeatedWait
from seatrial.harness.environments.local.linux.seccomp_calls import Call, status_field
from seatrial.harness.environments.local.linux.seccomp_exec import FOR_GUARDING
from seatrial.harness.environments.local.linux.traced_threads import (
    AT_A_CALL,
    CONTINUE,
    DETACH,
    ERESTARTNOINTR,
    ERESTARTSYS,
    INTERRUPT,
    LISTEN,
    MARK_CALLS,
    SEIZE,
    UNTIL_CALL,
    call_of,
    set_result,
    trace,
)
from seatrial.lifetimes.processes import die_with_parent

FORK, VFORK, CLONE, EXEC, STOP = 1, 2, 3, 4, 128  # the events that a tracer is told of
THREADS: Final = MARK_CALLS | 1 << CLONE | 1 << EXEC
THREADS_AND_FORKS: Final = THREADS | 1 << FORK | 1 << VFORK
ALL_THREADS: Final = 0x40000000  # __WALL
ENDING_S: Final = 5.0  # the time to wait for the end of a repeated wait
POLL_S: Final = 0.05  # for a signal that a repeated wait withholds
WAKING: Final = frozenset({signal.SIGCHLD, signal.SIGTERM})
FILTERED: Final = frozenset(FOR_GUARDING.values())


def shared_counter() -> ctypes.c_uint64:
    """Return a number that this process shares with the guards that it forks later."""
    return ctypes.c_uint64.from_buffer(mmap.mmap(-1, ctypes.sizeof(ctypes.c_uint64)))


def fork_guard(pid: int, signals_seen: ctypes.c_uint64, *, follows_forks: bool) -> int | None:
    """Return the pid of a new guard once it traces the process, or None if it cannot. On an error, it exits with 1."""
    reader, writer = os.pipe()
    parent, guard = os.getpid(), os.fork()
    if not guard:
        _run(pid, THREADS_AND_FORKS if follows_forks else THREADS, signals_seen, parent, ready=writer)
    os.close(writer)
    is_tracing = bool(os.read(reader, 1))
    os.close(reader)
    if not is_tracing:
        os.waitpid(guard, 0)
    return guard if is_tracing else None


def _run(pid: int, followed: int, signals_seen: ctypes.c_uint64, parent: int, ready: int) -> NoReturn:
    try:
        die_with_parent(parent)
        # The supervisor's listeners and files must close when it closes them.
        os.closerange(3, ready)
        os.closerange(ready + 1, max(_numbers_in("/proc/self/fd")) + 1)
        signal.pthread_sigmask(signal.SIG_BLOCK, WAKING)
        _seize(pid, followed)
        os.write(ready, b"+")
        with suppress(ChildProcessError):  # No thread is left.
            _Guard(signals_seen).serve()
        os._exit(0)
    except BaseException:  # A fork must never return into the supervisor's loop.
        traceback.print_exc()
        os._exit(1)


def _numbers_in(directory: str) -> set[int]:
    return {int(entry.name) for entry in Path(directory).iterdir()}


def _seize(pid: int, followed: int) -> None:
    """Trace every thread of a process, without stopping it. Raises PermissionError."""
    seen: set[int] = set()
    with suppress(FileNotFoundError, ProcessLookupError):  # The process has exited.
        while threads := _numbers_in(f"/proc/{pid}/task") - seen:
            seen |= threads
            for thread in threads:
                with suppress(FileNotFoundError, ProcessLookupError):
                    _seize_thread(thread, followed)


def _seize_thread(thread: int, followed: int) -> None:
    try:
        trace(SEIZE, thread, 0, followed)
    except PermissionError:
        is_followed = int(status_field(thread, "TracerPid")) == os.getpid()  # A traced thread has created it.
        has_exited = status_field(thread, "State") in "ZX"
        if not (is_followed or has_exited):
            raise


class _Guard:
    def __init__(self, signals_seen: ctypes.c_uint64) -> None:
        self._signals_seen = signals_seen
        self._waits: dict[int, RepeatedWait] = {}  # by thread
        self._is_ending = False

    def serve(self) -> None:
        poll_at = 0.0
        while not self._is_ending:
            self._continue_all()
            if time.monotonic() >= poll_at:
                poll_at = time.monotonic() + POLL_S
                self._interrupt(RepeatedWait.withholds_signal)
            woken = signal.sigtimedwait(WAKING, POLL_S) if self._waits else signal.sigwaitinfo(WAKING)
            self._is_ending = woken is not None and woken.si_signo == signal.SIGTERM
        self._interrupt(lambda _: True)
        self._continue_all()
        while self._waits and signal.sigtimedwait(WAKING, ENDING_S):
            self._continue_all()

    def _interrupt(self, must_end: Callable[[RepeatedWait], bool]) -> None:
        for thread, wait in self._waits.items():
            with suppress(ProcessLookupError, FileNotFoundError):  # The thread has been killed.
                if must_end(wait):
                    trace(INTERRUPT, thread)

    def _continue_all(self) -> None:
        while True:
            thread, status = os.waitpid(-1, ALL_THREADS | os.WNOHANG)
            if not thread:
                return
            with suppress(ProcessLookupError, FileNotFoundError):  # The thread has been killed.
                self._continue(thread, status)

    def _continue(self, thread: int, status: int) -> None:
        """Let a thread that has stopped go on as if it were not traced."""
        wait = self._waits.pop(thread, None)
        if not os.WIFSTOPPED(status):
            return
        event, number = status >> 16, os.WSTOPSIG(status)
        if event == EXEC:  # The new program has no handlers.
            trace(DETACH, thread)
            return
        if wait:
            is_entering = number == AT_A_CALL and call_of(thread).result == -errno.ENOSYS
            if is_entering:
                self._follow(wait)
                return
            wait.finish()
        if event == STOP and number != signal.SIGTRAP:  # The process is paused until SIGCONT.
            trace(LISTEN, thread)
        elif event or number == AT_A_CALL:
            trace(CONTINUE, thread)
        else:
            self._pass_on(thread, number)

    def _pass_on(self, thread: int, number: int) -> None:
        """Deliver a signal. If it has interrupted a call only because of the filter or the guard, undo that."""
        self._signals_seen.value += 1
        call = call_of(thread)
        if call.result == -ERESTARTSYS and call.number in FILTERED:
            if not Call(thread, call.number, call.arguments, _open_memory).would_wait():
                set_result(thread, -ERESTARTNOINTR)
        elif not self._is_ending and (wait := RepeatedWait.begin(thread, call, number)):
            self._follow(wait)
            return
        trace(CONTINUE, thread, 0, number)

    def _follow(self, wait: RepeatedWait) -> None:
        """Let a thread run until it enters or leaves its wait. It leaves that at once if the guard is ending."""
        if self._is_ending:
            trace(INTERRUPT, wait.thread)
        trace(UNTIL_CALL, wait.thread)
        self._waits[wait.thread] = wait


def _open_memory(thread: int) -> int:
    return os.open(f"/proc/{thread}/mem", os.O_RDONLY)
