"""Has a process that runs make system calls of our choice, by one of its threads, in about a millisecond (ptrace).

Rule: whatever happens, the process goes on as it was: the thread that holds it here ends, and lets go of it.
"""

from __future__ import annotations

import ctypes
import errno
import os
import platform
import signal
import struct
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final, TypeVar

import psutil

from seatrial.harness.local.linux.vdso import image, mapped, unused

T = TypeVar("T")

SEIZE, INTERRUPT, SYSCALL, DETACH, GET_REGISTERS, SET_REGISTERS, SET_MASK = 0x4206, 0x4207, 24, 17, 12, 13, 0x420B
GET_MASK, MARK_CALLS = 0x420A, 1
AT_A_CALL: Final = signal.SIGTRAP | 0x80
REGISTERS_BYTES = 27 * 8
RAX, RDX, RSI, RDI, R10, R8, ORIG_RAX, RIP = (8 * place for place in (10, 12, 13, 14, 7, 9, 15, 16))
ALL_SIGNALS = 2**64 - 1
BEHIND_CLOCK = 0x200  # of `clock_patch`, which is in the same page
GETPID = 39
WITHIN_S = 5.0  # a thread that waits for its disk stops only afterwards


@cache
def unavailable() -> str | None:
    """Why this machine cannot do it; found out by trying."""
    if sys.platform != "linux" or platform.machine() != "x86_64":
        return f"built for Linux on x86-64, and this is {sys.platform} on {platform.machine()}"
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as tried:
        try:
            holding(tried.pid, lambda held: held.call(GETPID))
        except OSError as error:
            return f"a process that runs cannot be held here: {error.strerror}"
        finally:
            tried.kill()
    return None


def holding(pid: int, act: Callable[[Held], T]) -> T:
    """What `act` returns, while the process is held.  Raises OSError: ESRCH where it has ended, else a call's."""

    def alone() -> T:
        held = Held(pid)
        try:
            return act(held)
        finally:
            held.let_go()

    with ThreadPoolExecutor(1) as executor:  # who traces is a thread, and lets go of all when it ends
        return executor.submit(alone).result()


class Held:
    """A thread that stands still, and makes the calls that it is told to."""

    def __init__(self, pid: int) -> None:
        start = _loaded(pid)
        self.pid = pid
        self._instruction = start + image().index(b"\x0f\x05")
        self._room = start + unused() + BEHIND_CLOCK
        self._end = start + len(image())
        self._registers = ctypes.create_string_buffer(REGISTERS_BYTES)
        self._mask = ctypes.c_uint64()
        _trace(SEIZE, pid, 0, MARK_CALLS)
        _trace(INTERRUPT, pid)
        _stopped(pid)
        _trace(GET_REGISTERS, pid, 0, ctypes.addressof(self._registers))
        _trace(GET_MASK, pid, 8, ctypes.addressof(self._mask))
        quiet = ctypes.c_uint64(ALL_SIGNALS)  # they wait until it is let go
        _trace(SET_MASK, pid, 8, ctypes.addressof(quiet))

    def put(self, make: Callable[[int], bytes]) -> int:
        """Where in its memory what this makes of the place is now, for calls to read; until the next."""
        data = make(self._room)
        if self._room + len(data) > self._end:
            raise OSError(errno.ENOSPC, "this kernel's clock functions leave no room behind them")
        with Path(f"/proc/{self.pid}/mem").open("r+b", buffering=0) as memory:
            memory.seek(self._room)
            memory.write(data)
        return self._room

    def call(self, number: int, *arguments: int) -> int:
        """What the call returned.  Raises OSError."""
        registers = ctypes.create_string_buffer(self._registers.raw, REGISTERS_BYTES)
        wanted = {RAX: number, ORIG_RAX: -1, RIP: self._instruction}
        wanted |= dict(zip((RDI, RSI, RDX, R10, R8), arguments, strict=False))
        for place, value in wanted.items():
            struct.pack_into("<q", registers, place, value)
        _trace(SET_REGISTERS, self.pid, 0, ctypes.addressof(registers))
        for _ in ("before", "after"):
            while True:
                _trace(SYSCALL, self.pid)
                if _stopped(self.pid) == AT_A_CALL:  # not stopped by another fault
                    break
        _trace(GET_REGISTERS, self.pid, 0, ctypes.addressof(registers))
        returned: int = struct.unpack_from("<q", registers, RAX)[0]
        if returned < 0:
            raise OSError(-returned, os.strerror(-returned))
        return returned

    def let_go(self) -> None:
        """As it was."""
        _trace(SET_REGISTERS, self.pid, 0, ctypes.addressof(self._registers))
        _trace(SET_MASK, self.pid, 8, ctypes.addressof(self._mask))
        _trace(DETACH, self.pid)


def _loaded(pid: int) -> int:
    """Where its vDSO begins; one that has just been started has none until its `exec` is through.  Raises OSError."""
    deadline = time.monotonic() + WITHIN_S
    with suppress(psutil.NoSuchProcess, FileNotFoundError):
        while psutil.Process(pid).status() not in (psutil.STATUS_ZOMBIE, psutil.STATUS_DEAD):
            with suppress(StopIteration):
                return mapped(pid)[0]
            if time.monotonic() > deadline:
                raise OSError(errno.ETIMEDOUT, f"it has had no vDSO for {WITHIN_S:g} s")
            time.sleep(0.001)
    raise ProcessLookupError(errno.ESRCH, "it has ended")


def _stopped(pid: int) -> int:
    """Until it stands still; why it does.  Its end is left for who waits for that.  Raises OSError."""
    deadline = time.monotonic() + WITHIN_S
    while time.monotonic() < deadline:
        found = os.waitid(os.P_PID, pid, os.WSTOPPED | os.WEXITED | os.WNOHANG | os.WNOWAIT)
        if found is None:
            time.sleep(0.0001)
        elif found.si_code in (os.CLD_EXITED, os.CLD_KILLED, os.CLD_DUMPED):
            raise ProcessLookupError(errno.ESRCH, "it has ended")
        else:
            os.waitid(os.P_PID, pid, os.WSTOPPED | os.WNOHANG)
            return found.si_status
    raise OSError(errno.ETIMEDOUT, f"it did not stand still within {WITHIN_S:g} s")


def _trace(request: int, pid: int, address: int = 0, data: int = 0) -> None:
    arguments = (ctypes.c_long(value) for value in (request, pid, address, data))
    if int(_libc().ptrace(*arguments)) < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))


@cache
def _libc() -> ctypes.CDLL:
    return ctypes.CDLL(None, use_errno=True)
