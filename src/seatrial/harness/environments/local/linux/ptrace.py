"""Makes a running process execute chosen system calls on one of its threads, using ptrace. It takes about 1 ms.

Invariant: the process always resumes unchanged, because the tracing thread exits and thereby detaches.
"""

from __future__ import annotations

import ctypes
import errno
import mmap
import os
import signal
import struct
import subprocess
import threading
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import TypeVar

import psutil

from seatrial.harness.environments.local.linux.host import unsupported_host
from seatrial.harness.environments.local.linux.traced_threads import (
    AT_A_CALL,
    CONTINUE,
    DETACH,
    ERESTARTNOHAND,
    GET_REGISTERS,
    INTERRUPT,
    MARK_CALLS,
    SEIZE,
    SET_REGISTERS,
    UNTIL_CALL,
    StoppedCall,
    mask_of,
    set_mask,
    trace,
)
from seatrial.harness.environments.local.linux.vdso import image, mapped, unused
from seatrial.harness.environments.local.process_tree import unless_gone

T = TypeVar("T")

REGISTERS_BYTES = 27 * 8
RAX, RDX, RSI, RDI, R10, R8, R9, ORIG_RAX, RIP = (8 * place for place in (10, 12, 13, 14, 7, 9, 8, 15, 16))
ALL_SIGNALS = 2**64 - 1
BEHIND_CLOCK = 0x200  # Skip this many bytes of the vDSO's unused space, which `clock_patch` uses.
GETPID, MMAP, MUNMAP = 39, 9, 11
SCRATCH_BYTES = 4096
WITHIN_S = 5.0  # The time to wait for a stop. A thread in disk I/O stops only when the I/O has finished.
_tracing = threading.Lock()  # A process can have only one tracer, and faults can overlap.


@cache
def unavailable() -> str | None:
    """Try ptrace. Return the reason if it does not work on this host, or None."""
    if reason := unsupported_host():
        return reason
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as tried:
        try:
            with_tracee(tried.pid, lambda tracee: tracee.call(GETPID))
        except OSError as error:
            return f"ptrace cannot attach to a running process: {error.strerror}"
        finally:
            tried.kill()
    return None


def with_tracee(pid: int, act: Callable[[Tracee], T]) -> T:
    """Call `act` while the process is stopped, and return its result. Raises OSError, with ESRCH if it has exited."""

    def act_on_tracee() -> T:
        tracee = Tracee(pid)
        try:
            return act(tracee)
        finally:
            tracee.detach()

    return _as_tracer(act_on_tracee)


def repeat_interrupted_waits(threads: Iterable[int]) -> None:
    """Let these stopped threads repeat the waits that the stop has failed with EINTR. Raises OSError."""

    def repeat_each() -> None:
        for thread in threads:
            with unless_gone(thread):
                stopped = StoppedThread(thread)
                stopped.repeat_interrupted_wait()
                stopped.detach()

    _as_tracer(repeat_each)


def _as_tracer(work: Callable[[], T]) -> T:
    """Call `work` in a new thread, whose exit detaches it from all that it traces."""
    if reason := unsupported_host():
        raise OSError(errno.ENOSYS, reason)
    with _tracing, ThreadPoolExecutor(1) as executor:
        return executor.submit(work).result()


