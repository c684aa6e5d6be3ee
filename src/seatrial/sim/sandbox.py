"""Track which simulated host is running, and keep its code inside the simulation.

While a host's code runs, time, entropy, process ids and signal handlers are simulated. Anything that would leave the
simulation (a thread, a process, a real socket, a sleep, a file write) raises SimEscape at the call site and names an
alternative. Between callbacks, in other threads and in the simulator itself, everything is real.

Standard library functions are replaced by versions that dispatch on the caller, either while a world runs or
permanently in a dedicated process (`install`). An audit hook catches what cannot be patched. If the C shim is
preloaded, it provides time and entropy, and only the rest is patched here.

This module manages the real process, so it may import modules that simulated code may not.
"""

from __future__ import annotations

import datetime
import os
import random
import signal
import sys
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final, Protocol

from seatrial.sim import shim
from seatrial.sim.shim import ACTIVE, DRIFT_PPM, HOST, LOCAL_US, SINCE_US, WALL_US, WORLD_US

if TYPE_CHECKING:
    from seatrial.env import Rng
    from seatrial.sim.clocks import HostClock, Rate
    from seatrial.sim.signals import Signals
    from seatrial.sim.world import World

_INSTEAD: Final = {
    "subprocess.Popen": "a process was started; run its logic as a simulated host instead",
    "os.system": "a process was started; run its logic as a simulated host instead",
    "os.exec": "the program called exec; run the new program's logic as a simulated host instead",
    "os.fork": "the process was forked; run the child's logic as a simulated host instead",
    "os.forkpty": "the process was forked; run the child's logic as a simulated host instead",
    "os.posix_spawn": "a process was started; run its logic as a simulated host instead",
    "socket.connect": "a real socket was connected; use asyncio.open_connection or loop.create_connection",
    "socket.bind": "a real socket was bound; use asyncio.start_server or loop.create_datagram_endpoint, with a host",
    "socket.sendto": "a real datagram was sent; use loop.create_datagram_endpoint",
    "socket.getaddrinfo": "a real name was looked up; use loop.getaddrinfo",
    "socket.gethostbyname": "a real name was looked up; use loop.getaddrinfo",
    "time.sleep": "the thread would sleep; use asyncio.sleep",
}
_WRITES: Final = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC
_FIRST_PID: Final = 1000


class SimEscape(RuntimeError):
    """Simulated code tried to leave the simulation. The message names an alternative."""


class Host(Protocol):
    """The sources of time, randomness and signals that a simulated host provides to its code."""

    name: str
    number: int
    clock: HostClock
    entropy: Rng
    random: random.Random
    signals: Signals


class Current:
    """The record of which simulated host is currently running.

    `numbers` passes the host's clock to the C shim, a preloaded library that gives compiled code simulated time and
    entropy. If the shim is not loaded, `numbers` is a plain list of the same size. `escapes` holds every SimEscape
    raised since the last run, including those that a library caught.
    """

    __slots__ = ("_rate", "_thread", "escapes", "host", "numbers", "shimmed")

    def __init__(self) -> None:
        self.host: Host | None = None
        self._rate: Rate | None = None  # the rate last written to `numbers`; each clock has its own object
        self._thread = 0  # the thread that runs the host's code
        self.escapes: list[SimEscape] = []
        numbers = shim.loaded()
        self.shimmed = numbers is not None
        self.numbers: shim.Numbers = [0] * (shim.FIELDS + shim.HOSTS) if numbers is None else numbers

    def enter(self, host: Host, now_us: int) -> None:
        """Mark `host` as the running host."""
        self._thread = threading.get_ident()
        self.host = host
        numbers, rate = self.numbers, host.clock.rate
        if rate is not self._rate:
            self._rate = rate
            numbers[SINCE_US], numbers[LOCAL_US], numbers[DRIFT_PPM], numbers[WALL_US] = rate
            numbers[HOST] = host.number
        numbers[WORLD_US] = now_us
        numbers[ACTIVE] = 1

    def calling(self) -> Host | None:
        """Return the running host, or None if the caller is another thread, such as one started by a library."""
        return self.host if threading.get_ident() == self._thread else None

    def leave(self) -> None:
        self.numbers[ACTIVE] = 0
        self.host = None


