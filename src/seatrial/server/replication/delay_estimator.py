"""How late things come, learnt as TCP learns when to send again (RFC 6298): so late may be what is still coming.

A node that gets little of a busy machine takes longer for a loop turn than an election timeout.  Timeouts that did not
grow with that would have every leader replaced again and again, which is more work, and makes the node later still.
Rule: one long pause counts little, and is soon forgotten.  Knows nothing of clocks.
"""

from __future__ import annotations


class Lateness:
    """at_most_us: what took longer counts as that long."""

    __slots__ = ("_at_most_us", "_deviation_us", "_mean_us")

    def __init__(self, at_most_us: int) -> None:
        self._at_most_us = at_most_us
        self._mean_us = self._deviation_us = 0

    def note(self, took_us: int) -> None:
        took_us = min(max(took_us, 0), self._at_most_us)
        self._deviation_us += (abs(took_us - self._mean_us) - self._deviation_us) // 4
        self._mean_us += (took_us - self._mean_us) // 8

    @property
    def bound_us(self) -> int:
        """Hardly anything takes longer."""
        return min(self._mean_us + 4 * self._deviation_us, self._at_most_us)
