"""Interfaces to the clock, randomness, files and threads, with their real implementations.

The server receives these as arguments, so that the simulator can substitute virtual ones. Sockets and timers come from
the running asyncio event loop.

Invariant: no other module of the server or the simulator imports `time`, `random`, `secrets` or `threading`, or opens a
file for the server's data.
"""

from __future__ import annotations

import asyncio
import errno
import fcntl
import hashlib
import os
import queue
import random
import threading
import time
from bisect import bisect_left
from collections.abc import Callable, Iterable, MutableSequence, Sequence
from itertools import accumulate
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeAlias, TypeVar

if TYPE_CHECKING:
    from concurrent.futures import ThreadPoolExecutor

T = TypeVar("T")
Buffer: TypeAlias = bytes | bytearray | memoryview
_BUFFERS_MAX = 1024  # buffers per vectored write (IOV_MAX on Linux)
# Fewer than SIDE_BY_SIDE_MIN syncs run sequentially, because waking threads would cost more than it saves. More than
# HELPERS threads would not make the file system's journal any faster.
SIDE_BY_SIDE_MIN: Final = 4
HELPERS: Final = 8
DESCRIPTOR_WAIT_S: Final = 600.0  # how long to wait for clients to disconnect or idle files to be closed
DESCRIPTOR_LOOK_S: Final = 0.05
_BOOT_CLOCK: Final = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


class Clock(Protocol):
    """A monotonic clock and a wall clock. Their readings must never be mixed."""

    def now_us(self) -> int:
        """Return monotonic time in microseconds. The origin is arbitrary."""

    def wall_ms(self) -> int:
        """Return Unix time in milliseconds. It may jump, so use it only for display and record timestamps."""


class RealClock:
    """The host's clocks."""

    def now_us(self) -> int:
        return time.monotonic_ns() // 1000

    def wall_ms(self) -> int:
        return time.time_ns() // 1_000_000


class SteadyClock(RealClock):
    """A clock that keeps running while the host is suspended, if the OS supports that, so that leases still expire."""

    def now_us(self) -> int:
        return time.clock_gettime_ns(_BOOT_CLOCK) // 1000


class Rng:
    """A random number stream that is fully determined by its seed.

    `child(name)` returns an independent stream that depends only on (seed, name), not on how much of the parent has
    been consumed. An extra number generated for the disk therefore never changes the network's numbers.

    `random()` returns a float in [0, 1). It is an attribute rather than a method for speed, because the simulator calls
    it for every message.
    """

    __slots__ = ("_random", "random", "seed")

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self._random = random.Random(seed)
        self.random: Callable[[], float] = self._random.random

    def child(self, name: str) -> Rng:
        """Return an independent stream that depends only on this stream's seed and a name.

        Args:
            name: The stream's purpose. The same name always gives the same stream.
        """
        digest = hashlib.blake2b(f"{self.seed}/{name}".encode(errors="surrogatepass"), digest_size=8).digest()
        return Rng(int.from_bytes(digest, "big"))

    def uniform(self, low: float, high: float) -> float:
        """Return a float in [low, high)."""
        return low + (high - low) * self.random()

    def integer(self, low: int, high: int) -> int:
        """Return an integer in [low, high], inclusive."""
        return low + int(self.random() * (high - low + 1))

    def chance(self, probability: float) -> bool:
        """Return True with this probability."""
        return self.random() < probability

    def choice(self, items: Sequence[T]) -> T:
        """Return a random item."""
        return items[int(self.random() * len(items))]

    def sample(self, items: Sequence[T], count: int) -> list[T]:
        """Return `count` distinct items in random order."""
        return self._random.sample(items, count)

    def shuffle(self, items: MutableSequence[Any]) -> None:
        self._random.shuffle(items)

    def bytes(self, count: int) -> bytes:
        return self._random.randbytes(count)


def weighted_choice(items: Sequence[T], weights: Iterable[float], rng: Rng) -> T:
    """Return a random item, with a probability in proportion to its weight.

    Released seeds depend on this arithmetic. Storms and the simulator round differently, so they keep their own.
    """
    ends = list(accumulate(weights))
    return items[bisect_left(ends, rng.uniform(0, ends[-1]))]


def secret_bytes(count: int) -> bytes:
    """Return unpredictable bytes. An `Rng` is unsuitable for secrets because its seed is logged."""
    return os.urandom(count)


def fresh_seed() -> int:
    """Return a seed from the operating system. The caller should print it so that the run can be replayed."""
    return int.from_bytes(os.urandom(4), "big")


