"""Tells the rounds of a run in plain sentences: which links worked, who led, and which writes each leader got."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from seatrial.harness.faults.rounds import PlayedRound, RoundOutcome, Sent, Shape
from seatrial.text.wording import node_names


def told_rounds(played: Sequence[PlayedRound], until_ns: float) -> tuple[str, ...]:
    """Return a numbered line for each round that had begun by a time."""
    begun = [one for one in played if one.outcome is not RoundOutcome.NOT_REACHED and one.time_ns <= until_ns]
    return tuple(f"{number}. {' '.join(_sentences(one))}" for number, one in enumerate(begun, start=1))


def _sentences(played: PlayedRound) -> Iterator[str]:
    stranded = played.stranded if played.stranded and played.stranded.count else None
    if stranded and stranded.node == played.pivot and not played.restarted:
        yield f"{_links(played)}, and send it {_writes(stranded)}."
    else:
        yield f"{_links(played)}."
        if played.restarted:
            yield f"Restart {node_names(played.restarted)}."
        if stranded:
            yield f"Send {_writes(stranded)} to node {stranded.node}."
    if stranded and stranded.acknowledged:
        yield (
            f"It acknowledges {stranded.acknowledged:,} of them."
            if stranded.count > 1
            else "It acknowledges the write."
        )
    if played.served is not None:
        yield _service(played, played.served)
    elif played.outcome is RoundOutcome.NO_LEADER:
        yield "No leader serves."
    if played.killed is not None:
        yield f"Kill node {played.killed}."
    if played.returned is not None:
        yield f"Start node {played.returned} again."
    if played.obstacle:
        yield f"({played.obstacle[0].upper()}{played.obstacle[1:]}.)"


def _links(played: PlayedRound) -> str:
    pivot = f"leader {played.pivot}" if played.pivot == played.leader_before else f"node {played.pivot}"
    if played.shape is Shape.SPLIT:
        companions = played.sides[0][1:]
        return f"Cut off {pivot} with {node_names(companions)}" if companions else f"Cut off {pivot}"
    if played.shape is Shape.STAR:
        return f"Cut all links except those of {pivot}"
    if played.shape is Shape.BRIDGE:
        left, right = map(node_names, played.sides)
        return f"Cut {left} off from {right}; both sides still reach {pivot}"
    return "Connect all nodes"


def _service(played: PlayedRound, sent: Sent) -> str:
    verb = "still leads" if sent.node == played.leader_before else "takes over"
    term = "" if played.term is None else f" in term {played.term}"
    delay = " while its messages overtake each other" if played.was_reordered else ""
    if not sent.count:
        return f"Node {sent.node} {verb}{term}."
    if not sent.acknowledged:
        return f"Node {sent.node} {verb}{term}, but does not acknowledge {_writes(sent)}{delay}."
    share = "" if sent.acknowledged == sent.count else f"{sent.acknowledged:,} of "
    return f"Node {sent.node} {verb}{term}, and acknowledges {share}{_writes(sent)}{delay}."


def _writes(sent: Sent) -> str:
    if sent.count == 1:
        return f"the write {sent.first_key}"
    return f"{sent.count:,} writes ({sent.first_key} to {sent.last_key})"
