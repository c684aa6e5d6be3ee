"""Arranges the operations of a run around its faults, for the counts of what it established."""

from __future__ import annotations

import math
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass
from functools import cached_property
from operator import attrgetter
from typing import Final, NamedTuple

import msgspec

from seatrial.checkers.access import DECLARED_CHANGE, access_of, is_particular, is_read_name
from seatrial.checkers.base import Evidence
from seatrial.checkers.durability import reads_and_writes
from seatrial.checkers.txn.ops import READ, Identity, identity, value_of
from seatrial.fault_traits import Trait
from seatrial.history import FaultEvent, Json, Op, OpType

_OK: Final = OpType.OK  # Looking up a member of an enum would dominate the loops.
_sent_ns: Final = attrgetter("request.time_ns")
Access = tuple[bool, Json, Json]  # whether a part of an operation reads, its key, and its value


class Exchange(msgspec.Struct, frozen=True, gc=False):
    """A request with its response. A run has so many that the garbage collector must not scan them."""

    request: Op
    response: Op

    @property
    def is_acknowledged(self) -> bool:
        return self.response.type is _OK


class Span(NamedTuple):
    """A fault that was injected and healed."""

    injection: FaultEvent
    heal: FaultEvent

    @property
    def nodes(self) -> tuple[int, ...]:
        return tuple(self.injection.targets)

    @property
    def begin_ns(self) -> int:
        return self.injection.time_ns

    @property
    def end_ns(self) -> int:
        """The heal of a crash is recorded only once its nodes are ready again."""
        return int((self.heal.evidence or {}).get("halted_until_ns", self.heal.time_ns))

    @property
    def has_halted(self) -> bool:
        """Whether its nodes were down. If they had no longer served clients, the fault still has no effect."""
        return "halted_until_ns" in (self.heal.evidence or {})

    @property
    def has_taken_away(self) -> bool:
        """Whether it has stopped its nodes, or cut them off."""
        is_meant_to = self.injection.has(Trait.OUTAGE) or self.injection.has(Trait.STOPS_PROCESS)
        has_taken_effect = bool(self.heal.bit) or self.has_halted
        return is_meant_to and has_taken_effect


