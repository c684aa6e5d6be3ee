"""The rules for terms and votes, which need no value to be recognized."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import pairwise

from seatrial.fault_traits import Trait
from seatrial.harness.output.explain.life.copies import Syncs
from seatrial.harness.output.explain.life.events import Event, Kind, Observation
from seatrial.harness.output.explain.life.timeline import TIME, Election, Timeline
from seatrial.harness.output.report.life import Rule


def answers_to(election: Election, nodes: Sequence[int], timeline: Timeline) -> list[Event]:
    """Return each node's answer to a candidate, in order. The trace does not show whether it grants the vote.

    A voter stores its vote, so the first answer that follows a write is preferred.
    """
    answers = []
    begin_ns = campaign_ns(election, timeline)
    for node in set(nodes) - {election.node}:
        requests = timeline.between(node, Kind.RECEIVE, election.node, begin_ns, election.time_ns)
        pairs = [(one, answer) for one in requests if (answer := timeline.answer_to(one, election.time_ns))]
        pairs = [(request, answer) for request, answer in pairs if _may_count(answer, election, timeline)]
        stored = [pair for pair in pairs if timeline.events(node, Kind.WRITE, *map(TIME, pair))]
        answers += [answer for _, answer in (stored or pairs)[:1]]
    return sorted(answers, key=TIME)


def campaign_ns(election: Election, timeline: Timeline) -> int:
    """Return a time after the candidate's messages to its former leader: the middle of its longest silence."""
    received = timeline.with_peers(election.node, Kind.RECEIVE, end_ns=election.time_ns)
    silences = [pair for pair in pairwise(map(TIME, received)) if pair[1] > election.since_ns]
    begin_ns, end_ns = max(silences, key=lambda pair: pair[1] - pair[0], default=(0, 0))
    return max(election.since_ns, (begin_ns + end_ns) // 2)


def _may_count(answer: Event, election: Election, timeline: Timeline) -> bool:
    """Return false if the answer did not arrive in time, or if its node was still in an earlier term afterwards."""
    status = timeline.status_after(answer.node, answer.time_ns)
    if status and status.term is not None and status.term < (election.term or 0):
        return bool(timeline.events(answer.node, Kind.START, answer.time_ns, status.time_ns))
    return bool(timeline.between(election.node, Kind.RECEIVE, answer.node, answer.time_ns, election.time_ns))


def rival_of(election: Election, timeline: Timeline) -> Election | None:
    """Return the election of another node in the same term."""
    same_term = (other for other in timeline.elections if other.term is not None and other.term == election.term)
    return next((other for other in same_term if other.node != election.node), None)


def second_leader(one: Election, other: Election, nodes: Sequence[int], timeline: Timeline) -> Observation:
    """Name the node that took part in both elections of a term, preferably one that restarted between them."""
    first, second = sorted((one, other), key=TIME)
    text = f"node {first.node} and then node {second.node} became the leader of term {first.term}"
    earlier_ns = {event.node: event.time_ns for event in answers_to(first, nodes, timeline)}
    twice = [event for event in answers_to(second, nodes, timeline) if event.node in earlier_ns]
    for answer in twice:
        if timeline.events(answer.node, Kind.START, earlier_ns[answer.node], answer.time_ns):
            text += f"; node {answer.node} answered the first, restarted, and answered the second"
            return Observation(Rule.ONE_LEADER, answer.node, second.time_ns, text, answer)
    if twice:
        text += f"; node {twice[0].node} answered both"
        return Observation(Rule.ONE_LEADER, twice[0].node, second.time_ns, text, twice[0])
    return Observation(Rule.ONE_LEADER, second.node, second.time_ns, text)


def undone_write(node: int, begin_ns: int, end_ns: int, timeline: Timeline) -> Event | None:
    """Return the node's first write or rename within an interval that its next power failure undid."""
    changes = [
        event for kind in (Kind.WRITE, Kind.TRUNCATE, Kind.UNDO_RENAME) for event in timeline.events(node, kind, end_ns)
    ]
    undoings = [one for one in changes if not one.process and timeline.is_during(Trait.LOSES_UNSYNCED_DATA, one)]
    syncs = Syncs(timeline.events(node, Kind.SYNC))
    for write in timeline.events(node, Kind.WRITE, begin_ns, end_ns):
        synced_ns = syncs.time_of(write)
        if write.process and any(one.time_ns < synced_ns and _covers(one, write) for one in undoings):
            return write
    renamed = {one.channel for one in undoings if one.kind is Kind.UNDO_RENAME}
    return next((one for one in timeline.events(node, Kind.RENAME, begin_ns, end_ns) if one.channel in renamed), None)


def _covers(undoing: Event, write: Event) -> bool:
    if undoing.channel != write.channel or undoing.position >= write.position + len(write.data):
        return False
    return undoing.kind is not Kind.WRITE or write.position < undoing.position + len(undoing.data)


def describe_undone(event: Event) -> str:
    change = "a write" if event.kind is Kind.WRITE else "a rename"
    return f"before it had synced {change} to {event.name}, which a power failure then undid"


def forgotten_term(node: int, seen_ns: int, timeline: Timeline) -> Iterator[Observation]:
    """Explain the last status up to `seen_ns` in which the node's term is lower than before a restart."""
    terms = [(one.time_ns, one.term) for one in timeline.statuses(node, end_ns=seen_ns) if one.term is not None]
    falls = [(old, new) for old, new in pairwise(terms) if new[1] < old[1]]
    for (last_ns, term), (fallen_ns, lower) in falls[-1:]:
        starts = timeline.events(node, Kind.START, last_ns, fallen_ns)
        if not starts:
            return
        since_ns = max((time_ns for time_ns, one in terms if time_ns < last_ns and one < term), default=-(1 << 62))
        reported_ns = min(time_ns for time_ns, _ in terms if time_ns > since_ns)
        reported = f"node {node} reported term {term}"
        if undone := undone_write(node, since_ns, reported_ns, timeline):
            yield Observation(Rule.SYNC_TERM, node, reported_ns, f"{reported} {describe_undone(undone)}", undone)
        elif timeline.events(node, Kind.WRITE, since_ns, reported_ns) or timeline.events(node, Kind.MAP):
            text = f"{reported} and restarted with term {lower}, although its writes before that report were kept"
            yield Observation(Rule.SYNC_TERM, node, starts[0].time_ns, text, starts[0])
        else:
            text = f"{reported} before it wrote to its data directory in that term, and restarted with term {lower}"
            yield Observation(Rule.SYNC_TERM, node, max(0, since_ns), text)
