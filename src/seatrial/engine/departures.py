"""The calls that the engine did not carry out."""

from __future__ import annotations

from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class Departures:
    """System calls, with their options or flags, as `native/calls/departures.c` names them.

    Attributes:
        refused: Those that Linux would have carried out.
        absent: Those that also fail on some Linux hosts, so that a program must manage without them.
    """

    refused: list[str] = field(default_factory=list)
    absent: list[str] = field(default_factory=list)

    def describe(self) -> str:
        parts = []
        if self.refused:
            parts.append(f"the engine did not carry out {', '.join(self.refused)}, unlike --env local")
        if self.absent:
            parts.append(f"like some Linux hosts, the engine lacks {', '.join(self.absent)}")
        return "; ".join(parts)

    @property
    def with_fallback(self) -> list[str]:
        """The calls that the program would probably use on a real host, and had to do without."""
        return [*self.refused, *(call for call in self.absent if "io_uring" in call)]