current: Final = Current()


def escape(what: str) -> SimEscape:
    """Return a new SimEscape with the message `what`, for the caller to raise.

    The exception is also recorded, so that the run fails even if a library catches it.
    """
    host = current.host
    found = SimEscape(what if host is None else f"on {host.name}: {what}")
    current.escapes.append(found)
    return found


class Patches:
    """The replacements for standard library functions, in order of application.

    `depth` is the nesting count of `apply` calls that have not been undone.
    """

    def __init__(self) -> None:
        self._replacements: list[tuple[Any, str, Any]] = []
        self._originals: list[tuple[Any, str, Any]] = []
        self.depth = 0

    def replace(self, module: Any, name: str, replacement: Any) -> None:
        self._replacements.append((module, name, replacement))

    def apply(self) -> None:
        if not self._replacements:
            _make_patches()
            sys.addaudithook(_audit)  # the hook is permanent, but inactive while no host is running
        if self.depth == 0:
            self._originals = [(module, name, getattr(module, name)) for module, name, _ in self._replacements]
            for module, name, replacement in self._replacements:
                setattr(module, name, replacement)
        self.depth += 1

    def take_away(self) -> None:
        self.depth -= 1
        if self.depth == 0:
            for module, name, original in self._originals:
                setattr(module, name, original)


_patches: Final = Patches()


def install() -> None:
    """Patch this process permanently. Call this before importing libraries, which may keep the original functions."""
    _patches.apply()


@contextmanager
def inside(world: World) -> Iterator[None]:
    """Patch the standard library with its simulated versions for the duration of the `with` block.

    The originals are restored afterwards, unless `install` has patched the process permanently.
    """
    if _patches.depth:
        if world.shared_chance is not None:
            _shared.setstate(world.shared_chance)
            world.shared_chance = None
        yield
        return
    own = _shared.getstate()
    if world.shared_chance is not None:
        _shared.setstate(world.shared_chance)
    _patches.apply()
    try:
        yield
    finally:
        _patches.take_away()
        world.shared_chance = _shared.getstate()
        _shared.setstate(own)


def _make_patches() -> None:
    _patch_sleep_and_threads()
    _patch_random()
    _patch_process()
    if not current.shimmed:
        _patch_clocks()
        _patch_entropy()


def _audit(event: str, arguments: tuple[Any, ...]) -> None:
    # Test `current.host` first because it is cheap. The hook stays installed after the simulation ends.
    if current.host is None or current.calling() is None:
        return
    instead = _INSTEAD.get(event)
    if instead is not None:
        raise escape(instead)
    if event == "open":
        path, _, flags = arguments
        # Allow existing descriptors, /dev/null and the bytecode caches written by imports.
        harmless = isinstance(path, int) or path == os.devnull or "__pycache__" in str(path)
        harmless = harmless or str(path).startswith(tuple(_writable))
        if isinstance(flags, int) and flags & _WRITES and not harmless:
            raise escape(f"{path!r} was opened for writing; use seatrial.env.Files with a simulated disk")


def allow_writing(prefix: str) -> None:
    """Let simulated code write to real paths that start with `prefix`, for test output that no node reads."""
    _writable.append(prefix)


_writable: Final[list[str]] = []


def _patched(module: Any, name: str, simulated: Callable[..., Any]) -> None:
    """Patch `module.name` to call `simulated(host, ...)` from a simulated host's code, and the original otherwise."""
    real = getattr(module, name)

    def dispatch(*arguments: Any, **named: Any) -> Any:
        host = current.calling()
        return real(*arguments, **named) if host is None else simulated(host, *arguments, **named)

    dispatch.__name__ = dispatch.__qualname__ = name
    dispatch.__doc__ = real.__doc__
    _patches.replace(module, name, dispatch)


def _patch_sleep_and_threads() -> None:
    def sleep(_: Host, seconds: float) -> None:
        raise escape(f"time.sleep would block the thread for {seconds} s; use asyncio.sleep")

    def start(_: Host, thread: threading.Thread) -> None:
        raise escape(f"the thread {thread.name} was started; use tasks, or loop.run_in_executor, which is simulated")

    _patched(time, "sleep", sleep)
    _patched(threading.Thread, "start", start)


