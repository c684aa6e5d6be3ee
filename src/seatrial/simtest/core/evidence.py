"""The record of whether a fault took effect. It is set only when an effect has been observed."""

from __future__ import annotations

from typing import Final

FOR_EVER_US: Final = 1 << 50  # a fault without a duration lasts until the fault phase ends


class FaultEvidence:
    """One fault's kind, and whether it took effect."""

    __slots__ = ("bit", "kind")

    def __init__(self, kind: str) -> None:
        self.kind = kind
        self.bit = False
