"""Lets a test on a real cluster use one event loop from both async and synchronous code.

While a coroutine of the test runs, the loop runs in the test's thread, as in any program. While a synchronous function
runs, the loop moves to a helper thread, so that background work such as sending records continues.

Invariant: the helper thread lives as long as the loop. A node's process may have been started from that thread, and the
kernel kills the node when that thread exits (`die_with_parent`).
"""

from __future__ import annotations

import asyncio
import functools
import inspect
from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager, suppress
from dataclasses import dataclass
from queue import SimpleQueue
from threading import Event, Thread
from typing import Any

from seatrial.harness.faults.base import Injection
from seatrial.harness.scripted.errors import CheckFailed
from seatrial.lifetimes.cancellation import Runner

OURS = ("seatrial.scenario.", "seatrial.applications.", "seatrial.harness.scripted.")
WAKE_UP_S = 0.5


class TestLoop:
    """A test's event loop. Call `close` from the thread that created it."""

    __test__ = False

    def __init__(self) -> None:
        self._runner = Runner()
        self._thread: Thread | None = None
        # Each event makes the helper thread run the loop once more. None stops the thread.
        self._turns: SimpleQueue[Event | None] = SimpleQueue()
        self._turn: Event | None = None
        self._wake_up()

    def _wake_up(self) -> None:
        """Keep the loop from sleeping long, because Python handles a signal only when the main thread runs.

        A Ctrl-C that arrives just before the loop sleeps, or at another thread, does not end the sleep.
        """
        self._runner.loop.call_later(WAKE_UP_S, self._wake_up)

    def run(self, coroutine: Coroutine[Any, Any, Any]) -> Any:
        """Run a coroutine in the calling thread."""
        self._stand_still()
        return self._runner.run(coroutine)

    def go_on(self) -> None:
        """Run the event loop in a background thread and return immediately.

        The next call of `run` moves the loop back to the calling thread.
        """
        if self._thread is None:
            self._thread = Thread(target=self._take_turns, args=[self._runner.loop], name="cluster", daemon=True)
            self._thread.start()
        if self._turn is None:
            self._turn = Event()
            self._turns.put(self._turn)

    def _take_turns(self, loop: asyncio.AbstractEventLoop) -> None:
        while turn := self._turns.get():
            # If a task raises one of these, the loop stops, but the thread must stay alive.
            with suppress(SystemExit, KeyboardInterrupt):
                loop.run_forever()
            turn.set()

    def call(self, coroutine: Coroutine[Any, Any, Any]) -> Any:
        """Run a coroutine from a synchronous function, in any thread."""
        __tracebackhide__ = True
        self.go_on()
        try:
            return asyncio.run_coroutine_threadsafe(coroutine, self._runner.loop).result()
        except CheckFailed as failed:
            raise failed.with_traceback(None) from None  # the traceback adds nothing to a verdict

    def _stand_still(self) -> None:
        if self._turn is not None:
            loop = self._runner.loop
            loop.call_soon_threadsafe(loop.stop)
            self._turn.wait()
            self._turn = None

    def close(self) -> None:
        self._stand_still()
        self._runner.close()
        if self._thread is not None:
            self._turns.put(None)
            self._thread.join()


Call = Callable[[Coroutine[Any, Any, Any]], Any]


class WithoutAwait:
    """A proxy that lets synchronous code call coroutine methods without `await`.

    For example, `cluster.kill(1)` and `with cluster.isolate(1):` work directly. Inside a coroutine, the proxy returns
    the original attributes.
    """

    def __init__(self, inner: Any, call: Call) -> None:
        vars(self).update(_inner=inner, _call=call)

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._inner, name)
        if asyncio._get_running_loop() is not None:
            return found
        if not callable(found):
            return self._wrap(found)

        @functools.wraps(found)
        def called(*arguments: Any, **named: Any) -> Any:
            __tracebackhide__ = True
            return self._wrap(found(*arguments, **named))

        return called

    def __setattr__(self, name: str, value: Any) -> None:
        setattr(self._inner, name, value)

    def __repr__(self) -> str:
        return repr(self._inner)

    def __dir__(self) -> list[str]:
        return dir(self._inner)

    def _wrap(self, value: Any) -> Any:
        __tracebackhide__ = True
        if inspect.iscoroutine(value):
            value = self._call(value)
        if isinstance(value, AbstractAsyncContextManager):
            return _Entered(value, self._call)
        is_client = type(value).__module__.startswith(OURS) and any(map(inspect.iscoroutinefunction, _methods(value)))
        return WithoutAwait(value, self._call) if is_client else value


def _methods(value: Any) -> list[Any]:
    return [method for kind in type(value).__mro__ for method in vars(kind).values()]


@dataclass(frozen=True)
class _Entered:
    """An adapter that lets `with` use an async context manager."""

    context: AbstractAsyncContextManager[Any]
    call: Call

    def __enter__(self) -> Any:
        entered = self.call(self.context.__aenter__())
        is_ours = type(entered).__module__.startswith(OURS)
        is_filter = isinstance(entered, Injection) and entered._is_filter
        return WithoutAwait(entered, self.call) if is_ours or is_filter else entered

    def __exit__(self, *raised: Any) -> Any:
        __tracebackhide__ = True
        return self.call(self.context.__aexit__(*raised))