class File(Protocol):
    """One open data file. Every method may raise OSError; none retries."""

    def write(self, offset: int, buffers: Sequence[Buffer]) -> None:
        """Write all buffers consecutively, starting at `offset`. A short write is continued until complete."""

    def read(self, offset: int, size: int) -> bytes:
        """Read `size` bytes at `offset`, or fewer at the end of the file."""

    def sync(self) -> None:
        """Block until all written data and the file size are durable."""

    def size(self) -> int: ...

    def truncate(self, size: int) -> None: ...

    def allocate(self, size: int) -> None:
        """Reserve blocks up to `size` bytes and make the file that long (the new part reads as zeros)."""

    def fileno(self) -> int:
        """Return the file descriptor, or -1 if there is none and the data is only available through `read`."""

    def close(self) -> None: ...


class Worker(Protocol):
    """Runs blocking jobs off the event loop, one at a time, in the order they were submitted."""

    def submit(self, job: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        """Queue `job`. `done` is called on the event loop with its result or with the exception that it raised."""

    def close(self) -> None:
        """Wait for the submitted jobs, then stop. Their `done` callbacks still run on the loop."""


class Files(Protocol):
    """The file system under one data directory, and the workers that run blocking I/O on it."""

    def open(self, path: str, *, create: bool = False) -> File: ...

    def exists(self, path: str) -> bool: ...

    def list_directory(self, path: str) -> list[str]:
        """Return the sorted entry names, or an empty list if the directory does not exist."""

    def make_directory(self, path: str) -> None:
        """Create the directory and its parents unless it already exists."""

    def replace(self, source: str, target: str) -> None:
        """Rename atomically. The rename is durable only after `sync_directory`."""

    def remove(self, path: str) -> None: ...

    def remove_directory(self, path: str) -> None:
        """Remove the directory recursively."""

    def sync_directory(self, path: str) -> None: ...

    def side_by_side(self, jobs: Sequence[Callable[[], None]]) -> None:
        """Run the jobs in any order or concurrently, wait for all of them, then raise the first error, if any.

        Call this on a worker. A journaling file system commits the syncs of many files together only if they are issued
        concurrently.
        """

    def when_short(self, told: Callable[[], None]) -> None:
        """Register the callback `told`, which should close idle files.

        A worker calls it whenever the process has run out of file descriptors.
        """

    def lock(self, path: str) -> File:
        """Take an exclusive lock that is released when this process exits, or raise BlockingIOError."""

    def worker(self, name: str) -> Worker: ...


class SharedAppendFile:
    """A real file outside the data directory to which several processes append. It has no simulated counterpart."""

    def __init__(self, path: str) -> None:
        self._fd = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)

    def size(self) -> int:
        return os.lseek(self._fd, 0, os.SEEK_END)

    def append(self, data: bytes) -> None:
        os.write(self._fd, data)


class RealFile:
    """A file accessed with positional I/O, so that reads and writes share no file offset."""

    __slots__ = ("_fd",)

    def __init__(self, fd: int) -> None:
        self._fd = fd

    def write(self, offset: int, buffers: Sequence[Buffer]) -> None:
        for first in range(0, len(buffers), _BUFFERS_MAX):
            pending = buffers[first : first + _BUFFERS_MAX]
            total = sum(len(b) for b in pending)
            written = os.pwritev(self._fd, pending, offset)
            if written < total:
                rest = memoryview(b"".join(pending))[written:]
                at = offset + written
                while rest:
                    count = os.pwrite(self._fd, rest, at)
                    rest, at = rest[count:], at + count
            offset += total

    def read(self, offset: int, size: int) -> bytes:
        parts: list[bytes] = []
        while size > 0:
            part = os.pread(self._fd, size, offset)
            if not part:
                break
            parts.append(part)
            offset, size = offset + len(part), size - len(part)
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def sync(self) -> None:
        if hasattr(os, "fdatasync"):
            os.fdatasync(self._fd)
        else:
            os.fsync(self._fd)

    def size(self) -> int:
        return os.fstat(self._fd).st_size

    def truncate(self, size: int) -> None:
        os.ftruncate(self._fd, size)

    def allocate(self, size: int) -> None:
        if hasattr(os, "posix_fallocate"):
            os.posix_fallocate(self._fd, 0, size)
        elif self.size() < size:  # This reserves no blocks, so a full disk is noticed only by a later write.
            self.truncate(size)

    def fileno(self) -> int:
        return self._fd

    def close(self) -> None:
        os.close(self._fd)


