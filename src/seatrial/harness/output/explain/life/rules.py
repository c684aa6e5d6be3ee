"""The rules that a replicated store must keep for one value, from its acknowledgement to a read.

Invariant: a sentence states only what the trace and the statuses show. A fact is a breach only if it can explain why
the read missed the value.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from itertools import pairwise

from seatrial.fault_traits import Trait
from seatrial.harness.output.explain.life.copies import Copy
from seatrial.harness.output.explain.life.events import Event, Kind, Observation
from seatrial.harness.output.explain.life.refusals import is_refusal
from seatrial.harness.output.explain.life.subjects import Subject
from seatrial.harness.output.explain.life.terms import answers_to, campaign_ns, rival_of, second_leader
from seatrial.harness.output.explain.life.timeline import TIME, Election, Timeline
from seatrial.harness.output.explain.life.traffic import Exchange
from seatrial.harness.output.report.life import Rule
from seatrial.text.wording import node_names


@dataclass(frozen=True, kw_only=True)
class Value:
    """One write, with its messages and its copies.

    Attributes:
        promise: The exchange in which a client learned of it, and `miss` the one in which a read missed it.
        promised_by: The leader's part of `promise`, if a follower forwarded that. `missed_by` is the same for `miss`.
        deliveries: The messages in which each node received it from another. A leader may send it repeatedly.
        replacements: The copies of the writes that may have overwritten it. A node with one may rightly drop it.
        successors: The copies of the writes to any key that were sent after a client had learned of this one.
        needs_majority: Whether a write is known to need a copy on most of `nodes`.
    """

    subject: Subject
    nodes: Sequence[int]
    timeline: Timeline
    promise: Exchange
    miss: Exchange
    promised_by: Exchange | None = None
    missed_by: Exchange | None = None
    copies: Sequence[Copy] = ()
    deliveries: Mapping[int, Sequence[Event]] = field(default_factory=dict)
    replacements: Sequence[Copy] = ()
    successors: Sequence[Copy] = ()
    needs_majority: bool = True

    @property
    def name(self) -> str:
        return self.subject.write.describe()

    @property
    def receipts(self) -> dict[int, Event]:
        return {node: events[0] for node, events in self.deliveries.items()}

    @property
    def leader(self) -> Exchange:
        return self.promised_by or self.promise

    @property
    def reader(self) -> Exchange:
        return self.missed_by or self.miss

    def describe_promise(self) -> str:
        verb = "acknowledged" if self.subject.promise.is_acknowledged_write else "answered a read with"
        through = f", after an exchange about the key with node {self.leader.node}," if self.promised_by else ""
        return f"node {self.promise.node}{through} {verb} {self.name}"

    def describe_miss(self) -> str:
        """Return a clause whose last subject is the reader."""
        text = f"node {self.miss.node} answered a read that missed {self.name}"
        return f"{text} after asking node {self.reader.node}, which replied" if self.missed_by else text

    def holders(self, time_ns: float) -> set[int]:
        return {copy.node for copy in self.copies if copy.exists(time_ns)}

    def writers(self, time_ns: float) -> set[int]:
        return {copy.node for copy in self.copies if copy.written.time_ns <= time_ns}

    def syncers(self, time_ns: float) -> set[int]:
        return {copy.node for copy in self.copies if copy.synced_ns <= time_ns}

    def first_write(self, node: int) -> Event | None:
        return min((copy.written for copy in self.copies if copy.node == node), key=TIME, default=None)

    def lacks(self, node: int, time_ns: float) -> bool:
        return not any(copy.node == node and copy.exists(time_ns) for copy in (*self.copies, *self.replacements))

    def is_enough(self, nodes: Collection[int]) -> bool:
        return 2 * len(nodes) > len(self.nodes) if self.needs_majority else bool(nodes)

    @cached_property
    def losses(self) -> list[Event]:
        """The events that left a node without a copy. Rewriting a file is none, unless the node restarts meanwhile."""
        losses = []
        for event in sorted(dict.fromkeys(copy.removed for copy in self.copies if copy.removed), key=TIME):
            starts = self.timeline.events(event.node, Kind.START, event.time_ns)
            needed_ns = min([self.miss.end_ns, *map(TIME, starts)])
            later = (copy for copy in self.copies if copy.node == event.node and copy.removed_ns > event.time_ns)
            if event.time_ns <= needed_ns and all(copy.written.time_ns > needed_ns for copy in later):
                losses.append(event)
        return losses

    @cached_property
    def elections_without(self) -> list[Election]:
        """The elections of nodes that lacked it, after it was sent. A status may show one only after the miss."""
        begun = [one for one in self.timeline.elections if one.since_ns < self.miss.end_ns]
        relevant = [one for one in begun if one.time_ns <= self.miss.end_ns or one.node == self.reader.node]
        later = [one for one in relevant if one.time_ns > self.subject.write.sent_ns]
        return [one for one in later if self.lacks(one.node, one.time_ns)]


def observe(value: Value) -> list[Observation]:
    """Return the facts about a value. Of several breaches, the earlier in the list explains the later."""
    afterwards = [
        *_removed(value),
        *_renamed_back(value),
        *_log_shortened(value),
        *_skipped(value),
        *_elected_without(value),
    ]
    return [
        *_acknowledged_early(value),
        *_acknowledged_by_outdated_leader(value),
        *sorted(afterwards, key=TIME),
        *_read(value),
    ]


def _only(nodes: Collection[int], value: Value) -> str:
    return f"only {node_names(sorted(nodes))} of {len(value.nodes)}" if nodes else "no node"


def _acknowledged_early(value: Value) -> Iterator[Observation]:
    time_ns, leader = value.promise.end_ns, value.leader
    synced, written = value.syncers(time_ns), value.writers(time_ns)
    if value.is_enough(synced):
        return
    lost_unsynced = [event.node for event in value.losses if _is_lost_unsynced(event, value)]
    deadline_ns = min([value.miss.end_ns, *(one.time_ns for one in value.elections_without if one.time_ns > time_ns)])
    # If enough copies were made in time and no power failure took them, the haste did no harm.
    is_breach = not value.is_enough(value.writers(deadline_ns) - set(lost_unsynced))
    caveat = "" if value.needs_majority else ", as far as the files can be read"
    promise = f"{value.describe_promise()} when {_only(synced, value)} had synced it"
    text = promise + caveat
    if unsynced := sorted(written - synced):
        text = f"{promise}; {node_names(unsynced)} had written it without a completed sync{caveat}"
    elif not written:
        text = f"{value.describe_promise()} when no node had written it to its data directory{caveat}"
    hasty = _hasty_answers(value)
    if leader.node in synced and value.is_enough({*synced, *hasty}):
        node = min(hasty, key=lambda node: (node not in lost_unsynced, hasty[node].time_ns))
        omitted = "syncing" if node in written else "storing"
        text = f"node {node} received {value.name} and answered node {leader.node} without {omitted} it; then {promise}"
        event = value.first_write(node) if node in written else hasty[node]
        yield Observation(Rule.SYNC, node, time_ns, text, event, is_breach)
    elif value.is_enough(written) and leader.node in unsynced:
        event = value.first_write(leader.node)
        yield Observation(Rule.SYNC, leader.node, time_ns, text, event, is_breach, leader.begin_ns)
    else:
        is_replicated = value.is_enough({leader.node, *synced, *hasty})
        rule = Rule.SYNC if is_replicated else Rule.REPLICATE
        # A read may miss a write that was not yet committed, even if its copies are made in time.
        yield Observation(rule, leader.node, time_ns, text, leader.response, is_breach or not is_replicated)


def _is_lost_unsynced(event: Event, value: Value) -> bool:
    return _is_power_failure(event, value) and event.node not in value.syncers(event.time_ns)


def _is_power_failure(event: Event, value: Value) -> bool:
    return not event.process and value.timeline.is_during(Trait.LOSES_UNSYNCED_DATA, event)


def _hasty_answers(value: Value) -> dict[int, Event]:
    """Return the messages to the leader from the nodes that had the write, but had not synced it in time."""
    leader, timeline = value.leader, value.timeline
    answers = {}
    for node in sorted(set(value.nodes) - value.syncers(value.promise.end_ns) - {leader.node}):
        written = value.first_write(node)
        received = [event for event in value.deliveries.get(node, ()) if event.peer == leader.node]
        sent = [timeline.answer_to(event, leader.end_ns) for event in received]
        if written and not received:
            sent = [*timeline.between(node, Kind.SEND, leader.node, written.time_ns, leader.end_ns)[:1]]
        answer = next((one for one in sent if one and (written or not is_refusal(one, timeline))), None)
        if answer and timeline.between(leader.node, Kind.RECEIVE, node, answer.time_ns, leader.end_ns):
            answers[node] = answer
    return answers


def _acknowledged_by_outdated_leader(value: Value) -> Iterator[Observation]:
    """Look for another leader that was elected without the write before its acknowledgement."""
    leader, timeline = value.leader, value.timeline
    tenure = timeline.latest_election(leader.node, leader.end_ns)
    if not tenure or (term := tenure.term) is None or not value.copies:
        return
    if rival := rival_of(tenure, timeline):
        yield second_leader(tenure, rival, value.nodes, timeline)
    stored_ns = min(copy.written.time_ns for copy in value.copies)
    winners = {one.node for one in value.elections_without if (one.term or 0) > term}
    for other in value.elections_without:
        if stored_ns < other.time_ns and (other.term or 0) < term and other.node in winners:
            text = (
                f"{value.describe_promise()} after node {other.node} had led term {other.term} without it; "
                f"it was first written before that, and node {leader.node} led term {term}"
            )
            yield Observation(Rule.COMMIT_OWN_TERM, leader.node, value.promise.end_ns, text, leader.response)
            break
    yield from _accepted_from_old_term(value)


def _accepted_from_old_term(value: Value) -> Iterator[Observation]:
    for node, receipt in value.receipts.items():
        written = value.first_write(node)
        if written is None or not receipt.time_ns <= written.time_ns <= value.promise.end_ns:
            continue
        own_term = max((one.term or 0 for one in value.timeline.statuses(node, end_ns=receipt.time_ns)), default=0)
        sender = value.timeline.status_after(receipt.peer, written.time_ns)
        if sender and sender.leader == sender.node and (sender.term or math.inf) < own_term:
            text = (
                f"node {node} had reported term {own_term}, but stored {value.name} from node {sender.node}, "
                f"the leader of term {sender.term}"
            )
            yield Observation(Rule.REJECT_OLD_TERM, node, written.time_ns, text, written)


def _follows_new_leader(value: Value, node: int, time_ns: int) -> bool:
    """Return whether the node may have dropped the write on the orders of a leader that never had it."""
    winners = [one for one in value.elections_without if one.node not in value.writers(one.time_ns)]
    return any(one.node != node and campaign_ns(one, value.timeline) < time_ns for one in winners)


def _removed(value: Value) -> Iterator[Observation]:
    for event in value.losses:
        node, time_ns = event.node, event.time_ns
        if event.process and not value.lacks(node, time_ns):
            continue
        is_needed = node == value.reader.node or not value.is_enough(value.holders(value.miss.end_ns))
        is_breach = is_needed and not _follows_new_leader(value, node, time_ns)
        copy = f"last copy of {value.name}"
        if event.process:
            verb = {Kind.WRITE: "overwriting a part of", Kind.TRUNCATE: "truncating"}.get(
                event.kind, "deleting or replacing"
            )
            text = f"node {node} removed its {copy} by {verb} {event.name}"
            if value.timeline.is_starting(node, time_ns):
                start = value.timeline.events(node, Kind.START, end_ns=time_ns)[-1]
                yield Observation(
                    Rule.RECOVER, node, time_ns, f"{text} as it restarted", event, is_needed, start.time_ns
                )
            else:
                yield Observation(Rule.KEEP, node, time_ns, text, event, is_breach)
        elif _is_power_failure(event, value) and node in value.syncers(time_ns):
            written = next(one.written for one in value.copies if one.removed is event)
            text = f"node {node} removed its synced copy of {value.name}, "
            text += f"and lost power before it synced the one in {event.name}"
            yield Observation(Rule.KEEP, node, time_ns, text, written, is_needed)
        else:
            cause = "a power failure" if _is_power_failure(event, value) else "a fault"
            text = f"{cause} took node {node}'s {copy}, which was in {event.name}"
            yield Observation(Rule.KEEP, node, time_ns, text, is_breach=False)


def _renamed_back(value: Value) -> Iterator[Observation]:
    """Look for a file with a node's only copy that a power failure has given its former name again."""
    timeline = value.timeline
    for node in value.nodes:
        for event in timeline.events(node, Kind.UNDO_RENAME, end_ns=value.miss.end_ns):
            files = {copy.written.channel for copy in value.copies if copy.node == node and copy.exists(event.time_ns)}
            if files == {event.channel}:
                text = (
                    f"node {node} had {value.name} only in {event.name}, and a power failure undid the rename of "
                    "that file, because its directory had not been synced"
                )
                rename = next(reversed(timeline.events(node, Kind.RENAME, end_ns=event.time_ns)), None)
                yield Observation(Rule.SYNC, node, event.time_ns, text, rename, not value.subject.returns)


