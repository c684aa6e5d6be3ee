"""Tells the rounds of a run in plain sentences: which links worked, who led, and which writes each leader got."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from itertools import pairwise

from seatrial.harness.faults.rounds import PlayedRound, RoundOutcome, Sent, Shape
from seatrial.text.wording import node_names, plural


def told_rounds(
    played: Sequence[PlayedRound], until_ns: float, healed_ns: float = math.inf, ending: Sequence[str] = ()
) -> tuple[str, ...]:
    """Return a numbered line for each round that had begun by a time, and one for the last heal if it came before.

    `ending` describes the faults that followed the rounds without a heal.
    """
    begun = [one for one in played if one.outcome is not RoundOutcome.NOT_REACHED and one.time_ns <= until_ns]
    start = PlayedRound(outcome=RoundOutcome.TOOK_PLACE)
    lines = [" ".join(_sentences(one, previous)) for previous, one in pairwise([start, *begun])]
    if begun and ending:
        lines += [f"{text[0].upper()}{text[1:]}." for text in ending]
    elif begun and begun[-1].shape is not Shape.HEALED and healed_ns < until_ns:
        lines.append("Connect all nodes.")
    return tuple(f"{number}. {line or 'Wait.'}" for number, line in enumerate(lines, start=1))


def _sentences(played: PlayedRound, previous: PlayedRound) -> Iterator[str]:
    if played.shape is Shape.SPLIT and previous.shape is Shape.SPLIT:
        rejoined = sorted(set(previous.sides[0]) - set(played.sides[0]))
        yield from [f"Reconnect {node_names(rejoined)}."] if rejoined else ()
    stranded = played.stranded if played.stranded and played.stranded.count else None
    if stranded and stranded.node == played.pivot and not played.restarted:
        yield f"{_links(played)}, and send it {_writes(stranded)}."
    else:
        if played.shape is not Shape.HEALED or previous.shape is not Shape.HEALED:
            yield f"{_links(played)}."
        if played.restarted:
            yield f"Restart {node_names(played.restarted)}."
        if stranded:
            yield f"Send {_writes(stranded)} to node {stranded.node}."
    if stranded and played.acknowledged_at_once:
        yield f"It acknowledges {plural(played.acknowledged_at_once, 'write')} while it is cut off."
    elif stranded and stranded.acknowledged:
        yield f"It acknowledges {plural(stranded.acknowledged, 'write')} only after this step."
    if played.membership and (played.removed or played.added):
        change = f"Remove node {played.removed}" if played.removed else f"Empty node {played.added} and add it"
        yield f"{change} ({played.membership.describe()})."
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
