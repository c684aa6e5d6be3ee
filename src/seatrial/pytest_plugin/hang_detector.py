"""Detect a simulated test that is blocked on something real, such as a thread, a lock or a socket in C code.

Virtual time does not advance in that state, so the test's own deadline would never fire. Only blocked simulated code is
reported. Synchronous fixtures may sleep, and code that uses the CPU is not a hang.
"""

from __future__ import annotations

import os
import signal
from pathlib import Path
from typing import Final

import psutil

LOOK_EVERY_S: Final = 1.0
LOOKS: Final = 3  # consecutive checks that must find the process asleep
TELL: Final = signal.SIGUSR1  # makes the process dump its stack
SIMULATED: Final = "/seatrial/sim/loop.py"
REAL: Final = "threads, sockets and terminals need real processes: pytest --cluster-env=local"

BESIDE: Final = "a synchronous function cannot reach the simulated nodes; write `async def`"


def of_test(stack: str) -> str:
    """Return the test's own frames from a `faulthandler` dump, without those of the plugin and pytest."""
    lines = stack.splitlines()
    ours = [number for number, line in enumerate(lines) if "/seatrial/pytest_plugin/executors.py" in line]
    return "\n".join(line for line in lines[: ours[0] if ours else None] if line.startswith("  "))


class HangDetector:
    """Detects when the process `pid` hangs. `stacks` is the file to which that process dumps its stack on request."""

    def __init__(self, pid: int, stacks: Path) -> None:
        self._pid = pid
        self._stacks = stacks
        self._used_s = -1.0
        self._asleep = 0

    def poll(self) -> str | None:
        """Return the process's stack dump if it is blocked while running a simulation, or else None.

        Call this every `LOOK_EVERY_S` seconds.
        """
        try:
            used_s = self._used()
            self._asleep = self._asleep + 1 if used_s == self._used_s else 0
            self._used_s = used_s
            if self._asleep < LOOKS:
                return None
            said = self._stacks.read_text()
            if not said:  # the dump will be there by the next check
                os.kill(self._pid, TELL)
                return None
        except (psutil.Error, OSError):
            return None  # the process has exited
        if SIMULATED in said:
            return said
        self._stacks.write_text("")
        self._asleep = 0
        return None

    def _used(self) -> float:
        """Return a value that stays the same between calls while the process's main thread sleeps.

        The value is the thread's CPU time in seconds if it is asleep. Otherwise it is a negative number derived from
        that time, so that it differs from every reading taken during sleep.
        """
        process = psutil.Process(self._pid)
        used_s = next(one.user_time + one.system_time for one in process.threads() if one.id == self._pid)
        return float(used_s) if process.status() == psutil.STATUS_SLEEPING else -2.0 - used_s