def _log_shortened(value: Value) -> Iterator[Observation]:
    """Look for a log that lost entries although their bytes remain, as in a free page or before a cancelling record."""
    timeline = value.timeline
    firsts = {node: event for node in value.nodes if (event := value.first_write(node))}
    statuses = [timeline.status_after(node, event.time_ns) for node, event in firsts.items()]
    index_max = min((one.last_index for one in statuses if one and one.last_index), default=0)
    for node, written in firsts.items():
        for old, new in pairwise(timeline.statuses(node, written.time_ns, value.miss.end_ns)):
            if new.last_index is None or new.last_index >= min(old.last_index or 0, index_max):
                continue
            if node in value.holders(new.time_ns) and not _follows_new_leader(value, node, new.time_ns):
                start = next(iter(timeline.events(node, Kind.START, old.time_ns, new.time_ns)), None)
                text = (
                    f"node {node} had the bytes of {value.name} in its files, but its last index fell from "
                    f"{old.last_index:,} to {new.last_index:,}{' at a restart' if start else ''}"
                )
                rule, time_ns = (Rule.RECOVER, start.time_ns) if start else (Rule.KEEP, old.time_ns)
                yield Observation(rule, node, time_ns, text, start, not value.subject.returns)
            break


def _skipped(value: Value) -> Iterator[Observation]:
    """Look for a hole in the reader's files: it received the write, but stored only later ones."""
    node = value.reader.node
    receipt = value.receipts.get(node)
    if receipt is None or value.first_write(node) or not value.needs_majority:
        return
    later = [copy.written for copy in value.successors if copy.node == node]
    time_ns = min((event.time_ns for event in later if event.time_ns > receipt.time_ns), default=math.inf)
    # A leader without the write would explain the hole.
    campaigns_ns = [campaign_ns(one, value.timeline) for one in value.elections_without]
    if time_ns < min([value.miss.end_ns, *campaigns_ns]) and value.lacks(node, time_ns):
        text = f"node {node} received {value.name} and did not store it, although it stored later writes"
        yield Observation(Rule.SAME_WRITES, node, receipt.time_ns, text, receipt)