class ThreadWorker:
    """A dedicated thread with a job queue. Results are delivered through `call_soon_threadsafe`.

    If the thread itself fails, for example when memory runs out, the process exits. Otherwise callers would wait
    forever for their results.
    """

    def __init__(self, name: str) -> None:
        self._loop = asyncio.get_running_loop()
        self._queue: queue.SimpleQueue[tuple[Callable[[], Any], Callable[[Any], None]] | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._thread.start()

    def submit(self, job: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        self._queue.put((job, done))

    def close(self) -> None:
        self._queue.put(None)
        self._thread.join()

    def _run(self) -> None:
        try:
            self._work()
        except BaseException as error:
            os.write(2, b"a thread of this node broke off: " + type(error).__name__.encode() + b"\n")
            os._exit(1)

    def _work(self) -> None:
        while (item := self._queue.get()) is not None:
            job, done = item
            result: Any
            try:
                result = job()
            except BaseException as error:  # passed to `done`, which handles it
                result = error
            try:
                self._loop.call_soon_threadsafe(done, result)
            except RuntimeError:  # the loop is closed because the process is exiting
                return


class RealFiles:
    """The operating system's file system."""

    def __init__(self) -> None:
        self._helpers: ThreadPoolExecutor | None = None  # created on first use
        self._short: Callable[[], None] = lambda: None

    def when_short(self, told: Callable[[], None]) -> None:
        self._short = told

    def _patiently(self, opens: Callable[[], T]) -> T:
        """Call `opens`, retrying while no file descriptor is available. On the event loop, fail without retrying.

        A worker's job must not fail for lack of a descriptor, because a partial write cannot be undone.
        """
        deadline_s = time.monotonic() + DESCRIPTOR_WAIT_S
        while True:
            try:
                return opens()
            except OSError as error:
                is_on_loop = asyncio._get_running_loop() is not None
                if error.errno not in (errno.EMFILE, errno.ENFILE) or is_on_loop or time.monotonic() > deadline_s:
                    raise
            self._short()
            time.sleep(DESCRIPTOR_LOOK_S)

    def open(self, path: str, *, create: bool = False) -> File:
        flags = os.O_RDWR | os.O_CLOEXEC | (os.O_CREAT if create else 0)
        return RealFile(self._patiently(lambda: os.open(path, flags, 0o644)))

    def exists(self, path: str) -> bool:
        return os.path.exists(path)  # noqa: PTH110

    def list_directory(self, path: str) -> list[str]:
        try:
            return sorted(os.listdir(path))  # noqa: PTH208
        except FileNotFoundError:
            return []

    def make_directory(self, path: str) -> None:
        # Private, because the logs and snapshots of a node hold its users' credentials.
        os.makedirs(path, mode=0o700, exist_ok=True)  # noqa: PTH103

    def replace(self, source: str, target: str) -> None:
        os.replace(source, target)  # noqa: PTH105

    def remove(self, path: str) -> None:
        os.remove(path)  # noqa: PTH107

    def remove_directory(self, path: str) -> None:
        for name in self._patiently(lambda: os.listdir(path)):  # noqa: PTH208
            inner = f"{path}/{name}"
            if os.path.isdir(inner) and not os.path.islink(inner):  # noqa: PTH112, PTH114
                self.remove_directory(inner)
            else:
                os.remove(inner)  # noqa: PTH107
        os.rmdir(path)  # noqa: PTH106

    def sync_directory(self, path: str) -> None:
        fd = self._patiently(lambda: os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC))
        try:
            os.fsync(fd)
        finally:
            os.close(fd)

    def side_by_side(self, jobs: Sequence[Callable[[], None]]) -> None:
        if len(jobs) < SIDE_BY_SIDE_MIN:
            for job in jobs:
                job()
            return
        if self._helpers is None:
            from concurrent.futures import ThreadPoolExecutor  # slow to import and only needed with many groups

            self._helpers = ThreadPoolExecutor(HELPERS, thread_name_prefix="files")
        ended = [self._helpers.submit(job) for job in jobs]
        errors = [error for one in ended if (error := one.exception()) is not None]
        if errors:
            raise errors[0]

    def lock(self, path: str) -> File:
        fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o644)
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            os.close(fd)
            raise
        return RealFile(fd)

    def worker(self, name: str) -> Worker:
        return ThreadWorker(name)
