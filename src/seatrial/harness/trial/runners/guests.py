"""The processes that a Dask worker keeps between the trials of a command, so that each trial starts warm.

Invariant: a process serves only one command, because it has imported that command's files.
"""

from __future__ import annotations

import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from seatrial.harness.trial.runners.workers import Call, Lost, Result, Workers

IDLE_S: Final = 120.0  # A command that was killed cannot dismiss its processes.
POLL_S: Final = 0.5


class Guest:
    """A process and its directory."""

    def __init__(self, command: str) -> None:
        self.command = command
        self.is_dismissed = False
        self.expiry: threading.Timer | None = None  # while it is idle
        self._workers = Workers(forks=False)
        self._directory = tempfile.TemporaryDirectory(prefix="seatrial-repeat-")
        self.root = Path(self._directory.name)

    def result_of(self, call: Call[Result]) -> Result | Lost:
        self._workers.start(call)
        while not self.is_dismissed:
            if ended := self._workers.wait(POLL_S):
                result: Result | Lost = ended[1]
                return result
        self._workers.abandon()
        return Lost("its command has ended")

    def close(self) -> None:
        self._workers.close()
        self._directory.cleanup()


_guests: set[Guest] = set()
_lock = threading.RLock()


@contextmanager
def guest_of(command: str) -> Iterator[Guest]:
    """Lend an idle process of the command with this id, or a new one."""
    with _lock:
        idle = (guest for guest in _guests if guest.command == command and guest.expiry)
        guest = next(idle, None) or Guest(command)
        _guests.add(guest)
        if guest.expiry:
            guest.expiry.cancel()
        guest.expiry = None
    try:
        yield guest
    finally:
        with _lock:
            guest.expiry = threading.Timer(0 if guest.is_dismissed else IDLE_S, _close_if_idle, [guest])
            guest.expiry.daemon = True
            guest.expiry.start()


def dismiss_guests(command: str) -> None:
    """Stop the processes of a command, including those that are still in a trial."""
    with _lock:
        for guest in [guest for guest in _guests if guest.command == command]:
            guest.is_dismissed = True
            _close_if_idle(guest)


def _close_if_idle(guest: Guest) -> None:
    with _lock:
        if guest.expiry and guest in _guests:
            guest.expiry.cancel()
            _guests.remove(guest)
            guest.close()
