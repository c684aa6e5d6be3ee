"""The server-side partition assignors for consumer protocol groups (KIP-848).

They are pure functions of the subscriptions and, for `uniform`, of the previous target assignment.

Invariant: every partition of a subscribed topic is assigned to exactly one of its subscribers.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from heapq import heapify, heappop, heappush, heapreplace
from typing import Final, TypeAlias

import msgspec

from seatrial.server.state.consumer_groups import OwnedPartition

PASSES_MAX: Final = 10  # the limit on balancing passes when subscriptions differ; two are usually enough


class Subscriber(msgspec.Struct, frozen=True):
    """A group member, as input to an assignor.

    Attributes:
        topics: The sorted ids of the topics that it subscribes to.
        had: The partitions of its previous target assignment.
        rank: The key by which the range assignor sorts the members.
    """

    member_id: str
    topics: tuple[bytes, ...]
    had: tuple[OwnedPartition, ...] = ()
    rank: str = ""


Topics: TypeAlias = Mapping[bytes, int]  # topic id -> partition count
Target: TypeAlias = dict[str, set[OwnedPartition]]
Assignor: TypeAlias = Callable[[Sequence[Subscriber], Topics], Target]


def _subscribers(members: Sequence[Subscriber], topics: Topics) -> dict[bytes, list[int]]:
    """Map each existing topic to the positions of its subscribers in `members`."""
    found: defaultdict[bytes, list[int]] = defaultdict(list)
    for place, member in enumerate(members):
        for topic_id in member.topics:
            if topic_id in topics:
                found[topic_id].append(place)
    return found


def by_range(members: Sequence[Subscriber], topics: Topics) -> Target:
    """Assign each member a contiguous range of each topic's partitions, like Kafka's range assignor.

    If two topics have the same subscribers and partition count, partition N of both goes to the same member.
    """
    ranked = sorted(members, key=lambda member: (member.rank, member.member_id))
    target: Target = {member.member_id: set() for member in members}
    for topic_id, places in _subscribers(ranked, topics).items():
        share, longer = divmod(topics[topic_id], len(places))
        first = 0
        for number, place in enumerate(places):
            after = first + share + (number < longer)
            target[ranked[place].member_id].update((topic_id, partition) for partition in range(first, after))
            first = after
    return target


def uniform(members: Sequence[Subscriber], topics: Topics) -> Target:
    """Balance the partition counts while moving as few partitions as possible.

    Topics with the same subscribers are distributed together.
    """
    pools: defaultdict[tuple[int, ...], list[bytes]] = defaultdict(list)
    for topic_id, subscribers in sorted(_subscribers(members, topics).items()):
        pools[tuple(subscribers)].append(topic_id)
    loads = [0] * len(members)
    shares = []
    for places, topic_ids in pools.items():
        shares.append((places, _kept(members, places, topic_ids, topics)))
        for place in places:
            loads[place] += len(shares[-1][1][place])
    for (places, held), topic_ids in zip(shares, pools.values(), strict=True):
        _give_out(places, held, topic_ids, topics, loads)
    for _ in range(PASSES_MAX):
        moved = [_even_out(places, held, loads) for places, held in shares]
        if True not in moved:
            break
    target: Target = {member.member_id: set() for member in members}
    for places, held in shares:
        for place in places:
            target[members[place].member_id].update(held[place])
    return target


_Held: TypeAlias = dict[int, list[OwnedPartition]]


def _kept(members: Sequence[Subscriber], places: Sequence[int], topic_ids: Sequence[bytes], topics: Topics) -> _Held:
    """Return the previously assigned partitions that each member can keep.

    A partition qualifies if it still exists and its topic is in `topic_ids`. `places` holds the indexes in `members` to
    consider, which are also the keys of the result.
    """
    wanted = set(topic_ids)
    return {
        place: sorted(one for one in members[place].had if one[0] in wanted and one[1] < topics[one[0]])
        for place in places
    }


def _give_out(places: Sequence[int], held: _Held, topic_ids: Sequence[bytes], topics: Topics, loads: list[int]) -> None:
    """Assign each unowned partition of the topics in `topic_ids` to the member with the fewest partitions.

    `places` holds the indexes of the eligible members. `held` (each member's partitions) and `loads` (each member's
    partition count) are updated in place.
    """
    taken = {one for place in places for one in held[place]}
    least = [(loads[place], place) for place in places]
    heapify(least)
    for topic_id in topic_ids:
        for partition in range(topics[topic_id]):
            if (topic_id, partition) not in taken:
                _, place = least[0]
                held[place].append((topic_id, partition))
                loads[place] += 1
                heapreplace(least, (loads[place], place))


def _even_out(places: Sequence[int], held: _Held, loads: list[int]) -> bool:
    """Move partitions from the most to the least loaded member until balanced. Return whether any moved.

    `places` holds the indexes of the eligible members. `held` (each member's movable partitions) and `loads` (each
    member's total partition count) are updated in place.
    """
    least = [(loads[place], place) for place in places]
    most = [(-loads[place], place) for place in places if held[place]]
    heapify(least)
    heapify(most)
    moved = False
    while most:
        (load, giver), (lower, taker) = most[0], least[0]
        if -load != loads[giver]:  # a stale heap entry
            heapreplace(most, (-loads[giver], giver))
            continue
        if lower != loads[taker]:
            heapreplace(least, (loads[taker], taker))
            continue
        if loads[giver] - lower <= 1:
            break
        held[taker].append(held[giver].pop())
        loads[giver], loads[taker] = loads[giver] - 1, lower + 1
        moved = True
        if not held[giver]:
            heappop(most)
        if len(held[taker]) == 1:
            heappush(most, (-loads[taker], taker))
    return moved


ASSIGNORS: Final[Mapping[str, Assignor]] = {"uniform": uniform, "range": by_range}  # the first is the default
