"""A simulated host with one process, which has its own clock and event loop and can crash and restart.

A crash abandons the loop and everything scheduled on it, without running `finally` blocks or `__del__` methods. A
restart creates a new loop, on which the program must be spawned again. A paused host runs no code while its clock and
the network continue.

Invariant: the simulation's event queue holds at most one active wake-up event per host, so an idle host costs nothing.
When a wake-up is rescheduled, the old event stays in the queue but is inactive. It is reused if the host later needs to
wake at that same time.
"""

from __future__ import annotations

import asyncio
import inspect
import random
from asyncio import events
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, Final, TypeVar

from seatrial.sim.clocks import HostClock
from seatrial.sim.loop import SimLoop
from seatrial.sim.net.stack import Stack
from seatrial.sim.net.tcp import RST
from seatrial.sim.sandbox import current
from seatrial.sim.shim import FIELDS, HOSTS, WORLD_US
from seatrial.sim.signals import Signals

if TYPE_CHECKING:
    from seatrial.sim.net.network import SimNetwork

T = TypeVar("T")

UPTIME_US: Final = 1_000_000_000  # the host's uptime at the start of the world
EXECUTOR_DELAY_US: Final = (50, 2_000)


class SimHost:
    """A simulated host, created and booted by `SimNetwork.add_host`.

    Attributes:
        incarnation: The number of times that it has been booted.
        is_up: Whether its process exists, paused or not.
        powered: Whether its kernel responds to the network.
        exit_code: The argument of `sys.exit`, if the program ended that way.
    """

    def __init__(
        self, network: SimNetwork, name: str, number: int, *, drift_ppm: int = 0, wall_offset_us: int = 0
    ) -> None:
        self.network, self.world = network, network.world
        self.name, self.number = name, number
        self.address = f"10.0.{number // 250}.{number % 250 + 1}"
        self.clock = HostClock(self.world, drift_ppm=drift_ppm, wall_offset_us=wall_offset_us, uptime_us=UPTIME_US)
        self.entropy = self.world.stream(f"entropy {name}")
        self._executor = self.world.stream(f"executor {name}")
        self.random = random.Random(self.entropy.integer(0, 1 << 52))
        self.incarnation = 0
        self.is_up = False
        self.is_paused = False
        self.powered = False
        self.exit_code: object = None
        self._wake_us: int | None = None
        self._planned: set[int] = set()  # the times of all queued wake-ups, including superseded ones
        self._busy_us = 0
        self._task_names = 0
        self.boot()

    def __repr__(self) -> str:
        return f"<SimHost {self.name} {self.address}>"

    # Lifecycle

    def boot(self) -> None:
        """Start the host after a crash, with a new event loop. Use `spawn` to run a program on it."""
        assert not self.is_up, f"{self.name} is already running"
        self.incarnation += 1
        self.is_up, self.is_paused = True, False
        self.exit_code = None
        self.loop = SimLoop(self)
        self.stack = Stack(self)
        self.signals = Signals(self)
        self._task_names = 0
        self._wake_us = None
        current.numbers[FIELDS + self.number % HOSTS] = self.entropy.integer(0, (1 << 62) - 1)
        if not self.powered:
            self.powered = True
            self.network.target_is_back(self)

    def crash(self, *, power: bool) -> None:
        """Stop the host immediately, without running any cleanup code.

        Args:
            power: If true, the whole host loses power and its peers are not notified. If false, only the process is
                killed and its connections are reset.
        """
        if not self.is_up:
            self.powered = self.powered and not power
            return
        self.is_up = self.is_paused = False
        self.powered = not power
        self._bury()
        for direction in self.network.directions_to(self):
            direction.close()
            direction.opposite.sender = None
            if not power:
                direction.opposite.send(RST)

    def pause(self) -> None:
        """Pause the process, like SIGSTOP. Its clock, kernel and connections keep running."""
        self.is_paused = True

    def resume(self) -> None:
        self.is_paused = False
        if self.is_up:
            self.arm()

    def _bury(self) -> None:
        """Keep the crashed tasks alive, because freeing them would run `finally` blocks that a crash does not run."""
        ends = [direction.receiver for direction in self.network.directions_to(self)]
        tasks = asyncio.all_tasks(self.loop)
        for task in tasks:
            program = task.get_coro()
            # An unstarted coroutine has no cleanup to run, and Python would warn about it when it is freed.
            if inspect.iscoroutine(program) and inspect.getcoroutinestate(program) == inspect.CORO_CREATED:
                program.close()
        self.network.graveyard.append((self.loop, tasks, ends, self.stack))

    # Programs

    def spawn(self, coroutine: Coroutine[Any, Any, Any], *, name: str | None = None) -> asyncio.Task[Any]:
        """Start a program on this host, which must be up.

        Args:
            coroutine: The program. If it raises, the exception is recorded in `SimNetwork.failures`.
            name: An optional task name.

        Returns:
            The task, which belongs to this host's loop.
        """
        assert self.is_up, f"{self.name} is not running; boot it first"
        task = self.loop.create_task(coroutine, name=name)
        task.add_done_callback(self.network.program_ended)
        return task

    async def run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine on this host and wait for it from another host.

        The result bypasses the network and arrives without delay, so this is for the code that directs the simulation,
        not for the programs under test. If this host crashes, the call never returns.

        Args:
            coroutine: The coroutine to run.

        Returns:
            The coroutine's result.

        Raises:
            Exception: Any exception that the coroutine raises.
        """
        waiting: asyncio.Future[T] = asyncio.get_running_loop().create_future()

        def done(task: asyncio.Task[T]) -> None:
            if waiting.done():
                return
            error = None if task.cancelled() else task.exception()
            if error is not None:
                waiting.set_exception(error)
            elif task.cancelled():
                waiting.cancel()
            else:
                waiting.set_result(task.result())

        self.loop.create_task(coroutine).add_done_callback(done)
        return await waiting

    def call(self, function: Callable[..., Any], *arguments: Any) -> None:
        """Schedule `function(*arguments)` to run on this host in its next loop iteration.

        Args:
            function: The function to call.
            arguments: Its positional arguments.
        """
        self.loop.call_soon(function, *arguments)

    def charge(self, duration_us: int) -> None:
        """Advance this host's time by `duration_us`, to model a blocking call or a slow computation.

        Only code that is running on this host may call it.

        Args:
            duration_us: The duration in microseconds.
        """
        assert current.host is self, f"{self.name} is not running"
        self.world.now_us += duration_us
        current.numbers[WORLD_US] = self.world.now_us

    def runs(self, loop: SimLoop) -> bool:
        """Return whether the host is up and `loop` is its current event loop."""
        return self.is_up and loop is self.loop

    def next_task_name(self) -> str:
        self._task_names += 1
        return f"Task-{self._task_names}"

    def executor_delay_us(self) -> int:
        return self._executor.integer(*EXECUTOR_DELAY_US)

    # Scheduling

    def wake(self) -> None:
        """Schedule the host to run at the current world time."""
        self._plan(self.world.now_us)

    def arm(self) -> None:
        """Schedule the host to run when its loop next has work."""
        due_us = self.loop.next_us()
        if due_us is not None:
            self._plan(due_us)

    def _plan(self, due_us: int) -> None:
        if due_us < self._busy_us:
            due_us = self._busy_us
        if self._wake_us is None or due_us < self._wake_us:
            self._wake_us = due_us
            if due_us not in self._planned:  # a superseded wake-up for this time is often still queued
                self._planned.add(due_us)
                self.world.at(due_us, self._woken, due_us)

    def _woken(self, planned_us: int) -> None:
        self._planned.discard(planned_us)
        if planned_us != self._wake_us:
            return  # superseded by another wake-up
        self._wake_us = None
        if not self.is_up or self.is_paused:
            return
        world, loop, network = self.world, self.loop, self.network
        start_us = world.now_us
        ran = 0
        current.enter(self, start_us)
        events._set_running_loop(loop)
        try:
            ran = loop.run_some()
        except SystemExit as stop:
            self.exit_code = stop.code
            self.crash(power=False)
        finally:
            events._set_running_loop(None)
            current.leave()
            self._busy_us, world.now_us = world.now_us, start_us
        network.callbacks += ran
        if network.callbacks >= network.collect_at:
            network.collect()
        if self.is_up and (due_us := loop.next_us()) is not None:
            self._plan(due_us)
