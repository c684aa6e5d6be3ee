"""Skews the wall clock of one running process by an offset and a drift.

Programs read the time through a few functions that the kernel maps into each process (the vDSO). Writing to that
mapping gives the process a private copy, in which the functions jump to `CODE` in the unused end of the last page. The
process needs no privileges and is not traced. Its only slowdown is one system call per clock read.

The evidence comes from the process itself: each time that it reads the wall clock, `CODE` stores the offset that it
returns. The vDSO is read-only, so the offset is stored in the last word of the initial stack, which the kernel reserves
and never uses.

Invariant: nothing is changed while a thread is running or is stopped inside the bytes that change.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import struct
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable
from functools import cache
from pathlib import Path
from typing import ClassVar, Final

from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.environments.local.linux import deadlines
from seatrial.harness.environments.local.linux.host import unsupported_host
from seatrial.harness.environments.local.linux.vdso import NO_ROOM, image, mapped, symbols, unused
from seatrial.harness.environments.local.process_tree import briefly_stopped, family, has_stopped, kept_up
from seatrial.harness.environments.local.subreaper import list_proc, read_proc
from seatrial.lifetimes.cancellation import run_shielded

# The assembled `clock_patch.S`. Its last four numbers are the settings.
CODE: Final = bytes.fromhex(
    "b8e40000000f0585c0751a85ff0f84ad00000083ff050f84a400000083ff0b0f849b000000c366662e0f1f84000000000066"
    "662e0f1f8400000000000f1f40004885f6740748c706000000004989f9e84c0000004d85c974144989014889d031d2b9e803"
    "000048f7f14989410831c0c366662e0f1f8400000000000f1f4400004989f9e8180000004d85c97403498901c366662e0f1f"
    "8400000000000f1f40004883ec104889e631ffe852ffffff585ac366662e0f1f8400000000000f1f40004c690600ca9a3b4c"
    "0346084c89c0482b055b00000048f72d4c000000480facd02048030538000000488b0d490000004889014c01c04899b900ca"
    "9a3b48f7f94889064889560831c0c366662e0f1f84000000000066662e0f1f84000000000090000000000000000000000000"
    "0000000000000000000000000000000000000000"
)
ENTRIES: Final = {"__vdso_clock_gettime": 0x00, "__vdso_gettimeofday": 0x40, "__vdso_time": 0x80}  # offsets in CODE
SETTINGS: Final = struct.Struct("<qqqQ")
REPORT: Final = struct.Struct("<q")
AT_EXECFN: Final = 31  # The path of the program, which the kernel puts at the top of the initial stack.
JUMP_BYTES = 5
STOP_S = 5.0
PROBE: Final = "import time; print(flush=True); input(); print(time.time(), flush=True); input()"
PROBE_OFFSET_NS: Final = 10**15
# These locks keep one fault from resuming a process while another is patching it.
_LOCKS: Final = [threading.Lock() for _ in range(64)]


@cache
def unavailable() -> str | None:
    """Try a clock fault on a throw-away process. Return the reason if it does not work on this host, or None."""
    if reason := unsupported_host():
        return reason
    try:
        _functions()
    except (OSError, KeyError, struct.error, StopIteration) as error:
        return f"the clock functions were not found in the vDSO: {error!r}"
    if not _room():
        return NO_ROOM
    with subprocess.Popen([sys.executable, "-I", "-S", "-c", PROBE], stdin=-1, stdout=-1, bufsize=0) as probe:
        assert probe.stdin and probe.stdout
        try:
            probe.stdout.readline()
            clock = ClockPatch(probe.pid)
            clock.set(offset_ns=PROBE_OFFSET_NS, drift_ppm=0)
            probe.stdin.write(b"\n")
            ahead_ns = float(probe.stdout.readline()) * 1e9 - time.time_ns()
            works = ahead_ns > PROBE_OFFSET_NS / 2 and clock.offset_read_ns() == PROBE_OFFSET_NS
        except (OSError, ValueError, StopIteration, ClusterError) as error:
            return f"the clock of a process cannot be patched: {error}"
        finally:
            probe.kill()
    return None if works else "a process with a patched vDSO still reads the true time"


class ClockPatch:
    """Skews the wall clock of one process by patching its vDSO.

    The methods raise ClusterError if the process cannot be stopped, and OSError if it has exited.
    """

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self._start = mapped(pid)[0]

    def is_in_force(self) -> bool:
        """Return whether the process still has the patch. An `exec` removes it."""
        if self._start != mapped(self.pid)[0]:
            return False
        at = _functions()["__vdso_clock_gettime"]
        with Path(f"/proc/{self.pid}/mem").open("rb", buffering=0) as memory:
            memory.seek(self._start + at)
            return memory.read(JUMP_BYTES) != image()[at : at + JUMP_BYTES]

    def set(self, *, offset_ns: int, drift_ppm: float) -> None:
        """Set the clock's offset and drift from now on."""
        report = self._report_address()
        settings = SETTINGS.pack(offset_ns, round(drift_ppm * 2**32 / 1e6), time.time_ns(), report)
        jumps = {
            at: b"\xe9" + struct.pack("<i", _room() + ENTRIES[name] - at - JUMP_BYTES)
            for name, at in _functions().items()
        }
        self._write({_room(): CODE[: -SETTINGS.size] + settings, report - self._start: bytes(REPORT.size), **jumps})

    def offset_read_ns(self) -> int:
        """Return how far the clock was skewed when the process last read it, or 0 if it has not read it since `set`."""
        with Path(f"/proc/{self.pid}/mem").open("rb", buffering=0) as memory:
            memory.seek(self._report_address())
            return int.from_bytes(memory.read(REPORT.size), "little", signed=True)

    def _report_address(self) -> int:
        path = dict(struct.iter_unpack("<QQ", Path(f"/proc/{self.pid}/auxv").read_bytes())).get(AT_EXECFN, 0)
        for line in Path(f"/proc/{self.pid}/maps").read_bytes().splitlines():
            span, permissions, _ = line.split(maxsplit=2)
            start, end = (int(bound, 16) for bound in span.split(b"-"))
            if start <= path < end and permissions.startswith(b"rw"):
                return end - REPORT.size
        raise OSError(errno.EFAULT, "the process's initial stack was not found among its writable memory mappings")

    def undo(self) -> None:
        """Restore the original clock functions.

        The injected code is left in place, because a thread may be executing it.
        """
        self._write({at: image()[at : at + JUMP_BYTES] for at in _functions().values()})

    def _write(self, changes: dict[int, bytes]) -> None:
        deadline = time.monotonic() + STOP_S
        while not self._written(changes):
            if time.monotonic() > deadline:
                raise ClusterError(f"the clock of process {self.pid} cannot be changed: its threads do not stop")
            time.sleep(0.001)

    def _written(self, changes: dict[int, bytes]) -> bool:
        """Stop the process, patch its vDSO and resume it. `changes` maps offsets to the bytes to write there.

        Return False, without writing, if the process did not stop or a thread is in the middle of the code to be
        patched.
        """
        with _LOCKS[self.pid % len(_LOCKS)], briefly_stopped(self.pid):
            for _ in range(1000):  # on a busy host, each thread must first be scheduled
                if has_stopped(self.pid):
                    break
                time.sleep(0.0002)
            if not has_stopped(self.pid) or self._is_inside_a_jump():
                return False
            with Path(f"/proc/{self.pid}/mem").open("r+b", buffering=0) as memory:
                for at, content in changes.items():
                    memory.seek(self._start + at)
                    memory.write(content)
            return True

    def _is_inside_a_jump(self) -> bool:
        lines = (read_proc(f"{self.pid}/task/{thread}/syscall") for thread in list_proc(f"{self.pid}/task"))
        places = [int(line.split()[-1], 16) - self._start for line in lines if line not in (b"", b"running\n")]
        return any(at < place < at + JUMP_BYTES for at in _functions().values() for place in places)


