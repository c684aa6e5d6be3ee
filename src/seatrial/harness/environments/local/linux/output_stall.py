"""Stalls a process's standard output and error by redirecting them to a pipe that nothing reads.

Once the pipe is full, each write blocks.

Invariant: the output that a process wrote during the stall is in its log afterwards.
"""

from __future__ import annotations

import asyncio
import fcntl
import os
import sys
import termios
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, ExitStack, asynccontextmanager, nullcontext, suppress
from functools import partial
from pathlib import Path

from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.environments.local.linux.ptrace import Tracee, with_tracee
from seatrial.harness.environments.local.process_tree import family, unless_gone
from seatrial.lifetimes.cancellation import run_shielded

OPENAT, CLOSE, DUP2, FCNTL = 257, 3, 33, 72
FROM_HERE = -100  # AT_FDCWD, unused because the path is absolute
OUTPUTS = (1, 2)
PIPE_BYTES = 4096  # the minimum pipe size
SAVED_FROM = 64  # The original descriptors are saved from this number up, which programs rarely reach.
DRAIN_S = 2.0  # time for blocked writes to drain


class _Stall:
    """The pipe of one fault and the processes that write to it."""

    def __init__(self, pid: int, pipe: Path, untraced: Callable[[], AbstractAsyncContextManager[None]]) -> None:
        self._untraced = untraced
        self._pid = pid
        self._pipe = pipe
        self._log = os.devnull  # The file that receives the content of the pipe.
        self.saved: dict[int, dict[int, int]] = {}  # For each process and output, the copy of the original descriptor.
        os.mkfifo(pipe)
        pipe.chmod(0o622)  # The node may run as another user.
        self._reader = os.open(pipe, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)

    def unread_bytes(self) -> int:
        return int.from_bytes(fcntl.ioctl(self._reader, termios.FIONREAD, bytes(4)), sys.byteorder)

    async def begin(self) -> None:
        """Redirect the stdout and stderr of each process to the unread pipe, if they currently go to a file.

        Output that goes to another pipe or a socket is left alone. It stalls when the process that reads it stalls.
        """
        fcntl.fcntl(self._reader, fcntl.F_SETPIPE_SZ, PIPE_BYTES)
        async with self._untraced():
            await asyncio.to_thread(self._redirect_all)

    def _redirect_all(self) -> None:
        for process in family(self._pid):
            try:
                with unless_gone(process):
                    paths = {output: Path(f"/proc/{process}/fd/{output}") for output in OUTPUTS}
                    if outputs := [output for output, path in paths.items() if path.is_file()]:
                        if self._log == os.devnull:
                            self._log = str(paths[outputs[-1]].readlink())
                        with_tracee(process, partial(self._redirect, outputs))
            except OSError as error:
                raise ClusterError(f"cannot redirect the output of process {process}: {error.strerror}") from error

    def _redirect(self, outputs: list[int], tracee: Tracee) -> None:
        tracee.repeat_interrupted_wait()
        pipe = _open(tracee, str(self._pipe))
        try:
            for output in outputs:
                copy = tracee.call(FCNTL, output, fcntl.F_DUPFD_CLOEXEC, SAVED_FROM)
                self.saved.setdefault(tracee.pid, {})[output] = copy
                tracee.call(DUP2, pipe, output)
        finally:
            tracee.call(CLOSE, pipe)

    async def end(self) -> None:
        """Restore the outputs, and copy the content of the pipe and the blocked writes to the log."""
        with ExitStack() as stack:
            stack.callback(os.close, self._reader)
            stack.callback(self._pipe.unlink)
            deadline = time.monotonic() + DRAIN_S
            # A process that was forked during the fault has inherited the pipe, and would get SIGPIPE later.
            while not await asyncio.to_thread(self._drain) and time.monotonic() < deadline:
                if await asyncio.to_thread(self._stalled_processes):
                    async with self._untraced():
                        await asyncio.to_thread(self._restore_all)
                    deadline = time.monotonic() + DRAIN_S
                await asyncio.sleep(0.001)

    def _stalled_processes(self) -> list[int]:
        stalled = []
        for process in family(self._pid):
            with unless_gone(process):
                stalled += [process] if self._stalled_outputs(process) else []
        return stalled

    def _restore_all(self) -> None:
        for process in self._stalled_processes():
            with unless_gone(process):
                with_tracee(process, self._restore)

    def _stalled_outputs(self, process: int) -> list[int]:
        paths = {output: Path(f"/proc/{process}/fd/{output}") for output in OUTPUTS}
        return [output for output, path in paths.items() if path.exists() and path.samefile(self._pipe)]

    def _restore(self, tracee: Tracee) -> None:
        tracee.repeat_interrupted_wait()
        for output in self._stalled_outputs(tracee.pid):
            original = self.saved.get(tracee.pid, {}).get(output)
            # `exec` has closed the saved descriptor.
            if original is None or not Path(f"/proc/{tracee.pid}/fd/{original}").is_file():
                try:
                    original = _open(tracee, self._log)
                except PermissionError:  # The node runs as another user than the harness.
                    original = _open(tracee, os.devnull)
            tracee.call(DUP2, original, output)
            tracee.call(CLOSE, original)

    def _drain(self) -> bool:
        """Copy the current content of the pipe to the log, and return whether all its writers have closed it."""
        with Path(self._log).open("ab", buffering=0) as log, suppress(BlockingIOError):
            # Limit the reads, so that a process that writes continuously cannot delay the end of the fault forever.
            for _ in range(1000):
                if not (data := os.read(self._reader, PIPE_BYTES)):
                    return True
                log.write(data)
        return False


def _open(tracee: Tracee, path: str) -> int:
    address = tracee.put(lambda _: os.fsencode(path) + b"\0")
    return tracee.call(OPENAT, FROM_HERE, address, os.O_WRONLY | os.O_APPEND | os.O_CLOEXEC)


@asynccontextmanager
async def stalled(
    pid: int,
    counted: Counter[str],
    directory: Path,
    untraced: Callable[[], AbstractAsyncContextManager[None]] = nullcontext,
) -> AsyncIterator[None]:
    """Redirect the output of a process and its descendants to a pipe that is not read. Raises ClusterError.

    On exit, two counters are added to `counted`. `outputs_unread` is the number of redirected processes, and
    `bytes_unread` is the amount of data left in the pipe.

    The pipe is a named pipe in `directory`, because a process in another user namespace cannot open the harness's
    descriptors. The processes are traced only within `untraced`, which must keep other tracers away.
    """
    stall = _Stall(pid, directory.resolve() / f"output-{pid}-{id(counted)}.pipe", untraced)
    try:
        await run_shielded(stall.begin())
        yield
    finally:
        counted["outputs_unread"] += len(stall.saved)
        counted["bytes_unread"] += stall.unread_bytes()
        await run_shielded(stall.end())