def _patch_clocks() -> None:
    for name in ("monotonic", "perf_counter", "process_time", "thread_time"):
        _patched(time, name, lambda host: host.clock.now_us() / 1e6)
        _patched(time, name + "_ns", lambda host: host.clock.now_us() * 1000)
    _patched(time, "time", lambda host: host.clock.wall_us() / 1e6)
    _patched(time, "time_ns", lambda host: host.clock.wall_us() * 1000)
    for name in ("localtime", "gmtime"):
        _patch_broken_down(name)

    real = datetime.datetime

    class Kind(type):
        def __instancecheck__(cls, instance: object) -> bool:  # also match instances created by C code
            return isinstance(instance, real)

    class SimDatetime(datetime.datetime, metaclass=Kind):
        # Instances have the real type, because they may outlive the run.
        def __new__(cls, *fields: Any, **named: Any) -> Any:
            return real.__new__(real if cls is SimDatetime else cls, *fields, **named)

        @classmethod
        def now(cls, tz: datetime.tzinfo | None = None) -> Any:
            host = current.calling()
            return real.now(tz) if host is None else real.fromtimestamp(host.clock.wall_us() / 1e6, tz)

        @classmethod
        def utcnow(cls) -> Any:
            return cls.now(datetime.UTC).replace(tzinfo=None)

    SimDatetime.__name__ = SimDatetime.__qualname__ = "datetime"
    _patches.replace(datetime, "datetime", SimDatetime)


def _patch_broken_down(name: str) -> None:
    real = getattr(time, name)

    def simulated(host: Host, seconds: float | None = None) -> time.struct_time:
        broken_down: time.struct_time = real(host.clock.wall_us() / 1e6 if seconds is None else seconds)
        return broken_down

    _patched(time, name, simulated)


def _patch_entropy() -> None:
    for module, name in ((os, "urandom"), (random, "_urandom")):
        _patched(module, name, lambda host, count: host.entropy.bytes(count))

    class SimRandom(random.Random):
        """A `random.Random` whose default seed comes from the simulated host.

        CPython reads the default seed from the kernel in C code, which cannot be patched.
        """

        def __init__(self, seed: Any = None) -> None:
            host = current.calling()
            super().__init__(host.entropy.integer(0, 1 << 52) if seed is None and host is not None else seed)

    SimRandom.__name__ = SimRandom.__qualname__ = "Random"
    _patches.replace(random, "Random", SimRandom)


def _patch_random() -> None:
    """Patch the functions of the `random` module to use a separate generator for each simulated host."""
    for name in [name for name in vars(random) if getattr(getattr(random, name), "__self__", None) is _shared]:
        _patched(random, name, _of_own_generator(name))
    _patched(uuid, "uuid1", lambda host, *_: uuid.UUID(bytes=host.entropy.bytes(16), version=1))


def _of_own_generator(name: str) -> Callable[..., Any]:
    def simulated(host: Host, *arguments: Any, **named: Any) -> Any:
        return getattr(host.random, name)(*arguments, **named)

    return simulated


def _kill(host: Host, pid: int, number: int) -> None:
    if pid != _FIRST_PID + host.number:
        raise escape(
            "the code tried to send a signal to a real process; crash, pause or signal a simulated host (`SimHost`) "
            "instead"
        )
    host.signals.send(number)


def shared_chance(seed: int) -> Any:
    """Return a seeded state for the global `random` generator.

    Code that imported functions from `random` before they were patched still uses the global generator.
    """
    return random.Random(seed).getstate()


_shared: Final[random.Random] = random.random.__self__  # type: ignore[attr-defined]


def _patch_process() -> None:
    _patched(os, "getpid", lambda host: _FIRST_PID + host.number)
    _patched(signal, "signal", lambda host, number, handler: host.signals.install(number, handler))
    _patched(signal, "raise_signal", lambda host, number: host.signals.send(number))
    _patched(os, "kill", _kill)
    _patched(signal, "getsignal", lambda host, number: host.signals.installed(number))
