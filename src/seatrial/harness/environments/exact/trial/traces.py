"""Ranks the functions that one node ran shortly before it went wrong, by how unusual their branches were."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from seatrial.harness.environments.exact.coverage import Block
from seatrial.harness.environments.exact.trial.holds import Place, Places

Visit = tuple[int, Block]


@dataclass(frozen=True, slots=True)
class Trace:
    """The blocks of its own code that a node ran in each millisecond."""

    visits: Sequence[Visit]
    places: Places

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
