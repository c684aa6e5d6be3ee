"""Notices when a simulated test waits for something real, which cannot come: a thread, a lock, a socket of C code.

Virtual time stands still meanwhile, so no deadline of the test's would ever end it.
Rule: only simulated code is never to wait.  Fixtures that are ordinary functions may sleep, and busy code is busy.
Knows nothing of pytest.
"""

from __future__ import annotations

import os
import signal
from pathlib import Path
from typing import Final

import psutil

LOOK_EVERY_S: Final = 1.0
LOOKS: Final = 3  # in a row that have to find it asleep
TELL: Final = signal.SIGUSR1  # has the process write where it is
SIMULATED: Final = "/seatrial/sim/loop.py"
REAL: Final = "threads, sockets and terminals need real processes: pytest --cluster-env=local"

BESIDE: Final = "an ordinary function runs beside the simulation, and reaches none of its nodes: write `async def`"


def of_test(stack: str) -> str:
    """Of what `faulthandler` wrote, most recent call first, what came after our own call of the test."""
    lines = stack.splitlines()
    ours = [number for number, line in enumerate(lines) if "/seatrial/pytest_plugin/executors.py" in line]
    return "\n".join(line for line in lines[: ours[0] if ours else None] if line.startswith("  "))


class Watch:
    """Of one process.  stacks: the file in which it writes where it is."""

    def __init__(self, pid: int, stacks: Path) -> None:
        self._pid = pid
        self._stacks = stacks
        self._used_s = -1.0
        self._asleep = 0

    def look(self) -> str | None:
        """Where the process waits, most recent call first, if it waits in vain; to be asked every LOOK_EVERY_S."""
        try:
            used_s = self._used()
            self._asleep = self._asleep + 1 if used_s == self._used_s else 0
            self._used_s = used_s
            if self._asleep < LOOKS:
                return None
            said = self._stacks.read_text()
            if not said:  # by the next look it will have told
                os.kill(self._pid, TELL)
                return None
        except (psutil.Error, OSError):
            return None  # it has ended
        if SIMULATED in said:
            return said
        self._stacks.write_text("")
        self._asleep = 0
        return None

    def _used(self) -> float:
        """The processor time of its main thread, and -1 times that while it runs."""
        process = psutil.Process(self._pid)
        used_s = next(one.user_time + one.system_time for one in process.threads() if one.id == self._pid)
        return float(used_s) if process.status() == psutil.STATUS_SLEEPING else -2.0 - used_s
