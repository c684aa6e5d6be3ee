"""The part of a whole search that `--shard` or `--item` has selected."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from seatrial.harness.search.checklist.items import PlannedItem
from seatrial.harness.search.checklist.table import CHECKLIST, FIRST_TRIES, ItemName
from seatrial.harness.trial.settings.model import BadTrial
from seatrial.inputs.shards import Shard
from seatrial.inputs.suggestions import unknown_name_message


@dataclass(frozen=True, slots=True)
class Selection:
    """A shard, or the names of some items. Without either, it is the whole search."""

    shard: Shard | None = None
    items: Sequence[str] = ()

    @classmethod
    def of(cls, shard: str | None, items: Sequence[str]) -> Selection:
        """Parse the options. Raises BadTrial."""
        names = tuple(dict.fromkeys(name.strip() for text in items for name in text.split(",")))
        for name in names:
            if name not in CHECKLIST:
                raise BadTrial(unknown_name_message("item", name, map(str, CHECKLIST)))
        try:
            return cls(None if shard is None else Shard.parse(shard), names)
        except ValueError as error:
            raise BadTrial(str(error)) from error

    def part_of_trials(self, repeat: int | None) -> int | None:
        """Return the number of trials that a shard has of `--repeat`. Raises BadTrial."""
        if self.shard is None or repeat is None:
            return repeat
        if repeat < self.shard.count:
            raise BadTrial(f"--repeat {repeat} is too few trials for {self.shard.count} shards")
        return len(self.shard.part_of(range(repeat)))

    def items_of(self, planned: Sequence[PlannedItem], *, knows_leader: bool) -> list[PlannedItem]:
        """Return the selected items. Unless the search `knows_leader`, they need the first one to find it."""
        names = {*(self.items or (self.shard.part_of(FIRST_TRIES) if self.shard else FIRST_TRIES))}
        if names and not knows_leader:
            names.add(ItemName.REPLICATION)
        return [item for item in planned if item.name in names]

    def next_number(self, number: int, period: int = 1) -> int:
        """Return the first number of a random trial from this one on. A shard gets `period` consecutive ones."""
        if self.shard is None:
            return number
        return max(number, period * self.shard.first_from(number // period))


WHOLE_SEARCH: Final = Selection()
