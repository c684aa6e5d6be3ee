"""Follows the signal handlers that a filtered node installs, and gives a guard to each process with a harmful one.

A handler is *harmful* if it could make a filtered call fail with EINTR (see `signal_guard`). The supervisor imports
this module, so it uses only the standard library.

Invariant: a process has its guard before such a handler can run, unless the host forbids tracing it.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from seatrial.engine.blocks.marks import has_any_mark
from seatrial.harness.environments.local.linux.seccomp_calls import Call, signals_in, status_field
from seatrial.harness.environments.local.linux.signal_guard import fork_guard, shared_counter

SA_RESTART: Final = 0x10000000
# A thread's own instructions raise these signals, so they interrupt no call.
SYNCHRONOUS_SIGNALS: Final = frozenset(
    {signal.SIGILL, signal.SIGTRAP, signal.SIGABRT, signal.SIGBUS, signal.SIGFPE, signal.SIGSEGV, signal.SIGSYS}
)
# Most programs catch one of these. They are sent only to end a process, so it gets its guard only then.
ENDING_SIGNALS: Final = frozenset({signal.SIGINT, signal.SIGQUIT, signal.SIGTERM})
LEAK_CHECK_MARKS: Final = (b"__asan_init", b"__lsan_init")  # LeakSanitizer fails in a process that is traced.
SHELLS: Final = frozenset({"sh", "ash", "dash", "bash", "ksh", "mksh", "zsh", "busybox"})  # They retry after EINTR.
# The signals that a runtime always catches without SA_RESTART, and that cannot fail a write, by its program's name.
# Node.js gets its signal only from a debugger. The JVM sends its own only to a thread whose channel has been closed.
RUNTIME_SIGNALS: Final[dict[str, set[int]]] = {"node": {signal.SIGUSR1}, "nodejs": {signal.SIGUSR1}, "java": {62}}


class HarmfulHandlers:
    """The harmful handlers of one node's processes, and their guards."""

    def __init__(self) -> None:
        self._installed: dict[int, set[int]] = {}  # the processes that have installed one, by signal
        self._guards: set[int] = set()
        self._signals_seen = shared_counter()
        self._is_suspended = False
        self._unguarded: set[int] = set()  # the processes that wait for the end of a suspension

    def restart(self) -> None:
        """Forget the processes of a node that starts again."""
        self._end_guards()
        self._installed, self._unguarded = {}, set()

    def add(self, call: Call) -> None:
        """Note a call of `rt_sigaction` that is about to continue."""
        number = call.arguments[0] & 0xFFFFFFFF
        with suppress(OSError):  # The process has exited, or hides its memory.
            if _installs_harmful_handler(call, number):
                pid = int(status_field(call.thread, "Tgid"))
                self._installed.setdefault(number, set()).add(pid)
                if number not in ENDING_SIGNALS:
                    self._guard(pid)
            elif number in self._installed:
                self._installed[number].discard(int(status_field(call.thread, "Tgid")))

    def signals_seen(self) -> int:
        """Return how many signals the guards have passed on."""
        return self._signals_seen.value

    def guard_for_stop(self, processes: Iterable[int]) -> None:
        """Prepare these processes for all `ENDING_SIGNALS`, because one may pass a stop on with another signal.

        Any process that catches a signal may have inherited a harmful handler.
        """
        for pid in processes:
            if any(_catches(pid, number) for number in ENDING_SIGNALS & self._installed.keys()):
                self._guard(pid)

    def release(self, thread: int) -> None:
        """End the guard of a process whose leak check is about to trace it. That happens when it exits."""
        guard = _tracer_of(thread)
        if guard in self._guards and _has_leak_check(thread):
            self._end_guard(guard)

    def guarded(self, processes: Iterable[int]) -> list[int]:
        return list(filter(self._is_guarded, processes))

    def suspend(self, processes: Iterable[int]) -> None:
        """End the guards of these processes until `resume`, because a process can have only one tracer."""
        self._is_suspended = True
        self._unguarded.update(self.guarded(processes))
        self._end_guards()

    def resume(self) -> None:
        self._is_suspended = False
        waiting, self._unguarded = self._unguarded, set()
        for pid in waiting:
            self._guard(pid)

    def _guard(self, pid: int) -> None:
        self._reap_guards()
        if self._is_suspended:
            self._unguarded.add(pid)
        elif not self._is_guarded(pid):
            # Each fork has its own leak check, for which the parent must not lose its guard.
            guard = fork_guard(pid, self._signals_seen, follows_forks=not _has_leak_check(pid))
            if guard:
                self._guards.add(guard)

    def _is_guarded(self, pid: int) -> bool:
        return _tracer_of(pid) in self._guards

    def _reap_guards(self) -> None:
        self._guards -= {guard for guard in self._guards if os.waitpid(guard, os.WNOHANG)[0]}

    def _end_guards(self) -> None:
        for guard in list(self._guards):
            self._end_guard(guard)

    def _end_guard(self, guard: int) -> None:
        self._guards.remove(guard)
        os.kill(guard, signal.SIGTERM)
        os.waitpid(guard, 0)


def _installs_harmful_handler(call: Call, number: int) -> bool:
    if number in SYNCHRONOUS_SIGNALS or not 0 < number < signal.NSIG:
        return False
    handler, flags = call.signal_action()
    if handler in (signal.SIG_DFL, signal.SIG_IGN) or flags & SA_RESTART:
        return False
    program = Path(f"/proc/{call.thread}/exe").readlink().name
    return program not in SHELLS and number not in RUNTIME_SIGNALS.get(program, ())


def _has_leak_check(pid: int) -> bool:
    try:
        return has_any_mark(Path(f"/proc/{pid}/exe"), LEAK_CHECK_MARKS)
    except (OSError, ValueError):  # It has exited, or its program cannot be read.
        return False


def _catches(pid: int, number: int) -> bool:
    try:
        return number in signals_in(pid, "SigCgt")
    except (FileNotFoundError, ProcessLookupError):
        return False


def _tracer_of(pid: int) -> int:
    """Return the process that traces this one, or 0 if there is none or it has exited."""
    try:
        return int(status_field(pid, "TracerPid"))
    except (FileNotFoundError, ProcessLookupError):
        return 0
