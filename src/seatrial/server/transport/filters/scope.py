"""Message filters for fault injection, and one-line helpers for building them.

A *rule* is a callable that decides whether a message is passed, dropped, delayed or replaced. A *filter* selects the
messages that are given to a rule.

    on(Leading(is_append, is_heartbeat), to=2)          one rule for all messages to node 2
    drop(AppendEntries, from_=1, to=2, allow=3)         the first three pass
    each_link(lambda name: Duplicate(0.1, rng.child(name)))   one rule, with its own stream, for every group and link

A filter is only a description. Its rules are created after it is attached to a transport or a simulated cluster.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass, replace
from typing import Literal, TypeAlias

from seatrial.server.raft.ids import GroupId
from seatrial.server.raft.messages import Message
from seatrial.server.transport.filters.rules import DelayEach, Drop, HoldAll, Rule

Side: TypeAlias = Literal["send", "receive"]
Links: TypeAlias = Collection[tuple[int, int]]
Nodes: TypeAlias = int | Collection[int] | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Filter:
    """A selection of messages, and a factory for the rules that pass, drop, delay or replace them.

    Attributes:
        make: Creates a rule. It is called once per scope with the scope's name, such as "all", "node 1" or "group 0
            link 1-2".
        per: The scope of a rule. There is one rule in total, one per node or one per link.
        types: The message types, or () for all.
        senders, receivers, links, group: Further restrictions, each None for any. Links are directed.
        side: Whether the filter applies when the message is sent or when it is received.
    """

    make: Callable[[str], Rule]
    per: Literal["all", "node", "link"] = "all"
    types: tuple[type[Message], ...] = ()
    senders: frozenset[int] | None = None
    receivers: frozenset[int] | None = None
    links: frozenset[tuple[int, int]] | None = None
    side: Side = "send"
    group: GroupId | None = None

    def of_group(self, group: GroupId) -> Filter:
        """Return a copy restricted to one group."""
        return replace(self, group=group)

    def sees(self, group: int, message: Message) -> bool:
        return (
            (not self.types or isinstance(message, self.types))
            and (self.senders is None or message.sender in self.senders)
            and (self.receivers is None or message.to in self.receivers)
            and (self.links is None or (message.sender, message.to) in self.links)
            and (self.group is None or group == self.group)
        )

    def name_of_rule(self, group: int, message: Message) -> str:
        if self.per == "all":
            return "all"
        if self.per == "node":
            return f"node {message.sender if self.side == 'send' else message.to}"
        return f"group {group} link {message.sender}-{message.to}"


def on(
    rule: Rule,
    *types: type[Message],
    from_: Nodes = None,
    to: Nodes = None,
    links: Links | None = None,
    side: Side = "send",
    group: GroupId | None = None,
) -> Filter:
    """Return a filter that gives every matching message to `rule`, which decides whether to pass, drop or alter it.

    `types`, `from_`, `to`, `links` and `group` each restrict the messages that match, if they are given. `side` selects
    whether the rule runs when a message is sent or when it is received.
    """
    return Filter(
        make=lambda name: rule,
        types=types,
        senders=_nodes(from_),
        receivers=_nodes(to),
        links=None if links is None else frozenset(links),
        side=side,
        group=group,
    )


def drop(
    *types: type[Message],
    from_: Nodes = None,
    to: Nodes = None,
    allow: int = 0,
    count: int | None = None,
    side: Side = "send",
    group: GroupId | None = None,
) -> Filter:
    """Return a filter that passes the first `allow` matching messages and drops the next `count`.

    If `count` is None, all later matching messages are dropped.
    """
    return on(Drop(allow=allow, count=count), *types, from_=from_, to=to, side=side, group=group)


def delay(
    delay_us: int,
    *types: type[Message],
    from_: Nodes = None,
    to: Nodes = None,
    side: Side = "send",
    group: GroupId | None = None,
) -> Filter:
    """Return a filter that delays the matching messages by `delay_us`."""
    return on(DelayEach(delay_us), *types, from_=from_, to=to, side=side, group=group)


def hold(
    *types: type[Message],
    from_: Nodes = None,
    to: Nodes = None,
    until: Callable[[Message], bool] | None = None,
    side: Side = "send",
    group: GroupId | None = None,
) -> Filter:
    """Return a filter that holds back the matching messages.

    When a message satisfies the predicate `until`, the held messages are delivered, followed by that message. Without
    `until`, they are held until the filter is released or removed.
    """
    return on(HoldAll(until), *types, from_=from_, to=to, side=side, group=group)


def each_node(make: Callable[[str], Rule], *types: type[Message], side: Side = "send") -> Filter:
    """Return a filter with a separate rule, and so separate state, for each node.

    `make` creates a rule from a name such as "node 1". Messages are grouped by sender if `side` is "send", and by
    receiver if it is "receive".
    """
    return Filter(make=make, per="node", types=types, side=side)


def each_link(
    make: Callable[[str], Rule], *types: type[Message], links: Links | None = None, side: Side = "send"
) -> Filter:
    """Return a filter with a separate rule, and so separate state, for each Raft group on each directed link.

    `make` creates a rule from a name such as "group 0 link 1-2".
    """
    return Filter(make=make, per="link", types=types, side=side, links=None if links is None else frozenset(links))


def partition(group1: Collection[int], group2: Collection[int]) -> Filter:
    """Drop all messages between two sets of nodes."""
    both = [(a, b) for a in group1 for b in group2]
    return on(Drop(), links=[*both, *((b, a) for a, b in both)])


def isolate(node: int, nodes: Collection[int]) -> Filter:
    """Drop all messages between `node` and the other nodes."""
    return partition([node], [other for other in nodes if other != node])


def _nodes(nodes: Nodes) -> frozenset[int] | None:
    if nodes is None:
        return None
    return frozenset((nodes,)) if isinstance(nodes, int) else frozenset(nodes)


def of_types(*types: type[Message]) -> Callable[[Message], bool]:
    """Return a predicate that matches messages of the given types."""
    return lambda message: isinstance(message, types)