class StoppedThread:
    """A ptrace-stopped thread, with its registers."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self._registers = ctypes.create_string_buffer(REGISTERS_BYTES)
        trace(SEIZE, pid, 0, MARK_CALLS)
        trace(INTERRUPT, pid)
        while (reason := _stopped(pid)) < signal.NSIG:  # It has stopped to receive this signal, which must not be lost.
            trace(INTERRUPT, pid)
            trace(CONTINUE, pid, 0, reason)
        trace(GET_REGISTERS, pid, 0, ctypes.addressof(self._registers))

    def repeat_interrupted_wait(self) -> None:
        """Let the thread repeat a wait that the stop has failed with EINTR, as it does with `epoll_wait`."""
        if StoppedCall.from_registers(self._registers.raw).is_interrupted_wait:
            struct.pack_into("<q", self._registers, RAX, -ERESTARTNOHAND)

    def detach(self) -> None:
        """Restore the registers, and detach."""
        trace(SET_REGISTERS, self.pid, 0, ctypes.addressof(self._registers))
        trace(DETACH, self.pid)


class Tracee(StoppedThread):
    """A stopped thread that executes system calls on request. It must first read the process's memory mappings."""

    def __init__(self, pid: int) -> None:
        start = _loaded(pid)
        super().__init__(pid)
        self._instruction = start + image().index(b"\x0f\x05")
        self._room = start + unused() + BEHIND_CLOCK
        self._end = start + len(image())
        self._page = 0
        self._mask = mask_of(pid)
        # Block all signals, so that they stay pending until the thread is detached.
        set_mask(pid, ALL_SIGNALS)

    def put(self, make: Callable[[int], bytes]) -> int:
        """Write data to a scratch area in the process's memory, and return its address.

        `make` receives that address and returns the bytes to write. The next call overwrites them.
        """
        # Prefer the vDSO, because a process at its memory limit cannot map a page.
        if self._room + len(make(self._room)) > self._end and not self._page:
            flags = mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS
            self._room = self._page = self.call(MMAP, 0, SCRATCH_BYTES, mmap.PROT_READ | mmap.PROT_WRITE, flags, -1, 0)
        data = make(self._room)
        assert len(data) <= SCRATCH_BYTES
        with Path(f"/proc/{self.pid}/mem").open("r+b", buffering=0) as memory:
            memory.seek(self._room)
            memory.write(data)
        return self._room

    def call(self, number: int, *arguments: int) -> int:
        """Execute a system call and return its result. Raises OSError."""
        registers = ctypes.create_string_buffer(self._registers.raw, REGISTERS_BYTES)
        wanted = {RAX: number, ORIG_RAX: -1, RIP: self._instruction}
        wanted |= dict(zip((RDI, RSI, RDX, R10, R8, R9), arguments, strict=False))
        for place, value in wanted.items():
            struct.pack_into("<q", registers, place, value)
        trace(SET_REGISTERS, self.pid, 0, ctypes.addressof(registers))
        for _ in ("before", "after"):
            while True:
                trace(UNTIL_CALL, self.pid)
                if _stopped(self.pid) == AT_A_CALL:  # ignore stops caused by another fault
                    break
        trace(GET_REGISTERS, self.pid, 0, ctypes.addressof(registers))
        returned: int = struct.unpack_from("<q", registers, RAX)[0]
        if returned < 0:
            raise OSError(-returned, os.strerror(-returned))
        return returned

    def detach(self) -> None:
        """Restore the registers and signal mask, and detach."""
        if self._page:
            with suppress(OSError):  # The registers must be restored in any case.
                self.call(MUNMAP, self._page, SCRATCH_BYTES)
        set_mask(self.pid, self._mask)
        super().detach()


def _loaded(pid: int) -> int:
    """Return the address of the process's vDSO, waiting for a pending `exec` to map it. Raises OSError."""
    deadline = time.monotonic() + WITHIN_S
    with suppress(psutil.NoSuchProcess, FileNotFoundError):
        while psutil.Process(pid).status() not in (psutil.STATUS_ZOMBIE, psutil.STATUS_DEAD):
            with suppress(StopIteration):
                return mapped(pid)[0]
            if time.monotonic() > deadline:
                raise OSError(
                    errno.ETIMEDOUT, f"no vDSO appeared in the process's memory mappings within {WITHIN_S:g} s"
                )
            time.sleep(0.001)
    raise ProcessLookupError(errno.ESRCH, "the process has exited")


def _stopped(pid: int) -> int:
    """Wait until the process stops and return the reason. An exit is left for its parent to reap. Raises OSError."""
    deadline = time.monotonic() + WITHIN_S
    while time.monotonic() < deadline:
        found = os.waitid(os.P_PID, pid, os.WSTOPPED | os.WEXITED | os.WNOHANG | os.WNOWAIT)
        if found is None:
            time.sleep(0.0001)
        elif found.si_code in (os.CLD_EXITED, os.CLD_KILLED, os.CLD_DUMPED):
            raise ProcessLookupError(errno.ESRCH, "the process has exited")
        else:
            os.waitid(os.P_PID, pid, os.WSTOPPED | os.WNOHANG)
            return found.si_status
    raise OSError(errno.ETIMEDOUT, f"the process did not stop within {WITHIN_S:g} s")
