"""Lists, inspects and signals the processes of a node."""

from __future__ import annotations

import asyncio
import os
import signal
import threading
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass
from pathlib import PurePath

from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.environments.local.subreaper import descendants, list_proc, read_proc
from seatrial.lifetimes.cancellation import run_shielded

AGAIN_S = 0.05
STOP_S = 2.0
STATES = {"R": "running", "S": "sleeping", "D": "disk-sleep", "T": "stopped", "t": "stopped"}  # "t" if traced
PF_EXITING, PF_FORKNOEXEC = 0x4, 0x40
COMM_BYTES = 15

subreapers: set[int] = set()  # The pids of the running subreapers, one for each node that is up.
_paused: set[int] = set()  # The pids that a pause fault has stopped. No other fault may resume them.
_briefly_stopped: Counter[int] = Counter()  # The number of open blocks of `briefly_stopped` for each pid.
_pausing = threading.Lock()


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessInfo:
    """The kernel's view of one process at one moment."""

    pid: int
    parent: int
    name: str
    state: str  # A value of STATES, or "gone" for a zombie.
    started: int  # In clock ticks since boot. It distinguishes two processes that had the same pid.
    forked: bool  # True if the process has not called `exec` since it was forked.
    exiting: bool  # True if the main thread has begun to exit, or has exited.
    exit_status: int  # Meaningful only for a zombie.

    def has_name(self, name: str) -> bool:
        """Return whether this is the name of its program, or of the script that its program interprets."""
        words = os.fsdecode(read_proc(f"{self.pid}/cmdline")).split("\0")
        script = next((word for word in words[1:] if not word.startswith("-")), "")
        return self.name == name[:COMM_BYTES] or name in (PurePath(words[0]).name, PurePath(script).name)


def inspect(pid: int) -> ProcessInfo | None:
    """Return the state of a process, or None if it has exited and its parent has reaped it."""
    head, _, rest = read_proc(f"{pid}/stat").decode(errors="replace").rpartition(")")
    if not (fields := rest.split()):
        return None
    letters = [fields[0]]
    if fields[0] == "Z":  # The main thread is a zombie, but other threads may still be running.
        stats = [read_proc(f"{pid}/task/{thread}/stat") for thread in list_proc(f"{pid}/task")]
        letters = [stat.rpartition(b")")[2].split()[0].decode() for stat in stats if stat]
    status = int(fields[49])
    return ProcessInfo(
        pid=pid,
        parent=int(fields[1]),
        name=head.partition("(")[2],
        state=next((STATES.get(letter, "sleeping") for letter in letters if letter not in "ZX"), "gone"),
        started=int(fields[19]),
        forked=bool(int(fields[6]) & PF_FORKNOEXEC),
        exiting=bool(int(fields[6]) & PF_EXITING),
        exit_status=-(status & 0x7F) or status >> 8,
    )


@contextmanager
def unless_gone(pid: int) -> Iterator[None]:
    """Leave the block without an error if it fails because the process has exited or is exiting.

    The entries in /proc of an exiting process belong to root, so other users get a PermissionError for them.
    """
    try:
        yield
    except (ProcessLookupError, FileNotFoundError):
        return
    except PermissionError:
        if (info := inspect(pid)) is not None and not info.exiting:
            raise


def living(root: int) -> list[ProcessInfo]:
    """Return the descendants of a process that have not exited. A parent comes before its children."""
    return [info for info in map(inspect, descendants(root)) if info is not None and info.state != "gone"]


def family(pid: int) -> list[int]:
    """Return the pids of all processes of a node, given the pid of its main process.

    If `pid` is not a node's process, return it and its descendants. The list is empty if the process has exited or
    `pid` is 0.
    """
    info = inspect(pid) if pid else None
    if info is None:
        return []
    if info.parent in subreapers:
        return [member.pid for member in living(info.parent)]
    return [pid, *(member.pid for member in living(pid))]


def send(pids: Iterable[int], number: signal.Signals) -> None:
    """Send a signal to each process that still exists. Raises ClusterError if one belongs to another user."""
    refused = []
    for pid in pids:
        try:
            os.kill(pid, number)
        except ProcessLookupError:
            continue
        except PermissionError:
            refused.append(pid)
    if refused:
        raise ClusterError(f"cannot send {number.name} to process {refused[0]}, because it runs as another user")


