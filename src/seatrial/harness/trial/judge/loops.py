"""Turns the loops that the engine has seen (`engine/native/threads/loops.c`) into anomalies.

Invariant: only a loop that provably makes no progress counts. A program that computes changes its state, and one that
waits for a fault to end stops looping afterwards.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from seatrial.checkers.base import Anomaly, Validity, Verdict
from seatrial.engine.coverage import Block
from seatrial.engine.loops import Loop

ENDLESS_LOOP: Final = "endless-loop"
CHECKER: Final = "loops"
SPINNING: Final = "spins without a system call"  # the error of a signature
DURATION_NS_MIN: Final = 2_000_000_000
AFTER_FAULTS_NS_MIN: Final = 500_000_000


class Place(NamedTuple):
    """The function of a block, or else its address, and a description with the line."""

    function: str
    text: str
    is_foreign: bool = False  # whether the line is a library's
    file: str = ""  # if the program has debug information
    is_runtime: bool = False  # whether the function is the C library's, or in Go's standard library


def endless(loops: Sequence[Loop], healed_ns: int) -> list[Loop]:
    """Return the loops that have lasted long, and have outlived the last fault, which ended at `healed_ns`."""
    lasting = [loop for loop in loops if loop.seen_ns - loop.began_ns >= DURATION_NS_MIN]
    return [loop for loop in lasting if loop.seen_ns >= healed_ns + AFTER_FAULTS_NS_MIN]


def verdict_of_loops(loops: Sequence[Loop], places: Mapping[Block, Place], origin_ns: int) -> Verdict:
    """Report each loop once. `origin_ns` is the engine's time at which the history begins."""
    distinct = {(loop.node, loop.block, loop.call): loop for loop in loops}
    anomalies = [_anomaly_of(loop, loop.block and places[loop.block], origin_ns) for loop in distinct.values()]
    return Verdict(checker=CHECKER, validity=Validity.INVALID, anomalies=tuple(anomalies))


def _anomaly_of(loop: Loop, place: Place | None, origin_ns: int) -> Anomaly:
    error = f"repeats a {loop.call} that fails, without waiting" if loop.call else SPINNING
    where = f" in {place.text}" if place else ""
    seconds = (loop.seen_ns - loop.began_ns) / 1e9
    return Anomaly(
        name=ENDLESS_LOOP,
        message=f"node {loop.node} loops{where}: it {error}, and had done so for {seconds:.1f} s when the run ended",
        node=loop.node,
        time_ns=max(0, loop.began_ns - origin_ns),
        detail={"error": error, "place": place.function if place else ""},
    )