def _elected_without(value: Value) -> Iterator[Observation]:
    elections = value.elections_without if len(value.nodes) > 1 else []
    later = [one for one in elections if one.time_ns > value.promise.end_ns]
    for election in later[:1] or elections[-1:]:
        term = "" if election.term is None else f" of term {election.term}"
        text = f"node {election.node} became the leader{term} without a copy of {value.name}"
        answers = answers_to(election, value.nodes, value.timeline)
        informed = [event for event in answers if event.node in value.holders(event.time_ns)]
        others = {event.node for event in answers if event not in informed}
        if informed:
            text += f"; {node_names(sorted(event.node for event in informed))} had a copy and answered it"
        if others:
            text += f"; {node_names(sorted(others))} answered it and had none"
        # The votes of nodes without a copy are legal.
        has_legal_majority = value.is_enough({election.node, *others})
        explains_miss = election.node == value.reader.node or not value.subject.returns
        is_breach = explains_miss and not has_legal_majority
        if informed:
            yield Observation(Rule.ELECT, informed[0].node, election.time_ns, text, informed[0], is_breach)
        else:
            yield Observation(Rule.ELECT, election.node, election.time_ns, text, None, is_breach)


def read_without_contact(value: Value) -> Observation | None:
    """Return the fact that the reader did not both ask and hear another node. This needs no copies."""
    reader, timeline = value.reader, value.timeline
    if not any(timeline.with_peers(node, Kind.RECEIVE) for node in value.nodes):
        return None
    asked = timeline.with_peers(reader.node, Kind.SEND, reader.begin_ns, reader.end_ns)
    if asked and timeline.with_peers(reader.node, Kind.RECEIVE, asked[0].time_ns, reader.end_ns):
        return None
    text = f"{value.describe_miss()}, without a round trip to any other node"
    return Observation(Rule.CONFIRM_READ, reader.node, reader.end_ns, text, reader.response, value.subject.returns)