def hold(pids: Collection[int]) -> None:
    """Stop the processes with SIGSTOP, and keep other faults from resuming them until `release`."""
    with _pausing:
        _paused.update(pids)
        send(pids, signal.SIGSTOP)


def release(pids: Collection[int], *, resume: bool = True) -> None:
    """Resume processes that `hold` has stopped. With `resume=False`, only forget them, because they have exited."""
    with _pausing:
        _paused.difference_update(pids)
        send([pid for pid in pids if resume and pid not in _briefly_stopped], signal.SIGCONT)


@contextmanager
def briefly_stopped(pid: int) -> Iterator[None]:
    """Stop a process with SIGSTOP during the block, and continue it afterwards. Raises OSError.

    The process stays stopped if a pause fault or another such block is active on it when the block ends.
    """
    with _pausing:
        os.kill(pid, signal.SIGSTOP)
        _briefly_stopped[pid] += 1
    try:
        yield
    finally:
        with _pausing:
            _briefly_stopped[pid] -= 1
            if not _briefly_stopped[pid]:
                del _briefly_stopped[pid]
                send([] if pid in _paused else [pid], signal.SIGCONT)


def has_stopped(pid: int, threads: Collection[int] = ()) -> bool:
    """Return whether these threads of a process, or else all of them, have stopped or exited."""
    stats = filter(None, (read_proc(f"{pid}/task/{thread}/stat") for thread in threads or list_proc(f"{pid}/task")))
    return all(stat.rpartition(b")")[2].split()[0] in b"TtZX" for stat in stats)


def _stays_stopped(pid: int, threads: Collection[int] = ()) -> bool:
    """Return whether a process `has_stopped`, and its tracer is not about to continue it, as after a fork."""
    if not has_stopped(pid, threads):
        return False
    tracer = inspect(int((read_proc(f"{pid}/status").partition(b"TracerPid:")[2].split() or [b"0"])[0]))
    is_tracer_idle = tracer is None or tracer.state in ("sleeping", "stopped")
    return is_tracer_idle and has_stopped(pid, threads)


def may_be_in_vfork(child: ProcessInfo) -> bool:
    """Return whether the thread that has forked a child may be unable to stop until that child has called `exec`."""
    tasks = f"{child.parent}/task"
    for thread in list_proc(tasks) if child.forked else ():
        if child.pid in map(int, read_proc(f"{tasks}/{thread}/children").split()):
            return not _stays_stopped(child.parent, [thread])
    return False


@asynccontextmanager
async def all_stopped(find: Callable[[], Awaitable[list[int]]]) -> AsyncIterator[list[int]]:
    """Keep the processes that `find` returns `briefly_stopped` during the block, also those that they fork meanwhile.

    `find` must return parents first, because a parent in `vfork` cannot stop until its child has run. A thread that
    waits for the disk is given `STOP_S` to stop. Yield the threads that have stopped.
    """
    stopped: set[int] = set()
    deadline = time.monotonic() + STOP_S
    with ExitStack() as stack:
        while pids := [pid for pid in await find() if pid not in stopped]:
            stopped.update(pids)
            for pid in pids:
                with suppress(ProcessLookupError):
                    stack.enter_context(briefly_stopped(pid))
                while not _stays_stopped(pid) and time.monotonic() < deadline:
                    await asyncio.sleep(0.001)
        yield [thread for pid in stopped for thread in list_proc(f"{pid}/task") if has_stopped(pid, [thread])]


@asynccontextmanager
async def kept_up(act: Callable[[], None]) -> AsyncIterator[None]:
    """Call `act` on entry and then periodically during the block, so that a fault also reaches new processes.

    `act` runs in a thread, so it may block.
    """
    over = asyncio.Event()

    async def keep_up() -> None:
        while not over.is_set():
            with suppress(TimeoutError):
                await asyncio.wait_for(over.wait(), AGAIN_S)
                return
            await asyncio.to_thread(act)

    await run_shielded(asyncio.to_thread(act))
    keeping = asyncio.ensure_future(keep_up())
    try:
        yield
    finally:
        over.set()
        await run_shielded(asyncio.wait_for(keeping, None))
