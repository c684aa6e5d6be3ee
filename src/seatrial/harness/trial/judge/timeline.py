"""Arranges the operations of a run around its faults, for the counts of what it established."""

from __future__ import annotations

import math
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

from seatrial.checkers.access import DECLARED_CHANGE, access_of, is_read_name
from seatrial.checkers.base import Evidence
from seatrial.checkers.durability import reads_and_writes
from seatrial.checkers.txn.ops import READ, Identity, identity, value_of
from seatrial.fault_traits import Trait
from seatrial.history import FaultEvent, Json, Op, OpType


class Exchange(NamedTuple):
    request: Op
    response: Op

    @property
    def is_acknowledged(self) -> bool:
        return self.response.type is OpType.OK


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
    def takes_away(self) -> bool:
        return self.injection.has(Trait.OUTAGE) or self.injection.has(Trait.STOPS_PROCESS)


@dataclass(frozen=True)
class Timeline:
    """The records of one run."""

    evidence: Evidence

    @cached_property
    def _exchanges(self) -> list[Exchange]:
        exchanges = [Exchange(request, response) for response, request in self.evidence.history.answered() if request]
        return sorted(exchanges, key=_sent_ns)

    @cached_property
    def attempts(self) -> list[Exchange]:
        """The writes with any outcome, in the order in which they were sent."""
        return [one for one in self._exchanges if _is_write(one.request)]

    @cached_property
    def writes(self) -> list[Exchange]:
        """The acknowledged writes."""
        return [one for one in self.attempts if one.is_acknowledged]

    @cached_property
    def reads(self) -> list[Exchange]:
        """The answered reads."""
        return [one for one in self._exchanges if one.is_acknowledged and _is_read(one.request)]

    @cached_property
    def spans(self) -> dict[int, Span]:
        """The faults that were healed, by their ids, in the order of their injection."""
        heals = {event.id: event for event in self.evidence.faults if event.type == "heal"}
        injections = (event for event in self.evidence.faults if event.type == "inject" and event.id in heals)
        return {injection.id: Span(injection, heals[injection.id]) for injection in injections}

    @cached_property
    def outages(self) -> list[Span]:
        """The faults that have stopped a minority of the nodes, or cut it off."""
        effective = (span for span in self.spans.values() if span.takes_away and (span.heal.bit or span.has_halted))
        return [span for span in effective if 0 < 2 * len(span.nodes) < len(self.evidence.nodes)]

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
        acknowledged = (one for one in self.sent_during(outage) if one.is_acknowledged)
        elsewhere = (one for one in acknowledged if one.response.node not in outage.nodes)
        return [one for one in elsewhere if one.response.time_ns < outage.end_ns]

    def has_kept_serving(self, outage: Span) -> bool:
        """Return whether a write succeeded in the second half of an outage, or of its time before the next one.

        Earlier writes may have succeeded only until the other nodes noticed it.
        """
        following = bisect_right(self.outages, outage.begin_ns, key=lambda span: span.begin_ns)
        end_ns = min([outage.end_ns, *(span.begin_ns for span in self.outages[following : following + 1])])
        return any(2 * write.response.time_ns >= outage.begin_ns + end_ns for write in self.served_during(outage))

    def read_back(
        self, writes: Iterable[Exchange], *, by: Collection[int | None] = (), since_ns: float = -math.inf
    ) -> int:
        """Count the writes with a value that a later read has returned. `by` limits the nodes that answered it."""

        def is_returned(key: Json, value: Json) -> bool:
            last_reads = self._last_reads.get((identity(key), identity(value)), {})
            return any(time_ns > since_ns for node, time_ns in last_reads.items() if not by or node in by)

        parts_of_writes = (accesses_of(*write) for write in writes)
        return sum(any(not reads and is_returned(*entry) for reads, *entry in parts) for parts in parts_of_writes)

    @cached_property
    def _last_reads(self) -> dict[tuple[Identity, Identity], dict[int | None, int]]:
        """For each key and value, the start of the last read in which each node returned it."""
        last_reads: defaultdict[tuple[Identity, Identity], dict[int | None, int]] = defaultdict(dict)
        for read in self.reads:
            for _, key, value in accesses_of(*read):
                for one in value if isinstance(value, list) else [value]:
                    last_reads[identity(key), identity(one)][read.response.node] = read.request.time_ns
        return last_reads


def accesses_of(request: Op, response: Op) -> Iterator[tuple[bool, Json, Json]]:
    """Yield whether each part of an operation reads, its key, and its value. A read's value may be a list of those."""
    if request.f == "append":  # The response has the record with its offset, as a read returns it.
        yield False, request.key, response.value
    elif request.f == "enqueue":
        yield False, request.key, request.value
    elif request.f in ("poll", "final-read", "dequeue", "drain"):
        yield True, request.key, response.value
    elif request.f != "delete":  # A store that loses everything would also seem to have kept its deletions.
        yield from ((part[0] == READ, part[1], value_of(part)) for part in reads_and_writes(request, response))


def _sent_ns(exchange: Exchange) -> int:
    return exchange.request.time_ns


def _is_write(request: Op) -> bool:
    return access_of(request) == "write" or request.f.startswith(DECLARED_CHANGE)


def _is_read(request: Op) -> bool:
    return access_of(request) == "read" or is_read_name(request.f)
