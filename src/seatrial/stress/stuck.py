"""Names the places at which the threads of a run were stuck."""

from __future__ import annotations

from collections.abc import Sequence

from seatrial.engine.explanation import Explanation
from seatrial.frames import Frame
from seatrial.stress.go_output import GO_MAIN
from seatrial.stress.result import Place, StuckThreads


def stuck_in(explanation: Explanation) -> tuple[StuckThreads, ...]:
    return tuple(
        StuckThreads(count=one.count, waits_for=one.waits_for or one.call, frames=_places_of(one.frames))
        for one in explanation.stuck
        if not any(frame.file.endswith(GO_MAIN) for frame in one.frames[:1])
    )


def _places_of(frames: Sequence[Frame]) -> tuple[Place, ...]:
    """Beside frames with source lines, the others are a runtime's."""
    return tuple(map(place_at, [frame for frame in frames if frame.line] or frames))


def place_at(frame: Frame) -> Place:
    return Place(frame.file, int(frame.line or 0), frame.function)