@dataclass(frozen=True)
class Timeline:
    """The records of one run."""

    evidence: Evidence

    @cached_property
    def _exchanges(self) -> list[Exchange]:
        return [Exchange(request, response) for response, request in self.evidence.history.answered() if request]

    @cached_property
    def acknowledged(self) -> list[Exchange]:
        """The operations that succeeded, in the order of their responses."""
        return [one for one in self._exchanges if one.response.type is _OK]

    @cached_property
    def attempts(self) -> list[Exchange]:
        """The writes with any outcome, in the order in which they were sent."""
        return sorted(_selected(self._exchanges, _is_write), key=_sent_ns)

    @cached_property
    def writes(self) -> list[Exchange]:
        """The acknowledged writes."""
        return [one for one in self.attempts if one.response.type is _OK]

    @cached_property
    def reads(self) -> list[Exchange]:
        """The answered reads, in the order in which they were sent."""
        return sorted(_selected(self.acknowledged, _is_read), key=_sent_ns)

    @cached_property
    def spans(self) -> dict[int, Span]:
        """The faults that were healed, by their ids, in the order of their injection."""
        heals = {event.id: event for event in self.evidence.faults if event.type == "heal"}
        injections = (event for event in self.evidence.faults if event.type == "inject" and event.id in heals)
        return {injection.id: Span(injection, heals[injection.id]) for injection in injections}

    @cached_property
    def outages(self) -> list[Span]:
        """The faults that have stopped a minority of the nodes, or cut it off."""
        nodes = len(self.evidence.nodes)
        return [span for span in self.spans.values() if span.has_taken_away and 0 < len(span.nodes) < nodes / 2]

    @cached_property
    def stops(self) -> list[Span]:
        """The faults that were to stop processes."""
        return [span for span in self.spans.values() if span.injection.has(Trait.STOPS_PROCESS)]

    @cached_property
    def restarts(self) -> list[Span]:
        """The faults that have stopped all nodes."""
        return [stop for stop in self.stops if stop.heal.bit and set(self.evidence.nodes) <= set(stop.nodes)]

    @cached_property
    def restarted_ns(self) -> float:
        """The end of the last restart of all nodes, or minus infinity."""
        return max((restart.end_ns for restart in self.restarts), default=-math.inf)

    def sent_during(self, span: Span) -> list[Exchange]:
        """Return the writes that began during a fault."""
        first, end = (bisect_left(self.attempts, time_ns, key=_sent_ns) for time_ns in (span.begin_ns, span.end_ns))
        return self.attempts[first:end]

    def served_during(self, outage: Span) -> list[Exchange]:
        """Return the writes that the other nodes acknowledged during an outage."""
        nodes, end_ns = outage.nodes, outage.end_ns
        acknowledged = (one for one in self.sent_during(outage) if one.response.type is _OK)
        return [one for one in acknowledged if one.response.node not in nodes and one.response.time_ns < end_ns]

    def has_kept_serving(self, outage: Span) -> bool:
        """Return whether a write succeeded in the second half of an outage, or of its time before the next one.

        Earlier writes may have succeeded only until the other nodes noticed it.
        """
        end_ns = outage.end_ns
        following = bisect_right(self.outages, outage.begin_ns, key=lambda span: span.begin_ns)
        if following < len(self.outages):
            end_ns = min(end_ns, self.outages[following].begin_ns)
        middle_ns = (outage.begin_ns + end_ns) / 2
        return any(write.response.time_ns >= middle_ns for write in self.served_during(outage))

    def read_back(
        self, writes: Iterable[Exchange], *, by: Collection[int | None] = (), since_ns: float = -math.inf
    ) -> int:
        """Count the acknowledged writes whose value a later read has returned. `by` limits the nodes that answered."""
        last_reads = [self._last_reads.get(node, {}) for node in by or self._last_reads]
        returned = (
            write.request.index
            for write in writes
            for key_and_value in self._written[write.request.index]
            for of_node in last_reads
            if of_node.get(key_and_value, -math.inf) > since_ns
        )
        return len(set(returned))

    @cached_property
    def _written(self) -> dict[int, list[tuple[Identity, Identity]]]:
        """The keys and values of each acknowledged write, by the index of its request."""
        return {write.request.index: _written_by(write) for write in self.writes}

    @cached_property
    def _last_reads(self) -> dict[int | None, dict[tuple[Identity, Identity], int]]:
        """For each node, the start of the last read in which it returned each key and value."""
        last_reads: defaultdict[int | None, dict[tuple[Identity, Identity], int]] = defaultdict(dict)
        for read in self.reads:
            of_node = last_reads[read.response.node]
            for _, key, value in accesses_of(read):
                for one in value if isinstance(value, list) else [value]:
                    of_node[identity(key), identity(one)] = read.request.time_ns
        return last_reads


def accesses_of(exchange: Exchange) -> Sequence[Access]:
    """Return whether each part of an operation reads, its key, and its value. A read's value may be a list of those."""
    request, response = exchange.request, exchange.response
    if request.f in ("read", "poll", "final-read", "dequeue", "drain"):
        return [(True, request.key, response.value)]
    if request.f in ("write", "enqueue"):
        return [(False, request.key, request.value)]
    if request.f == "append":  # The response has the record with its offset, as a read returns it.
        return [(False, request.key, response.value)]
    if request.f == "delete":  # A store that loses everything would also seem to have kept its deletions.
        return []
    return [(part[0] == READ, part[1], value_of(part)) for part in reads_and_writes(request, response)]


def _written_by(write: Exchange) -> list[tuple[Identity, Identity]]:
    return [(identity(key), identity(value)) for is_read, key, value in accesses_of(write) if not is_read]


def _selected(exchanges: Sequence[Exchange], is_wanted: Callable[[Op], bool]) -> list[Exchange]:
    """Return the exchanges whose request is wanted. For the usual operations, one request of each name decides."""
    examples = {one.request.f: one.request for one in exchanges}
    particular = {f for f, request in examples.items() if is_particular(request)}
    wanted = {f for f, request in examples.items() if f not in particular and is_wanted(request)}
    return [one for one in exchanges if (f := one.request.f) in wanted or (f in particular and is_wanted(one.request))]


def _is_write(request: Op) -> bool:
    return access_of(request) == "write" or request.f.startswith(DECLARED_CHANGE)


def _is_read(request: Op) -> bool:
    return access_of(request) == "read" or is_read_name(request.f)
