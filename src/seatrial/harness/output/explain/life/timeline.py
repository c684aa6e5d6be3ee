"""Looks up the events and the statuses of a run by node and time."""

from __future__ import annotations

import math
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable, Sequence
from operator import attrgetter
from typing import Final, NamedTuple

from seatrial.fault_traits import Trait
from seatrial.harness.output.explain.life.events import CLIENT, Event, Kind
from seatrial.harness.output.explain.roles import LEADER
from seatrial.harness.output.explain.timing import RECORDING_NS, FaultSpan
from seatrial.history import StatusSample

TIME: Final = attrgetter("time_ns")


class Election(NamedTuple):
    """A node's first status as the leader of a term. At `since_ns`, it had not yet begun to campaign for it."""

    node: int
    term: int | None
    since_ns: int
    time_ns: int


class Timeline:
    """The events, statuses and faults of a run. Statuses of several groups are ignored, because keys name no group."""

    def __init__(self, events: Iterable[Event], statuses: Iterable[StatusSample], faults: Sequence[FaultSpan]) -> None:
        self.faults = faults
        self._events: dict[tuple[int, Kind], list[Event]] = defaultdict(list)
        for event in events:
            self._events[event.node, event.kind].append(event)
        answered = [sample for sample in statuses if sample.role is not None]
        self._statuses: dict[int, list[StatusSample]] = defaultdict(list)
        if len({sample.group for sample in answered}) == 1:
            for sample in answered:
                self._statuses[sample.node].append(sample)
        self.elections = sorted((one for own in self._statuses.values() for one in _elections(own)), key=TIME)

    def events(self, node: int, kind: Kind, begin_ns: float = -math.inf, end_ns: float = math.inf) -> list[Event]:
        events = self._events[node, kind]
        return events[bisect_left(events, begin_ns, key=TIME) : bisect_right(events, end_ns, key=TIME)]

    def with_peers(self, node: int, kind: Kind, begin_ns: float = -math.inf, end_ns: float = math.inf) -> list[Event]:
        """Return what a node sent to other nodes, or received from them."""
        return [event for event in self.events(node, kind, begin_ns, end_ns) if event.peer not in (CLIENT, node)]

    def between(self, node: int, kind: Kind, peer: int, begin_ns: float, end_ns: float) -> list[Event]:
        return [event for event in self.events(node, kind, begin_ns, end_ns) if event.peer == peer]

    def answer_to(self, received: Event, end_ns: float) -> Event | None:
        """Return the next message to the sender, which must be on the same connection if that carries any."""
        sent = self.between(received.node, Kind.SEND, received.peer, received.time_ns, end_ns)
        if any(event.channel == received.channel for event in self.events(received.node, Kind.SEND)):
            sent = [event for event in sent if event.channel == received.channel]
        return next(iter(sent), None)

    def statuses(self, node: int, begin_ns: float = -math.inf, end_ns: float = math.inf) -> list[StatusSample]:
        own = self._statuses[node]
        return own[bisect_left(own, begin_ns, key=TIME) : bisect_right(own, end_ns, key=TIME)]

    def status_before(self, node: int, time_ns: float) -> StatusSample | None:
        return next(reversed(self.statuses(node, end_ns=time_ns)), None)

    def status_after(self, node: int, time_ns: float) -> StatusSample | None:
        return next(iter(self.statuses(node, time_ns)), None)

    def latest_election(self, node: int, time_ns: float) -> Election | None:
        """Return the latest election that the node may have won by then, even if it has since stepped down."""
        return next((one for one in reversed(self.elections) if one.node == node and one.since_ns < time_ns), None)

    def is_starting(self, node: int, time_ns: int) -> bool:
        """Return whether the node has restarted, and has received nothing since."""
        starts = self.events(node, Kind.START, end_ns=time_ns)
        return bool(starts) and not self.events(node, Kind.RECEIVE, starts[-1].time_ns, time_ns)

    def is_during(self, trait: Trait, event: Event) -> bool:
        """Return whether a fault with this trait was acting on the event's node."""
        faults = (span for span in self.faults if span.injected.has(trait) and event.node in span.injected.targets)
        return any(span.overlaps(event.time_ns, event.time_ns + RECORDING_NS) for span in faults)


def _elections(statuses: Sequence[StatusSample]) -> Iterable[Election]:
    since_ns = 0
    previous = None
    for sample in statuses:
        if previous and (previous.term != sample.term or sample.term is None):
            since_ns = previous.time_ns
        was_leader = previous is not None and (previous.role, previous.term) == (LEADER, sample.term)
        if sample.role == LEADER and not was_leader:
            yield Election(sample.node, sample.term, since_ns, sample.time_ns)
        previous = sample
