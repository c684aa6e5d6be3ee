"""The record of whether a fault took effect. It is set only when an effect has been observed."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

FOR_EVER_US: Final = 1 << 50  # a fault without a duration lasts until the fault phase ends


@dataclass
class FaultEvidence:
    kind: str
    bit: bool = False  # whether the fault took effect
