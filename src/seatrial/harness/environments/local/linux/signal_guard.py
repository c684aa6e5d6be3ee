"""Keeps signals from failing a process's filtered calls with EINTR, by tracing it on x86-64.

Until the seccomp supervisor has received a call, Linux lets a signal interrupt it. If the handler lacks SA_RESTART, the
call then fails without having run. A *guard* is a process that sees each signal before the handler does, and tells
Linux to repeat such a call afterwards. It follows its process's threads, and usually its forks, until they call `exec`.

Invariant: a call that would have waited without the filter, such as a write to a full pipe, still fails with EINTR. A
guard ends on SIGTERM, and passes on every signal that it has taken before it does.
"""

from __future__ import annotations

import ctypes
import errno
import os
import signal
import struct
import traceback
from contextlib import suppress
from pathlib import Path
from typing import Final, NoReturn

from seatrial.harness.environments.local.linux.host import call_libc
from seatrial.harness.environments.local.linux.seccomp_calls import Call, status_field
from seatrial.harness.environments.local.linux.seccomp_exec import FOR_GUARDING
from seatrial.lifetimes.processes import die_with_parent

POKE_REGISTER, CONTINUE, GET_REGISTERS, DETACH, SEIZE, LISTEN = 6, 7, 12, 17, 0x4206, 0x4208
FORK, VFORK, CLONE, EXEC, STOP = 1, 2, 3, 4, 128  # the events that a tracer is told of
THREADS: Final = 1 << CLONE | 1 << EXEC
THREADS_AND_FORKS: Final = THREADS | 1 << FORK | 1 << VFORK
ALL_THREADS: Final = 0x40000000  # __WALL
# The fields of `struct user_regs_struct` that describe a system call: r10, r9, r8, rax, rdx, rsi, rdi and orig_rax.
REGISTERS: Final = struct.Struct("<56x3Qq8x3Qq88x")
RESULT_OFFSET: Final = 80  # that of rax
ERESTARTSYS: Final = 512  # Linux repeats the call unless a handler without SA_RESTART runs.
ERESTARTNOINTR: Final = 513  # Linux always repeats the call.
ERESTARTNOHAND: Final = 514  # Linux repeats the call unless any handler runs.
# Linux fails these waits with EINTR even if no handler runs.
EPOLL_WAITS: Final = (232, 281)  # epoll_wait and epoll_pwait, whose fourth argument is the timeout
SEMOP: Final = 65
TIMEOUT_POINTERS: Final = {128: 2, 208: 4, 220: 3, 441: 3}  # of sigtimedwait, io_getevents, semtimedop and epoll_pwait2
WAKING: Final = frozenset({signal.SIGCHLD, signal.SIGTERM})
FILTERED: Final = frozenset(FOR_GUARDING.values())


def fork_guard(pid: int, *, follows_forks: bool) -> int | None:
    """Return the pid of a new guard once it traces the process, or None if it cannot. On an error, it exits with 1."""
    reader, writer = os.pipe()
    parent, guard = os.getpid(), os.fork()
    if not guard:
        _run(pid, THREADS_AND_FORKS if follows_forks else THREADS, parent, ready=writer)
    os.close(writer)
    is_tracing = bool(os.read(reader, 1))
    os.close(reader)
    if not is_tracing:
        os.waitpid(guard, 0)
    return guard if is_tracing else None


def _run(pid: int, followed: int, parent: int, ready: int) -> NoReturn:
    try:
        die_with_parent(parent)
        # The supervisor's listeners and files must close when it closes them.
        os.closerange(3, ready)
        os.closerange(ready + 1, max(_numbers_in("/proc/self/fd")) + 1)
        signal.pthread_sigmask(signal.SIG_BLOCK, WAKING)
        _seize(pid, followed)
        os.write(ready, b"+")
        with suppress(ChildProcessError):  # No thread is left.
            _serve()
        os._exit(0)
    except BaseException:  # A fork must never return into the supervisor's loop.
        traceback.print_exc()
        os._exit(1)


def _serve() -> None:
    is_ending = False
    while True:
        thread, status = os.waitpid(-1, ALL_THREADS | os.WNOHANG)
        if thread:
            _resume(thread, status)
        elif is_ending:
            return
        else:
            is_ending = signal.sigwait(WAKING) == signal.SIGTERM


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
        call_libc("ptrace", SEIZE, thread, 0, followed)
    except PermissionError:
        is_followed = int(status_field(thread, "TracerPid")) == os.getpid()  # A traced thread has created it.
        has_exited = status_field(thread, "State") in "ZX"
        if not (is_followed or has_exited):
            raise


def _resume(thread: int, status: int) -> None:
    """Let a thread that has stopped go on as if it were not traced."""
    if not os.WIFSTOPPED(status):
        return
    event, number = status >> 16, os.WSTOPSIG(status)
    with suppress(ProcessLookupError):  # The thread has been killed.
        if event == EXEC:  # The new program has no handlers.
            call_libc("ptrace", DETACH, thread, 0, 0)
        elif event == STOP and number != signal.SIGTRAP:  # The process is paused until SIGCONT.
            call_libc("ptrace", LISTEN, thread, 0, 0)
        elif event:
            call_libc("ptrace", CONTINUE, thread, 0, 0)
        else:
            _undo_interruption(thread)
            call_libc("ptrace", CONTINUE, thread, 0, number)


def _undo_interruption(thread: int) -> None:
    """Have a thread repeat its call if a signal has interrupted it only because of the filter or the guard."""
    registers = ctypes.create_string_buffer(REGISTERS.size)
    call_libc("ptrace", GET_REGISTERS, thread, 0, registers)
    fourth, sixth, fifth, result, third, second, first, number = REGISTERS.unpack(registers.raw)
    arguments = [first, second, third, fourth, fifth, sixth]
    if result == -ERESTARTSYS and number in FILTERED:
        if not Call(thread, number, arguments, _open_memory).would_wait():
            call_libc("ptrace", POKE_REGISTER, thread, RESULT_OFFSET, -ERESTARTNOINTR)
    elif result == -errno.EINTR and _is_wait_without_timeout(number, arguments):
        # Even an ignored signal wakes a traced thread. A wait with a timeout is not repeated, since it might never end.
        call_libc("ptrace", POKE_REGISTER, thread, RESULT_OFFSET, -ERESTARTNOHAND)


def _is_wait_without_timeout(number: int, arguments: list[int]) -> bool:
    if number in EPOLL_WAITS:
        return ctypes.c_int(arguments[3]).value < 0
    if number in TIMEOUT_POINTERS:
        return not arguments[TIMEOUT_POINTERS[number]]
    return number == SEMOP


def _open_memory(thread: int) -> int:
    return os.open(f"/proc/{thread}/mem", os.O_RDONLY)
