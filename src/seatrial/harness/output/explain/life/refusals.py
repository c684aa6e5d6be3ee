"""Decides whether a follower that did not store a write told its leader so. The protocol is not known."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from typing import Final

from seatrial.harness.output.explain.life.events import Event, Kind
from seatrial.harness.output.explain.life.timeline import Timeline

SAMPLES_MIN: Final = 3
SAMPLES_MAX: Final = 50
FIXED_SHARE: Final = 0.9  # A part of a message is fixed if this share of the samples agree on it.
PART: Final = re.compile(rb"\d+|.", re.DOTALL)  # A number in a text is one part, however many digits it has.


def is_refusal(answer: Event, timeline: Timeline) -> bool:
    """Return whether the node was in a later term than the leader, or did not answer as it did when it stored data."""
    own = timeline.status_before(answer.node, answer.time_ns)
    election = timeline.latest_election(answer.peer, answer.time_ns)
    if own and election and (own.term or 0) > (election.term or 0):
        return True
    acknowledgements = _earlier_acknowledgements(answer, timeline)
    return len(acknowledgements) >= SAMPLES_MIN and not _resembles(answer, acknowledgements)


def _earlier_acknowledgements(answer: Event, timeline: Timeline) -> list[Event]:
    """Return the node's latest answers to those messages of the same leader after which it wrote to a file."""
    found = []
    for write in timeline.events(answer.node, Kind.WRITE, end_ns=answer.time_ns)[-SAMPLES_MAX:]:
        received = timeline.with_peers(answer.node, Kind.RECEIVE, end_ns=write.time_ns)
        if received and received[-1].peer == answer.peer:
            sent = timeline.answer_to(received[-1], answer.time_ns)
            found += [sent] if sent and write.time_ns < sent.time_ns < answer.time_ns else []
    return list(dict.fromkeys(found))


def _resembles(message: Event, samples: Sequence[Event]) -> bool:
    """Return whether a message has the length of some samples, and all the parts that are fixed in those."""
    parts = PART.findall(message.data)
    alike = [others for sample in samples if len(others := PART.findall(sample.data)) == len(parts)]
    if len(alike) < SAMPLES_MIN:
        return bool(alike)
    for part, column in zip(parts, zip(*alike, strict=True), strict=True):
        ((usual, count),) = Counter(column).most_common(1)
        if part != usual and count >= FIXED_SHARE * len(alike):
            return False
    return True
