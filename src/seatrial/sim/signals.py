"""Signal handlers and signal delivery for a simulated process.

Handlers are never installed in the real process. A signal without a handler kills the simulated process, as SIGTERM and
SIGINT would. For SIGKILL use `SimHost.crash(power=False)`, and for SIGSTOP and SIGCONT use `pause` and `resume`.
"""

from __future__ import annotations

import signal
from collections.abc import Callable
from typing import Any, Protocol


class Receiver(Protocol):
    """The simulated process that signals are delivered to."""

    def call(self, function: Callable[..., object], /, *arguments: Any) -> object: ...

    def crash(self, *, power: bool) -> None: ...


class Signals:
    """The signal handlers that a simulated host's process has installed since it last started.

    This covers both `signal.signal` and `loop.add_signal_handler`.
    """

    def __init__(self, host: Receiver) -> None:
        self._host = host
        self._installed: dict[int, Any] = {}
        self._on_loop: dict[int, Callable[[], object]] = {}

    def install(self, number: int, handler: Any) -> Any:
        """Install a handler and return the previous one, like `signal.signal`."""
        before = self.installed(number)
        self._installed[int(number)] = handler
        return before

    def installed(self, number: int) -> Any:
        return self._installed.get(int(number), signal.SIG_DFL)

    def on_loop(self, number: int, callback: Callable[[], object]) -> None:
        self._on_loop[int(number)] = callback

    def remove(self, number: int) -> bool:
        return self._on_loop.pop(int(number), None) is not None

    def send(self, number: int) -> None:
        """Deliver a signal, like `kill -NUMBER`. Without a handler, the process is killed."""
        on_loop, handler = self._on_loop.get(int(number)), self.installed(number)
        if on_loop is not None:
            on_loop()
        elif callable(handler):
            self._host.call(handler, int(number), None)
        elif handler is not signal.SIG_IGN:
            self._host.crash(power=False)
