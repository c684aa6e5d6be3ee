"""Generate one random fault: its targets, start time, duration and intensity.

All randomness comes from the given RNG stream. Of the limits that keep a case survivable for Raft (see
`simulated.budget`), this module enforces only two. Data is damaged only on the nodes in `Population.fragile`.
An initial member is removed only if it is in `Population.may_leave`.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, TypeVar

from seatrial.env import Rng
from seatrial.server.transport.filters.registry import RULES
from seatrial.sim.case import FaultSpec, Level
from seatrial.sim.faults import KINDS

T = TypeVar("T")
Link = tuple[int, int]
PLAIN_RULES: Final = ("drop-", "lose-", "delay-", "reorder-", "hold-", "duplicate-", "replay-")
BURST_US_MIN: Final = 500
LASTING_MAX_US: Final = 5_000_000
FAIR_RULES: Final = tuple(name for name, rule in RULES.items() if rule.fair)
# The filter rules that involve several message kinds. There are few of them, so they are chosen more often.
SCENES: Final = tuple(name for name in FAIR_RULES if not name.startswith(PLAIN_RULES))
# A full-level run has few elections and snapshots, and sends heartbeats at most every 30 ms. A short-lived filter for a
# rare message would almost never see one. At that level, filters therefore last longer, and more of them cover all
# links or frequent messages.
STEADY_KINDS: Final = ("messages", "appends", "append-answers", "heartbeats", "heartbeat-answers")
STEADY_RULES: Final = tuple(action + kind for action in PLAIN_RULES for kind in STEADY_KINDS)
FULL_FILTER_US_MIN: Final = 500_000
SPREAD: Final = 6.0  # a duration is up to this factor shorter or longer than the median


@dataclass(frozen=True, slots=True, kw_only=True)
class Population:
    """The nodes that faults can target.

    `first` holds the initial members. Only the `fragile` nodes may have their data damaged, and the only initial
    members that may be removed are those in `may_leave`.
    """

    first: tuple[int, ...]
    spares: tuple[int, ...]
    fragile: tuple[int, ...]
    may_leave: tuple[int, ...]

    @property
    def everyone(self) -> tuple[int, ...]:
        return self.first + self.spares


def log_uniform(rng: Rng, low: float, high: float) -> float:
    """Return a value between `low` and `high`, with every order of magnitude equally likely."""
    return low * math.exp(rng.random() * math.log(high / low))


def draw_fault(
    rng: Rng,
    level: Level,
    population: Population,
    *,
    weights: Mapping[str, float],
    duration_us: int,
    lasting_us: float,
    bursts_us: Sequence[int] = (),
) -> FaultSpec | None:
    """Generate a fault whose kind is chosen by weight. Return None if it has no possible target.

    `lasting_us` is roughly the median duration. The fault starts shortly after one of `bursts_us`, or at any time if
    that is empty.
    """
    name = weighted(rng, weights)
    kind = KINDS[name]
    at_us = _when(rng, duration_us, lasting_us, bursts_us)
    lasting = log_uniform(rng, lasting_us / SPREAD, lasting_us * SPREAD) if kind.lasting else 0
    mode = _mode(rng, name, population)
    links: tuple[Link, ...] = ()
    nodes: tuple[int, ...] = ()
    if kind.scope == "links":
        links = _CUTS[mode](rng, population.everyone) if name == "cut" else _some_links(rng, population.everyone)
    else:
        nodes = _nodes(rng, name, mode, population)
    if name == "filter" and level == "full":
        mode = rng.choice(STEADY_RULES) if mode not in SCENES and rng.chance(0.5) else mode
        links = all_links(population.everyone) if rng.chance(0.5) else links
        lasting = max(lasting, log_uniform(rng, FULL_FILTER_US_MIN, LASTING_MAX_US))
    if not links and not nodes:
        return None
    return FaultSpec(
        at_us=at_us,
        kind=name,
        duration_us=min(LASTING_MAX_US, int(lasting)),
        nodes=nodes,
        links=links,
        value=_value(rng, name, mode),
        mode=mode,
    )


def _when(rng: Rng, duration_us: int, lasting_us: float, bursts_us: Sequence[int]) -> int:
    at_us = int(rng.random() * duration_us)
    if not bursts_us:
        return at_us
    return min(duration_us - 1, rng.choice(bursts_us) + int(log_uniform(rng, BURST_US_MIN, BURST_US_MIN + lasting_us)))


def weighted(rng: Rng, weights: Mapping[T, float]) -> T:
    """Choose a key with probability proportional to its weight."""
    left = rng.random() * sum(weights.values())
    for name, weight in weights.items():
        left -= weight
        if left < 0:
            return name
    return next(iter(weights))


def _mode(rng: Rng, name: str, population: Population) -> str:
    modes = KINDS[name].modes
    if name == "filter":
        return rng.choice(SCENES if rng.chance(0.4) else FAIR_RULES)
    if name == "cut":
        possible = [mode for mode, least in CUT_NODES_MIN.items() if len(population.everyone) >= least]
        return rng.choice(possible)
    return rng.choice(modes) if modes else ""


# links


def both_ways(pairs: Sequence[Link]) -> tuple[Link, ...]:
    """Return the sorted, unique directed links of these pairs in both directions."""
    return tuple(sorted({link for one, other in pairs for link in ((one, other), (other, one))}))


def all_links(nodes: Sequence[int]) -> tuple[Link, ...]:
    return tuple((one, other) for one in nodes for other in nodes if one != other)


def _shuffled(rng: Rng, nodes: Sequence[int]) -> list[int]:
    shuffled = list(nodes)
    rng.shuffle(shuffled)
    return shuffled


def _groups(rng: Rng, nodes: Sequence[int]) -> tuple[Link, ...]:
    """Partition the nodes into two or three groups."""
    shuffled = _shuffled(rng, nodes)
    count = 3 if len(nodes) >= 3 and rng.chance(0.2) else 2
    ends = sorted(rng.sample(range(1, len(nodes)), count - 1))
    group = {node: sum(place >= end for end in ends) for place, node in enumerate(shuffled)}
    return tuple(link for link in all_links(nodes) if group[link[0]] != group[link[1]])


def _isolate(rng: Rng, nodes: Sequence[int]) -> tuple[Link, ...]:
    alone = rng.choice(nodes)
    return tuple(link for link in all_links(nodes) if alone in link)


def _one_way(rng: Rng, nodes: Sequence[int]) -> tuple[Link, ...]:
    """Cut either the outgoing or the incoming links of a group of nodes."""
    group = frozenset(rng.sample(nodes, rng.integer(1, max(1, len(nodes) // 2))))
    mute = rng.chance(0.5)
    return tuple((one, other) for one, other in all_links(nodes) if (one in group, other in group) == (mute, not mute))


def _bridge(rng: Rng, nodes: Sequence[int]) -> tuple[Link, ...]:
    """Split the nodes into two halves that are connected only through one node."""
    _, *rest = _shuffled(rng, nodes)
    half = len(rest) // 2
    return both_ways([(one, other) for one in rest[:half] for other in rest[half:]])


def _majorities_ring(rng: Rng, nodes: Sequence[int]) -> tuple[Link, ...]:
    """Cut links as in Jepsen's majorities ring, where each node sees a different majority of its neighbours."""
    ring = _shuffled(rng, nodes)
    count = len(ring)
    near = (count // 2 + 1) // 2  # the neighbours on each side that give a node a majority
    steps = range(near + 1, count - near)
    return both_ways([(ring[place], ring[(place + step) % count]) for place in range(count) for step in steps])


def _link(rng: Rng, nodes: Sequence[int]) -> tuple[Link, ...]:
    one, other = rng.sample(nodes, 2)
    return ((one, other),) if rng.chance(0.5) else both_ways([(one, other)])


CUT_NODES_MIN: Final = {"partition": 2, "isolate": 2, "one-way": 2, "bridge": 3, "majorities-ring": 4, "link": 2}
_CUTS: Final[Mapping[str, Callable[[Rng, Sequence[int]], tuple[Link, ...]]]] = {
    "partition": _groups,
    "isolate": _isolate,
    "one-way": _one_way,
    "bridge": _bridge,
    "majorities-ring": _majorities_ring,
    "link": _link,
}


def _some_links(rng: Rng, nodes: Sequence[int]) -> tuple[Link, ...]:
    """Choose the links for a network fault such as delay or loss.

    The choices are one link, both links between two nodes, all links of one node, one direction of the links of a group
    of nodes, or all links.
    """
    shape = rng.choice(("link", "link", "isolate", "one-way", "all"))
    return all_links(nodes) if shape == "all" else _CUTS[shape](rng, nodes)


# nodes


def _nodes(rng: Rng, name: str, mode: str, population: Population) -> tuple[int, ...]:
    everyone = population.everyone
    if name == "membership":
        return _members(rng, mode, population)
    if KINDS[name].damaging:
        return (rng.choice(population.fragile),) if population.fragile else ()
    if name == "swizzle-clog":
        return tuple(_shuffled(rng, everyone)[: rng.integer(1, len(everyone))])
    one_only = ("crash-at", "transfer", "campaign", "snapshot", "io-error")
    if name in one_only or rng.chance(0.75):
        return (rng.choice(everyone),)
    if rng.chance(0.25):
        return everyone
    return tuple(sorted(rng.sample(everyone, rng.integer(1, len(everyone)))))


def _members(rng: Rng, mode: str, population: Population) -> tuple[int, ...]:
    """Choose the nodes of a membership change: one node, or (leaving, joining) if the change swaps two."""
    may_come = population.spares if population.spares and rng.chance(0.8) else population.everyone
    comes = rng.choice(may_come)
    if mode in ("add-learner", "add-voter", "promote"):
        return (comes,)
    may_leave = tuple(node for node in population.may_leave + population.spares if mode == "remove" or node != comes)
    if not may_leave:
        return ()
    leaves = rng.choice(may_leave)
    return (leaves,) if mode == "remove" else (leaves, comes)


# values


def _signed(rng: Rng, number: float) -> float:
    return number if rng.chance(0.5) else -number


def _probability(rng: Rng) -> float:
    return round(log_uniform(rng, 0.01, 0.9), 3)


def _place(rng: Rng) -> float:
    """Choose a position in a file as a fraction from 0 (the start) to 1 (the end). Half are exactly 0 or 1."""
    return round(rng.random(), 3) if rng.chance(0.5) else float(rng.choice((0, 1)))


_VALUES: Final[Mapping[str, Callable[[Rng], float]]] = {
    "delay": lambda rng: round(log_uniform(rng, 1_000, 300_000)),
    "loss": _probability,
    "duplicate": _probability,
    "reorder": lambda rng: round(log_uniform(rng, 1_000, 100_000)),
    "bandwidth": lambda rng: round(log_uniform(rng, 2_000, 1_000_000)),
    "split": lambda rng: 1 if rng.chance(0.3) else round(log_uniform(rng, 1, 500)),
    "crash-at": lambda rng: round(log_uniform(rng, 5_000, 1_000_000)),
    "slow-sync": lambda rng: round(log_uniform(rng, 1_000, 300_000)),
    "bit-rot": _place,
    "misdirected-write": _place,
    "truncate-file": _place,
    "clock-drift": lambda rng: _signed(rng, round(log_uniform(rng, 10, 100_000))),
    "clock-jump": lambda rng: _signed(rng, round(log_uniform(rng, 1_000, 86_400_000_000))),
}


def _value(rng: Rng, name: str, mode: str) -> float:
    if name == "filter":
        return round(RULES[mode].draw(rng), 3)
    return _VALUES[name](rng) if name in _VALUES else 0