@cache
def _functions() -> dict[str, int]:
    """Return the offset of each clock function in the vDSO."""
    return {name: symbols()[name] for name in ENTRIES}


@cache
def _room() -> int:
    """Return the offset in the vDSO at which the injected clock code fits, or 0 if it does not fit."""
    free = unused()
    return free if free + len(CODE) <= len(image()) else 0


class _Skew:
    """One clock fault on all processes of a node. Its methods block, so they run in a thread.

    If faults overlap, the newest one controls the clock, and an older one takes over again when that one ends.
    """

    _owners: ClassVar[dict[int, _Skew]] = {}  # For each process, the active fault that last set its clock.

    def __init__(self, pid: Callable[[], int], offset_ms: float, drift_ppm: float) -> None:
        self._pid = pid
        self._offset_ms = offset_ms
        self._drift_ppm = drift_ppm
        self._began = time.monotonic()
        self._patched: set[int] = set()
        self._failed: set[int] = set()
        self._offsets_read_ns: dict[int, int] = {}
        self._earlier_waits: set[tuple[int, float]] | None = None
        self._distorted: set[int] = set()

    def _offset_ns(self) -> int:
        return 1000 * round(self._offset_ms * 1000 + self._drift_ppm * (time.monotonic() - self._began))

    def keep_up(self) -> None:
        """Record which processes have read the skewed clock, and patch any that have started since the last call."""
        self._find_distorted_waits()
        for process in family(self._pid()):
            try:
                clock = ClockPatch(process)
                if process in self._patched and not self._controls(process):
                    continue
                if process in self._patched and clock.is_in_force():
                    self._collect(clock)
                else:
                    self._owners[process] = self
                    clock.set(offset_ns=self._offset_ns(), drift_ppm=self._drift_ppm)
                    self._patched.add(process)
            except (OSError, StopIteration):  # Usually the process has exited, or is in the middle of `exec`.
                self._failed.add(process)

    def _controls(self, process: int) -> bool:
        return self._owners.get(process, self) is self

    def _collect(self, clock: ClockPatch) -> None:
        if (offset_ns := clock.offset_read_ns()) and self._controls(clock.pid):
            self._offsets_read_ns[clock.pid] = offset_ns

    def _find_distorted_waits(self) -> None:
        if max(self._offset_ms / 1e3, self._offset_ns() / 1e9) < deadlines.OFFSET_S_MIN:
            return
        waits = deadlines.pending(family(self._pid()))
        if self._earlier_waits is None:
            self._earlier_waits = waits
        self._distorted |= deadlines.distorted(waits - self._earlier_waits, self._offset_ns() / 1e9)

    def _restore(self) -> bool:
        """Remove the clock patch from the node's processes, and return whether another pass is needed.

        That is the case if any process was still patched, because it may have forked a child that inherited the patch.
        """
        found = False
        for process in filter(self._controls, family(self._pid())):
            try:
                if (clock := ClockPatch(process)).is_in_force():
                    found = True
                    clock.undo()
                    self._collect(clock)
            except (FileNotFoundError, ProcessLookupError, StopIteration):  # The process has exited.
                continue
            except OSError:  # A process can deny access to its memory after it was patched, and then stays skewed.
                found |= process in self._patched
        return found

    def end(self, counted: Counter[str]) -> None:
        """Restore the clock of every process, and add the fault's statistics to `counted`.

        Raises ClusterError if a clock cannot be restored in time.
        """
        # Look for distorted waits first. Restoring the clock interrupts every wait, and /proc shows no syscall for a
        # runnable thread.
        self._find_distorted_waits()
        deadline = time.monotonic() + STOP_S
        try:
            while self._restore():
                if time.monotonic() > deadline:
                    raise ClusterError(f"the clock of process {self._pid()} could not be restored within {STOP_S:g} s")
        finally:
            for process in filter(self._controls, list(self._owners)):
                self._owners.pop(process, None)
        counted["clock_readers"] += len(self._offsets_read_ns)
        if self._offsets_read_ns:  # With a drift, the latest read is the one that is closest to the current offset.
            latest = min(self._offsets_read_ns.values(), key=lambda read: abs(read - self._offset_ns()))
            counted["wall_clock_off_us"] += round(latest / 1000)
        if missed := (self._failed - self._patched).intersection(family(self._pid())):
            counted["processes_not_skewed"] += len(missed)
        if self._distorted:
            counted["deadlines_distorted"] += len(self._distorted)


@contextlib.asynccontextmanager
async def skewed(
    pid: Callable[[], int], counted: Counter[str], *, offset_ms: float, drift_ppm: float
) -> AsyncIterator[None]:
    """Skew the wall clock of every process of a node, including those that start during the fault.

    On exit, these counters are added to `counted`:

    - `clock_readers`: the processes that read a skewed time.
    - `wall_clock_off_us`: how far the clock was off at the last such read.
    - `processes_not_skewed`: the processes that could not be patched.
    - `deadlines_distorted`: the threads that were seen waiting for a deadline computed from the skewed clock.
    """
    skew = _Skew(pid, offset_ms, drift_ppm)
    try:
        async with kept_up(skew.keep_up):
            yield
    finally:
        await run_shielded(asyncio.to_thread(skew.end, counted))
