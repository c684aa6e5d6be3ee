"""The clocks of a simulated host: a monotonic clock with its own rate, and a wall clock that can jump.

Invariant: both depend only on world time (the simulation's true time), and no fault makes the monotonic clock go
backwards.
"""

from __future__ import annotations

from typing import Final, TypeAlias

from seatrial.sim.world import World

MILLION: Final = 1_000_000
# The clock's parameters for the C shim: the world time at which this rate started, the clock's reading then, the drift,
# and the wall clock's offset from the monotonic clock.
Rate: TypeAlias = tuple[int, int, int, int]
WALL_EPOCH_MS: Final = 1_700_000_000_000  # the wall-clock time at the start of a run


class HostClock:
    """The monotonic and wall clocks of a simulated host, derived from the simulation's true time (world time).

    Attributes:
        drift_ppm: How much faster than world time the clock runs, in parts per million. Negative is slower.
        wall_offset_us: The wall clock's error.
        uptime_us: The monotonic clock's value when the simulation starts. Real programs assume that it is not 0.
        drifts: If false, `now_us()` is simply world time plus the constant `ahead_us`. Hot paths may then compute that
            sum themselves.
        rate: The offsets and drift from which both clocks are computed. Every change creates a new object, so a change
            can be detected by identity.
    """

    __slots__ = (
        "_local_us",
        "_since_us",
        "_wall_offset_us",
        "_world",
        "ahead_us",
        "drift_ppm",
        "drifts",
        "rate",
        "uptime_us",
    )

    def __init__(self, world: World, *, drift_ppm: int = 0, wall_offset_us: int = 0, uptime_us: int = 0) -> None:
        self._world = world
        self._since_us = world.now_us
        self._local_us = world.now_us + uptime_us
        self.drift_ppm = drift_ppm
        self.drifts = drift_ppm != 0
        self.ahead_us = uptime_us
        self._wall_offset_us = wall_offset_us
        self.uptime_us = uptime_us
        self._settle()

    def _settle(self) -> None:
        self.rate: Rate = (
            self._since_us,
            self._local_us,
            self.drift_ppm,
            WALL_EPOCH_MS * 1000 - self.uptime_us + self._wall_offset_us,
        )

    @property
    def wall_offset_us(self) -> int:
        return self._wall_offset_us

    @wall_offset_us.setter
    def wall_offset_us(self, offset_us: int) -> None:
        self._wall_offset_us = offset_us
        self._settle()

    def now_us(self) -> int:
        elapsed = self._world.now_us - self._since_us
        return self._local_us + elapsed + elapsed * self.drift_ppm // MILLION

    def wall_ms(self) -> int:
        return WALL_EPOCH_MS + (self.now_us() - self.uptime_us + self.wall_offset_us) // 1000

    def wall_us(self) -> int:
        """Return the wall-clock time in microseconds."""
        return WALL_EPOCH_MS * 1000 + self.now_us() - self.uptime_us + self.wall_offset_us

    def world_time(self, local_us: int) -> int:
        """Return the world time, rounded up, at which `now_us` reaches `local_us` at the current rate."""
        ahead = local_us - self._local_us
        return self._since_us - (-ahead * MILLION // (MILLION + self.drift_ppm))

    def set_drift(self, drift_ppm: int) -> None:
        """Change the clock's rate. Timers set at the old rate fire early or late, as on a real host."""
        self._local_us = self.now_us()
        self._since_us = self._world.now_us
        self.drift_ppm = drift_ppm
        self.drifts = drift_ppm != 0
        self.ahead_us = self._local_us - self._since_us
        self._settle()

    def jump_wall(self, by_us: int) -> None:
        """Move the wall clock forward, or backward if `by_us` is negative."""
        self.wall_offset_us += by_us
