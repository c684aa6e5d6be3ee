"""Ranks the functions that one node ran shortly before it went wrong, by how unusual their branches were."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from seatrial.harness.environments.exact.coverage import Block
from seatrial.harness.environments.exact.trial.holds import Place, Places

BEFORE_RESPONSE_NS: Final = 3_000_000  # A sync may come between the code that decides and the response.

Visit = tuple[int, Block]


@dataclass(frozen=True, slots=True)
class Trace:
    """The blocks of its own code that a node ran in each millisecond."""

    visits: Sequence[Visit]
    places: Places

    def deciding(self) -> list[Place]:
        """Return the functions that may have decided on a response at the end of the trace, the likeliest first."""
        if not self.visits:
            return []
        counts = Counter(block for _, block in self.visits)
        last_ns, _ = self.visits[-1]
        calls = {function: counts[blocks[-1]] for function, blocks in self._by_function(counts, counts).items()}
        busiest = max(calls.values())
        by_branches: dict[Place, float] = {}
        by_calls: dict[Place, float] = {}
        for function, blocks in self._by_function(self._since(last_ns - BEFORE_RESPONSE_NS), counts).items():
            usual = calls[function]
            if surprises := [math.log(usual / counts[block]) for block in blocks if counts[block] < usual]:
                # An event loop has many branches that decide nothing. Each of the two scores discounts them.
                by_branches[self.places[blocks[0]]] = sum(surprises) / math.sqrt(len(surprises))
                by_calls[self.places[blocks[0]]] = sum(surprises) * math.log(busiest / usual)
        in_turn = zip(_highest_first(by_branches), _highest_first(by_calls), strict=True)
        return list(dict.fromkeys(place for pair in in_turn for place in pair))

    def seldom_run(self, since_ns: int) -> list[Place]:
        """Return the functions that have run since a time, those with the most rare blocks first."""
        counts = Counter(block for _, block in self.visits)
        most = max(counts.values(), default=0)
        rare = [block for block in self._since(since_ns) if counts[block] < most]
        surprises = {
            self.places[blocks[0]]: sum(math.log(most / counts[block]) for block in blocks)
            for blocks in self._by_function(rare, counts).values()
        }
        return _highest_first(surprises)

    def _since(self, since_ns: int) -> list[Block]:
        return list(dict.fromkeys(block for time_ns, block in self.visits if time_ns >= since_ns))

    def _by_function(self, blocks: Iterable[Block], counts: Counter[Block]) -> dict[str, list[Block]]:
        """Return the blocks of each function, the rarest first."""
        by_function = defaultdict(list)
        for block in sorted(blocks, key=counts.__getitem__):
            by_function[self.places[block].function].append(block)
        return by_function


def _highest_first(scores: Mapping[Place, float]) -> list[Place]:
    return sorted(scores, key=scores.__getitem__, reverse=True)
