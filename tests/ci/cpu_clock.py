"""Measures the CPU time of this process and of all that it starts from now on."""

import ctypes
import os
import platform
import struct

PERF_EVENT_OPEN = {"x86_64": 298, "aarch64": 241}
SOFTWARE, TASK_CLOCK = 1, 1
INHERIT, EXCLUDE_KERNEL = 1 << 1, 1 << 5  # An ordinary user must set the second. The task clock ignores it.
CLOSE_ON_EXEC = 8
ATTRIBUTES = struct.Struct("IIQ24xQ16x")  # The type, size, config and flags of a `perf_event_attr`.


class CpuClock:
    """The kernel's task clock, which also counts daemons, running processes and the forks of a template.

    If the host denies it, `is_complete` is false, and only the children that were waited for are counted.
    """

    def __init__(self):
        attributes = ATTRIBUTES.pack(SOFTWARE, ATTRIBUTES.size, TASK_CLOCK, INHERIT | EXCLUDE_KERNEL)
        call = PERF_EVENT_OPEN.get(platform.machine())
        self._counter = ctypes.CDLL(None).syscall(call, attributes, 0, -1, -1, CLOSE_ON_EXEC) if call else -1
        self.is_complete = self._counter >= 0

    def seconds(self):
        if not self.is_complete:
            return sum(os.times()[:4])
        return struct.unpack("Q", os.read(self._counter, 8))[0] / 1e9