def _read(value: Value) -> Iterator[Observation]:
    reader, timeline = value.reader, value.timeline
    node, time_ns = reader.node, reader.end_ns
    alone = read_without_contact(value)
    held = [copy for copy in value.copies if copy.node == node and copy.exists(time_ns)]
    if not held:
        is_elsewhere = value.is_enough(value.holders(time_ns))
        is_breach = value.subject.returns or not value.holders(time_ns) <= value.subject.missed_on
        if any(one.node == node for one in value.elections_without) and not value.subject.returns:
            return
        if alone and is_elsewhere:
            yield alone._replace(is_breach=is_breach)
        elif is_elsewhere:
            text = f"{value.describe_miss()} when it had no copy, but {node_names(sorted(value.holders(time_ns)))} did"
            yield Observation(Rule.APPLY, node, time_ns, text, reader.response, is_breach)
        return
    written = min(held, key=lambda copy: copy.synced_ns).written
    text = f"{value.describe_miss()}, although it had written that value to {written.name}"
    text += f" at {written.time_ns / 1e9:.3f} s"
    starts = timeline.events(node, Kind.START, (value.first_write(node) or written).time_ns, time_ns)
    if starts and not value.subject.returns:
        text += f", and had restarted at {starts[-1].time_ns / 1e9:.3f} s"
        yield Observation(Rule.RECOVER, node, time_ns, text, starts[-1])
        return
    status = timeline.status_after(node, time_ns)
    facts = [Observation(Rule.APPLY, node, time_ns, text, reader.response), *filter(None, [alone])]
    # A leader may rightly read under a lease, but not before it has applied its log.
    yield from facts if status and status.leader == node else reversed(facts)
