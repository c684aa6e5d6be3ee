"""Finds the messages that carried a write, and those in which a node received a client's request and answered it."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from seatrial.harness.output.explain.affected import Affected
from seatrial.harness.output.explain.life.events import CLIENT, Event, Kind, Write
from seatrial.harness.output.explain.life.layouts import Recognizer
from seatrial.harness.output.explain.life.mentions import RAW_REACH, REACH, Keys, Mention
from seatrial.harness.output.explain.life.timeline import Timeline


class Exchange(NamedTuple):
    """A request on one node. If its messages were not found, the times are the client's."""

    node: int
    begin_ns: int
    end_ns: int
    request: Event | None = None
    response: Event | None = None


def deliveries_of(events: Iterable[Event], keys: Keys, writes: Iterable[Write], write: Write) -> dict[int, list[Event]]:
    """Return for each node the messages from other nodes in which the write is recognized, in order."""
    tails: dict[int, bytes] = {}  # A node may read a message in pieces.
    first: dict[tuple[int, Mention], Event] = {}
    begun: list[tuple[Event, Mention]] = []  # The others begin in an earlier piece, or in an earlier message.
    for event in events:
        if event.kind is Kind.RECEIVE and event.peer not in (CLIENT, event.node):
            tail = tails.get(event.channel, b"")
            data = tail + event.data
            tails[event.channel] = data[-RAW_REACH:]
            for position, mention in keys.mentions(data, max(0, len(tail) - REACH)):
                first.setdefault((event.node, mention), event)
                begun += [(event, mention)] if position >= len(tail) else []
    latest_first = list(reversed(first.items()))
    recognized = Recognizer(keys, writes, {mention: event.time_ns for (_, mention), event in latest_first}).recognize()
    by_node = {node: [event] for (node, mention), event in latest_first if recognized.get(mention) == write}
    for event, mention in begun:
        if recognized.get(mention) == write and event.time_ns > by_node[event.node][-1].time_ns:
            by_node[event.node].append(event)
    return by_node


def exchange_of(operation: Affected, nodes: Sequence[int], timeline: Timeline, keys: Keys) -> Exchange | None:
    """Return the last exchange about the operation's key within its time, or None if not even its node is known."""
    begin_ns, end_ns = operation.request.time_ns, operation.response.time_ns
    asked = nodes if operation.node is None else [operation.node]
    found = [one for node in asked for one in _exchanges(operation, node, timeline, keys)]
    if len({one.node for one in found}) == 1:
        return max(found, key=lambda one: one.end_ns)
    return Exchange(asked[0], begin_ns, end_ns) if len(asked) == 1 else None


def _exchanges(operation: Affected, node: int, timeline: Timeline, keys: Keys) -> Iterator[Exchange]:
    times = operation.request.time_ns, operation.response.time_ns
    responses = {event.channel: event for event in timeline.between(node, Kind.SEND, CLIENT, *times)}
    for request in timeline.between(node, Kind.RECEIVE, CLIENT, *times):
        response = responses.get(request.channel)
        if response and request.time_ns < response.time_ns and _names(request, operation.request.key, keys):
            yield Exchange(node, request.time_ns, response.time_ns, request, response)


def _names(event: Event, key: str | None, keys: Keys) -> bool:
    return any(keys.readings(mention)[:1] == [key] for _, mention in keys.mentions(event.data))


def forwarded(exchange: Exchange, key: str, timeline: Timeline, keys: Keys) -> Exchange | None:
    """Return the exchange on another node, if the client's node passed the request to its leader and got an answer."""
    node, times = exchange.node, (exchange.begin_ns, exchange.end_ns)
    statuses = timeline.status_before(node, exchange.begin_ns), timeline.status_after(node, exchange.end_ns)
    leaders = {status.leader for status in statuses if status}
    recipients = {event.peer for event in timeline.with_peers(node, Kind.SEND, *times) if _names(event, key, keys)}
    if node in leaders or len(recipients) != 1 or not recipients <= leaders:
        return None
    (leader,) = recipients
    requests = [event for event in timeline.between(leader, Kind.RECEIVE, node, *times) if _names(event, key, keys)]
    if not requests:
        return None
    sent = timeline.between(leader, Kind.SEND, node, requests[0].time_ns, exchange.end_ns)
    channels = {request.channel for request in requests}
    responses = [event for event in sent if event.channel in channels] or sent
    return Exchange(leader, requests[0].time_ns, responses[-1].time_ns, requests[0], responses[-1]) if sent else None
