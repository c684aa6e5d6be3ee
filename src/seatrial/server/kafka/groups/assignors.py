"""Who shall read which partition: the assignors that a coordinator has for groups of the consumer protocol (KIP-848).

Rule: pure functions of who subscribes to what and, for `uniform`, of the target before.  Every partition of a topic
goes to one member among those that subscribe to it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from heapq import heapify, heappop, heappush, heapreplace
from typing import Final, TypeAlias

import msgspec

from seatrial.server.state.consumer_groups import OwnedPartition

PASSES_MAX: Final = 10  # over subscriptions that differ; each evens out more, and the second is mostly the last


class Subscriber(msgspec.Struct, frozen=True):
    """One member.  `topics`: ids, sorted; `had`: its target before; `rank`: what `range` orders members by."""

    member_id: str
    topics: tuple[bytes, ...]
    had: tuple[OwnedPartition, ...] = ()
    rank: str = ""


Topics: TypeAlias = Mapping[bytes, int]  # topic id -> how many partitions it has
Target: TypeAlias = dict[str, set[OwnedPartition]]
Assignor: TypeAlias = Callable[[Sequence[Subscriber], Topics], Target]


def _subscribers(members: Sequence[Subscriber], topics: Topics) -> dict[bytes, list[int]]:
    """The places in `members` of those that subscribe to each topic that there is."""
    found: defaultdict[bytes, list[int]] = defaultdict(list)
    for place, member in enumerate(members):
        for topic_id in member.topics:
            if topic_id in topics:
                found[topic_id].append(place)
    return found


def by_range(members: Sequence[Subscriber], topics: Topics) -> Target:
    """Of each topic a run of neighbours for each member, so that equal numbers of two topics meet at one member."""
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
    """Equal numbers for everybody, and as few partitions as possible that move.

    Topics with the same subscribers are shared out together.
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
    """What each had of these topics, where it is still there."""
    wanted = set(topic_ids)
    return {
        place: sorted(one for one in members[place].had if one[0] in wanted and one[1] < topics[one[0]])
        for place in places
    }


def _give_out(places: Sequence[int], held: _Held, topic_ids: Sequence[bytes], topics: Topics, loads: list[int]) -> None:
    """What nobody has goes to whoever has least."""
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
    """Move partitions from who has most to who has least, while that brings them nearer; whether any was."""
    least = [(loads[place], place) for place in places]
    most = [(-loads[place], place) for place in places if held[place]]
    heapify(least)
    heapify(most)
    moved = False
    while most:
        (load, giver), (lower, taker) = most[0], least[0]
        if -load != loads[giver]:  # it has given since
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
