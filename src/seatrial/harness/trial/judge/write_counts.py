"""Counts the writes of a run by what its faults did meanwhile."""

from __future__ import annotations

from collections.abc import Iterator

from seatrial.checkers.counts import Count, CountKind
from seatrial.fault_traits import Trait
from seatrial.harness.trial.judge.timeline import Exchange, Span, Timeline
from seatrial.history import OpType


def counts_of_writes(run: Timeline) -> Iterator[Count]:
    yield Count(CountKind.WRITES, "", len(run.writes))
    if not run.spans:
        return
    healed_ns = max(span.end_ns for span in run.spans.values())
    yield Count(CountKind.WRITES_AFTER_FAULTS, "", sum(write.request.time_ns > healed_ns for write in run.writes))
    yield from _without_each_node(run)
    yield from _at_hit_nodes(run)
    yield from _at_minorities(run)
    yield from _after_stops(run)


def _without_each_node(run: Timeline) -> Iterator[Count]:
    """One outage without such writes withholds the count of its nodes."""
    rules = {CountKind.WRITES_MISSED: run.served_during, CountKind.WRITES_WITHOUT: run.has_kept_serving}
    for kind, is_served in rules.items():
        stalled = {node for outage in run.outages if not is_served(outage) for node in outage.nodes}
        for outage in run.outages:
            for node in set(outage.nodes) - stalled:
                yield Count(kind, str(node), len(run.served_during(outage)))


def _at_hit_nodes(run: Timeline) -> Iterator[Count]:
    last_read_ns = {read.request.key: read.request.time_ns for read in run.reads}
    in_doubt: set[int] = set()  # Faults may overlap, so these are the indexes of the writes.
    for span in run.spans.values():
        if span.heal.bit and not span.injection.has(Trait.STOPS_PROCESS):
            received = len(_received_during(span, run))
            yield from (Count(CountKind.WRITES_AT_HIT_NODES, str(node), received) for node in span.nodes)
            for write in run.sent_during(span):
                request, response = write.request, write.response
                is_read_later = last_read_ns.get(request.key, 0) > response.time_ns
                is_at_target = request.node in span.nodes or response.node in span.nodes
                if is_at_target and response.type is OpType.INFO and is_read_later:
                    in_doubt.add(request.index)
    yield Count(CountKind.WRITES_IN_DOUBT, "", len(in_doubt))


def _received_during(span: Span, run: Timeline) -> list[Exchange]:
    """Return the writes that the targets of a fault have handled or redirected while it was active."""
    nodes, end_ns = span.nodes, span.end_ns
    return [
        write
        for write in run.sent_during(span)
        if write.response.node in nodes or (write.request.node in nodes and write.response.time_ns < end_ns)
    ]


def _at_minorities(run: Timeline) -> Iterator[Count]:
    cuts = [outage for outage in run.outages if outage.injection.has(Trait.CUTS_LINKS)]
    healed_ns = max((cut.end_ns for cut in cuts), default=0)
    for cut in cuts:
        in_time = (one for one in run.sent_during(cut) if one.is_acknowledged and one.response.time_ns < cut.end_ns)
        acknowledged = [write for write in in_time if write.response.node in cut.nodes]
        are_kept = run.read_back(acknowledged, since_ns=healed_ns) == len(acknowledged)
        for node in cut.nodes:
            yield Count(CountKind.MINORITIES_SAFE, str(node), int(are_kept))


def _after_stops(run: Timeline) -> Iterator[Count]:
    yield Count(CountKind.RESTARTS, "", len(run.restarts))
    if not run.stops:
        return
    stopped_ns = run.stops[-1].begin_ns
    if any(write.response.time_ns <= stopped_ns for write in run.writes):
        later = sum(one.request.time_ns > stopped_ns for one in (*run.reads, *run.writes))
        yield Count(CountKind.ANSWERS_AFTER_STOP, "", later)
