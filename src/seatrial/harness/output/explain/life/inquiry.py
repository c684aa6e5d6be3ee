"""Decides what to trace for a problem, and turns the trace into the life of a value.

Invariant: a fact about copies is stated only if it holds both with and without the places that only may hold the value.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Final, NamedTuple

from seatrial.checkers.problems import LOSSES
from seatrial.checkers.recovery_audit import INVISIBLE_WRITE, AuditRecord
from seatrial.fault_traits import Trait
from seatrial.harness.output.explain.divergence import REPLICA_DIVERGENCE
from seatrial.harness.output.explain.life import terms
from seatrial.harness.output.explain.life.copies import Copy, Disks
from seatrial.harness.output.explain.life.events import CannotFollow, Event, Kind, Observation, Write
from seatrial.harness.output.explain.life.mentions import Keys
from seatrial.harness.output.explain.life.rules import Value, observe, read_without_contact
from seatrial.harness.output.explain.life.subjects import Registers, Subject
from seatrial.harness.output.explain.life.timeline import TIME, Timeline
from seatrial.harness.output.explain.life.traffic import Exchange, deliveries_of, exchange_of, forwarded
from seatrial.harness.output.explain.sentence import NONLINEARIZABLE
from seatrial.harness.output.explain.timing import FaultSpan
from seatrial.harness.output.report.life import Fact, Life, Mark, Rule, Stage
from seatrial.harness.output.report.summary import Story
from seatrial.history import History, StatusSample
from seatrial.text.wording import node_names

EARLIER_WRITES: Final = 100  # The trace also has this many writes before the followed one, which show the layouts.
FIRST_WRITES: Final = 20  # If there are fewer before the problem, it continues until it has this many.
BEFORE_NS: Final = 2_000_000_000  # It begins at least this much earlier, for the sake of elections.
AFTER_NS: Final = 500_000_000
BUFFERED_NS: Final = 1_000_000_000  # A write that is acknowledged this soon before a fault may never reach a file.
RECOGNIZED_SHARE_MIN: Final = 0.9
HANDLING_NS: Final = 50_000_000  # A node is taken to act on the last message that it received within this time.
LOWER_TERM: Final = "term-went-back"
TWO_LEADERS: Final = "two-leaders-in-one-term"
NO_OLDER_VALUE: Final = "no read of its key returned a value that is known to be outdated"

Tracer = Callable[[float, int], Sequence[Event]]  # It returns the events between two times.


class Outcome(NamedTuple):
    """A life without stacks, and the event of its broken rule."""

    life: Life
    event: Event | None = None


def may_have_life(story: Story) -> bool:
    """Return whether a story may be about a value or a term."""
    return story.op is not None or story.signature.anomaly in (
        INVISIBLE_WRITE,
        REPLICA_DIVERGENCE,
        LOWER_TERM,
        TWO_LEADERS,
    )


@dataclass(frozen=True, kw_only=True)
class Inquiry:
    """The records of a run, and the means to trace it."""

    history: History
    statuses: Sequence[StatusSample]
    faults: Sequence[FaultSpan]
    nodes: Sequence[int]
    trace: Tracer
    is_sharded: bool = False
    audit: AuditRecord | None = None

    @cached_property
    def _registers(self) -> Registers:
        return Registers(self.history)

    @cached_property
    def _keys(self) -> Keys:
        return Keys(write.key for write in self._registers.operations)

    def explain(self, story: Story) -> Outcome | None:
        """Return None if the story is about neither a value nor a term."""
        try:
            if story.signature.anomaly == INVISIBLE_WRITE and self.audit:
                return self._of_audit(self.audit)
            if story.op is not None:
                return self._of_operation(story)
            if story.harm_ns is not None:
                return self._of_status(story, story.harm_ns)
        except CannotFollow as reason:
            return Outcome(Life(limits=(f"the value was not followed, because {reason}",)))
        return None

    def _of_operation(self, story: Story) -> Outcome | None:
        cited = next(op for op in self.history if op.index == story.op)
        if subject := self._registers.subject_of(cited):
            return self.follow(subject)
        if story.signature.anomaly in (*LOSSES, NONLINEARIZABLE) and self._registers.reads[cited.key]:
            raise CannotFollow(NO_OLDER_VALUE)
        if story.signature.anomaly in LOSSES:
            raise CannotFollow("only numbers in registers can be recognized")
        return None

    def _of_audit(self, audit: AuditRecord) -> Outcome:
        """Follow a write that was sent after the history had ended."""
        events = list(self.history)
        first, clients = len(events), 1 + max((op.client for op in events), default=0)
        events += [replace(op, index=first + op.index, client=clients + op.client) for op in audit.events]
        whole, stale = replace(self, history=History(events)), audit.stale_reads[0]
        for subject in Registers(whole.history).subjects(stale.key):
            if subject.write.value == stale.written:
                return whole.follow(subject)
        raise CannotFollow(NO_OLDER_VALUE)

    def _of_status(self, story: Story, seen_ns: int) -> Outcome | None:
        anomaly = story.signature.anomaly
        if anomaly == LOWER_TERM and story.node is not None:
            _, timeline = self._traced(-math.inf, seen_ns)
            return _outcome(list(terms.forgotten_term(story.node, seen_ns, timeline)), timeline)
        if anomaly == TWO_LEADERS:
            _, timeline = self._traced(-math.inf, seen_ns)
            pairs = [(one, rival) for one in timeline.elections if (rival := terms.rival_of(one, timeline))]
            return _outcome([terms.second_leader(*pair, self.nodes, timeline) for pair in pairs[:1]], timeline)
        if anomaly == REPLICA_DIVERGENCE and story.node is not None and self._registers.operations:
            return self._of_divergence(story.node, story.onset_ns or 0, seen_ns)
        return None

    def _traced(self, begin_ns: float, end_ns: int) -> tuple[Sequence[Event], Timeline]:
        events = self.trace(begin_ns, end_ns + AFTER_NS)
        if any(event.kind is Kind.OVERFLOW for event in events):
            raise CannotFollow("the nodes sent and stored more than 256 MiB")
        statuses = [sample for sample in self.statuses if sample.time_ns <= end_ns + AFTER_NS]
        return events, Timeline(events, statuses, self.faults)

    def _interval(self, begin_ns: int, end_ns: int) -> tuple[int, int]:
        """Extend an interval, so that its trace has enough writes to learn from."""
        times_ns = sorted(write.sent_ns for write in self._registers.acknowledged)
        earlier_ns = [time_ns for time_ns in times_ns if time_ns < begin_ns]
        return min([begin_ns - BEFORE_NS, *earlier_ns[-EARLIER_WRITES:]]), max([end_ns, *times_ns[:FIRST_WRITES]])

    def follow(self, subject: Subject) -> Outcome:
        """Return the life of a write. Raises CannotFollow."""
        write, keys = subject.write, self._keys
        begin_ns, end_ns = self._interval(write.sent_ns, subject.miss.response.time_ns)
        events, timeline = self._traced(begin_ns, end_ns)
        promise, miss = (exchange_of(one, self.nodes, timeline, keys) for one in (subject.promise, subject.miss))
        if promise is None or miss is None:
            raise CannotFollow("the client does not say which node answered it")
        value = Value(
            subject=subject,
            nodes=self.nodes,
            timeline=timeline,
            promise=promise,
            miss=miss,
            promised_by=forwarded(promise, write.key, timeline, keys),
            missed_by=self._source_of_miss(subject, forwarded(miss, write.key, timeline, keys)),
            deliveries=deliveries_of(
                (one for one in events if one.time_ns <= end_ns), keys, self._registers.operations, write
            ),
        )
        try:
            disks = self._legible_disks(events, begin_ns, end_ns)
        except CannotFollow as reason:
            limits = [f"the copies of {value.name} cannot be seen, because {reason}"]
            return _outcome(list(_without_copies(value)), timeline, value.name, _marks(value), limits)
        return self._with_copies(value, disks)

    def _source_of_miss(self, subject: Subject, asked: Exchange | None) -> Exchange | None:
        """Return the exchange on the leader, unless that had the value. A follower may only ask it for permission."""
        reads = self._registers.reads[subject.write.key]
        right = [read for read in reads if read.response.value == subject.write.value]
        on_leader = [read for read in right if asked and read.node == asked.node]
        if not on_leader:
            return asked
        has_recovered = any(read.node == subject.miss.node for read in right)
        return asked if has_recovered and on_leader[0].response.index > subject.miss.response.index else None

    def _legible_disks(self, events: Sequence[Event], begin_ns: float, end_ns: int) -> Disks:
        """Raises CannotFollow unless nearly all writes are recognized. Only then does an absence count."""
        last_ns = max(op.time_ns for op in self.history)  # Later checks write values that the history lacks.
        disks = Disks(
            [one for one in events if one.time_ns <= last_ns or one.kind is not Kind.WRITE],
            self._keys,
            self._registers.operations,
        )
        if disks.mapped:
            raise CannotFollow(f"node {disks.mapped.node} writes {disks.mapped.name} through a memory mapping")
        sent = [write for write in self._registers.acknowledged if begin_ns <= write.sent_ns]
        traced = [write for write in sent if self._registers.operations[write].response.time_ns <= end_ns]
        unseen = [write for write in traced if not disks.is_recognized(write)]
        seen = len(traced) - len(unseen)
        unexcused = sum(not self._may_be_unwritten(write) for write in unseen)
        if not seen or seen < RECOGNIZED_SHARE_MIN * (seen + unexcused):
            raise CannotFollow(
                f"{seen:,} of {len(traced):,} acknowledged writes were recognized in the data directories, "
                "which may be compressed or encrypted"
            )
        return disks

    def _may_be_unwritten(self, write: Write) -> bool:
        """Return whether a write was lost, or was overwritten shortly before a crash."""
        reads = self._registers.reads[write.key]
        if reads and reads[-1].response.value == write.value:
            return False
        return any(span.is_crash and span.overlaps(write.sent_ns, write.sent_ns + BUFFERED_NS) for span in self.faults)

    def _with_copies(self, value: Value, disks: Disks) -> Outcome:
        write = value.subject.write
        later = [other for other in self._registers.acknowledged if other.sent_ns > value.promise.end_ns]
        limits = list(self._quorum_limits(value, disks))
        value = replace(
            value,
            copies=disks.certain(write),
            replacements=self._replacements(write, disks),
            successors=[copy for other in later for copy in disks.certain(other)],
            needs_majority=not limits,
        )
        doubtful = disks.doubtful(write)
        for node, received_ns in _received_ns(value).items():
            synced_ns = [copy.synced_ns for copy in value.copies if copy.node == node]
            doubtful += disks.unrecognized(write, node, received_ns, min([received_ns + HANDLING_NS, *synced_ns]))
        if self._serves_removed_values(value, disks):
            doubtful += [replace(copy, removed=None) for copy in value.copies if copy.removed and copy.removed.process]
        observed = observe(value)
        confirmed = {(one.text, one.is_breach) for one in observe(replace(value, copies=[*value.copies, *doubtful]))}
        facts = [one for one in observed if (one.text, one.is_breach) in confirmed]
        first_breach = next((one for one in observed if one.is_breach), None)
        if first_breach and first_breach not in facts:  # The later facts may be only its consequences.
            facts = [
                *_without_copies(value),
                *(one._replace(is_breach=False) for one in facts if one.rule is not Rule.CONFIRM_READ),
            ]
            holders = node_names(sorted({copy.node for copy in doubtful}))
            limits.append(f"{holders} may also have stored {value.name} in a form that cannot be recognized")
        return _outcome(facts, value.timeline, value.name, _marks(value), limits)

    def _replacements(self, write: Write, disks: Disks) -> list[Copy]:
        return [copy for other in self._registers.replacements(write) for copy in disks.certain(other)]

    def _quorum_limits(self, value: Value, disks: Disks) -> Iterator[str]:
        """Yield the reasons why a write may not need a copy on a majority of the nodes."""
        unknown = "so the number of copies that a write needs is unknown"
        if self.is_sharded:
            yield f"the system is sharded, {unknown}"
        times = value.subject.write.sent_ns, value.promise.end_ns
        if any(span.injected.has(Trait.ERASES_DATA) and span.overlaps(*times) for span in self.faults):
            yield f"a node was being replaced, {unknown}"
        if any(span.injected.has(Trait.CHANGES_MEMBERS) and span.begin_ns < value.miss.end_ns for span in self.faults):
            yield f"the members had changed, {unknown}"
        storing = {copy.node for write in self._registers.operations for copy in disks.certain(write)}
        hit = {node for span in self.faults for node in span.injected.targets if span.begin_ns < times[0]}
        if witnesses := sorted(set(self.nodes) - storing - hit):
            yield f"{node_names(witnesses)} stored no recognized value, {unknown}"

    def _serves_removed_values(self, value: Value, disks: Disks) -> bool:
        """Return whether the reader later returned a value whose copies it had removed. It must then have others."""
        miss = value.subject.miss
        # A value that was removed after this one may have been served from memory.
        removed_ns = max(
            (one.time_ns for one in value.losses if one.node == value.reader.node), default=value.miss.end_ns
        )
        for write in self._registers.acknowledged:
            own = [copy for copy in disks.certain(write) if copy.node == value.reader.node]
            if not own or any(copy.removed_ns > removed_ns for copy in own):
                continue
            later = (read for read in self._registers.reads[write.key] if read.request.index > miss.request.index)
            if any(
                (read.node, read.response.value) == (miss.node, write.value) for read in later
            ) and not disks.doubtful(write):
                return True
        return False

    def _of_divergence(self, node: int, agreed_ns: int, seen_ns: int) -> Outcome:
        """Follow the first write that a read missed, or else one that sets the node's files apart from the others'."""
        registers = self._registers
        missed = [subject for key in list(registers.by_key) for subject in registers.subjects(key)]
        if earlier := [subject for subject in missed if subject.write.sent_ns < seen_ns]:
            return self.follow(min(earlier, key=lambda subject: subject.miss.response.index))
        begin_ns, end_ns = self._interval(agreed_ns, seen_ns)
        events, timeline = self._traced(begin_ns, end_ns)
        disks = self._legible_disks(events, begin_ns, end_ns)
        for write in sorted(registers.operations, key=lambda write: write.sent_ns):
            if begin_ns <= write.sent_ns < seen_ns and (fact := self._difference(write, node, seen_ns, disks)):
                marks = [mark for mark in _marks_of_copies(disks.certain(write)) if mark.time_ns <= seen_ns]
                return _outcome([fact], timeline, write.describe(), marks)
        return _outcome([], timeline)

    def _difference(self, write: Write, node: int, seen_ns: int, disks: Disks) -> Observation | None:
        copies = disks.certain(write)
        own = [copy for copy in copies if copy.node == node]
        others = sorted({copy.node for copy in copies if copy.exists(seen_ns)} - {node})
        is_held = any(copy.removed is None for copy in own)
        if is_held and len(own) == len(copies) and own[0].exists(seen_ns):
            text = f"only node {node} had written {write.describe()}, and had its bytes when its state differed"
            # A log may keep the bytes of an entry that it has rightly dropped.
            fact = Observation(Rule.SAME_WRITES, node, seen_ns, text, is_breach=False)
        elif not is_held and others and self._registers.promise_of(write):
            is_replaced = any(copy.node == node for copy in self._replacements(write, disks))
            if is_replaced or write.key in self._registers.deleted_ns or any(copy.exists(seen_ns) for copy in own):
                return None
            text = f"node {node} lacked {write.describe()} when its state differed; {node_names(others)} had a copy"
            removal = own[-1].removed if own else None
            fact = Observation(Rule.SAME_WRITES, node, seen_ns, text, removal, bool(removal and removal.process))
        else:
            return None
        return None if disks.doubtful(write) else fact


def _without_copies(value: Value) -> Iterator[Observation]:
    """Yield the facts that do not depend on recognizing the value in files."""
    leader = value.leader
    if not value.subject.returns and (
        undone := terms.undone_write(leader.node, leader.begin_ns, leader.end_ns, value.timeline)
    ):
        text = f"node {leader.node} answered the request for {value.name} {terms.describe_undone(undone)}"
        has_synced = bool(value.timeline.events(leader.node, Kind.SYNC, leader.begin_ns, leader.end_ns))
        yield Observation(Rule.SYNC, leader.node, leader.end_ns, text, undone, not has_synced)
    if alone := read_without_contact(value):
        yield alone


def _received_ns(value: Value) -> dict[int, int]:
    received_ns = {node: event.time_ns for node, event in value.receipts.items()}
    if value.subject.promise.is_acknowledged_write and value.promise.request:
        node = value.promise.node
        received_ns[node] = min(value.promise.begin_ns, received_ns.get(node, value.promise.begin_ns))
    return received_ns


def _marks(value: Value) -> list[Mark]:
    is_acknowledged = value.subject.promise.is_acknowledged_write
    marks = [
        *(Mark(time_ns, node, Stage.RECEIVED) for node, time_ns in _received_ns(value).items()),
        *_marks_of_copies(value.copies),
        Mark(value.promise.end_ns, value.promise.node, Stage.ACKNOWLEDGED if is_acknowledged else Stage.RETURNED),
        Mark(value.miss.end_ns, value.miss.node, Stage.MISSED),
    ]
    return [mark for mark in marks if mark.time_ns <= value.miss.end_ns]


def _marks_of_copies(copies: Sequence[Copy]) -> Iterator[Mark]:
    """Yield the marks of the first and the last period in which each node had any copy."""
    for node in sorted({copy.node for copy in copies}):
        periods: list[list[Copy]] = []
        end_ns = -math.inf
        for copy in (copy for copy in copies if copy.node == node):
            if copy.written.time_ns > end_ns:
                periods.append([])
            periods[-1].append(copy)
            end_ns = max(end_ns, copy.removed_ns)
        del periods[1:-1]
        for period in periods:
            yield Mark(period[0].written.time_ns, node, Stage.WRITTEN, period[0].written.name)
            if (synced_ns := min(copy.synced_ns for copy in period)) < math.inf:
                yield Mark(int(synced_ns), node, Stage.SYNCED)
            if removal := max(period, key=lambda copy: copy.removed_ns).removed:
                yield Mark(removal.time_ns, node, Stage.REMOVED, removal.name)


def _outcome(
    observed: Sequence[Observation],
    timeline: Timeline,
    value: str = "",
    marks: Sequence[Mark] = (),
    limits: Sequence[str] = (),
) -> Outcome:
    breach = next((one for one in observed if one.is_breach), None)
    facts = [
        Fact(
            rule=one.rule,
            node=one.node,
            time_ns=one.time_ns,
            text=one.text,
            is_breach=one is breach,
            onset_ns=_onset_ns(one, timeline) if one is breach else None,
        )
        for one in sorted(observed, key=lambda one: (one is not breach, one.time_ns))
    ]
    if breach is None and not limits:
        limits = ["the nodes' files and messages do not show which rule was broken"]
    life = Life(value=value, facts=tuple(facts), marks=tuple(sorted(marks, key=TIME)), limits=tuple(limits))
    return Outcome(life, breach.event if breach else None)


def _onset_ns(breach: Observation, timeline: Timeline) -> int:
    """Return the time of the message on which the node probably acted, or else that of the action."""
    event = breach.event
    if event is None or event.kind is Kind.START:
        return (event or breach).time_ns
    received = timeline.events(breach.node, Kind.RECEIVE, event.time_ns - HANDLING_NS, event.time_ns)
    requests = [one for one in received if one.channel == event.channel] if event.kind is Kind.SEND else []
    return min((requests or received or [event])[-1].time_ns, breach.onset_ns or event.time_ns)
