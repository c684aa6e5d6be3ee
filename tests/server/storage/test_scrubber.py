"""The scrubber finds what has rotted, tells it once, and accuses nothing that was only dropped meanwhile."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from seatrial import marks
from seatrial.env import RealFiles
from seatrial.server.raft.ids import GroupId, Index
from seatrial.server.storage.errors import DamagedLog
from seatrial.server.storage.scrubber import Scrubber

GROUP, OTHER = GroupId(7), GroupId(8)
LARGE = 20_000


class Bench:
    """Two groups of 20 large and small entries in segments of five, and a scrubber that does not rest."""

    def __init__(self, kit: Any, directory: Path) -> None:
        self.kit, self.directory = kit, directory
        self.storage = kit.storage(RealFiles(), str(directory), segment_bytes=60_000, cache_bytes=0)
        self.told: list[tuple[GroupId, Index]] = []
        self.scrubber = Scrubber(
            RealFiles(),
            self.storage.open_groups,
            lambda group, index, path: self.told.append((group, index)),
            first_s=0,
            round_s=0,
            bytes_a_second=1 << 40,
        )
        self.entries = [kit.entry(at, 1, bytes([64 + at]) * (LARGE if at % 2 else 20)) for at in range(1, 21)]

    async def fill(self) -> None:
        for number in (GROUP, OTHER):
            group = self.storage.open_group(number)
            for entry in self.entries:
                await self.kit.save(group, [entry])

    def rot(self, group: GroupId, index: int) -> None:
        """One bit, in the middle of the entry's data."""
        for path in (self.directory / "groups" / str(group)).glob("*.log"):
            content = bytearray(path.read_bytes())
            at = content.find(bytes([64 + index]) * 20)
            if at >= 0:
                with path.open("r+b") as file:
                    file.seek(at + 6)
                    file.write(bytes([content[at + 6] ^ 1]))
                return
        raise AssertionError(f"entry {index} is in no segment")

    async def rounds(self, count: int) -> None:
        until = self.scrubber.rounds + count
        while self.scrubber.rounds < until:
            await asyncio.sleep(0.002)


@pytest.fixture
def run(kit: Any, tmp_path: Path) -> Callable[[Any], None]:
    def start(scenario: Any) -> None:
        async def whole() -> None:
            bench = Bench(kit, tmp_path)
            await bench.fill()
            task = asyncio.ensure_future(bench.scrubber.run())
            try:
                await scenario(bench)
                assert not task.done()
            finally:
                task.cancel()
                bench.scrubber.close()
                bench.storage.close()

        kit.run(whole())

    return start


@pytest.mark.full
@pytest.mark.parametrize("index", [3, 4, 20])
def test_an_entry_that_has_rotted_is_told_once_and_read_from_then_on(run: Any, index: int) -> None:
    async def scenario(bench: Bench) -> None:
        await bench.rounds(2)
        assert not bench.told
        marks.taken()
        bench.rot(OTHER, index)
        await bench.rounds(3)
        assert bench.told == [(OTHER, index)]
        assert "the scrubber found a damaged entry" in marks.taken()
        group = bench.storage.open_group(OTHER)
        assert group.stored(Index(index), 50) is None
        with pytest.raises(DamagedLog):
            group.entries(Index(index), Index(index), 0)
        assert group.entries(Index(index - 1), Index(index - 1), 0) == [bench.entries[index - 2]]

    run(scenario)


@pytest.mark.full
def test_concurrent_drops_removals_and_writes_are_not_treated_as_damage(run: Any) -> None:
    async def scenario(bench: Bench) -> None:
        group = bench.storage.open_group(GROUP)
        for at in range(2, 21):
            if at < 15:
                await bench.kit.save_snapshot(group, bench.kit.snapshot(at))
                group.compact(Index(at + 1))
            again = [bench.kit.entry(number, at, bytes(LARGE)) for number in range(18, 23)]
            await bench.kit.save(group, again)
            await asyncio.sleep(0.003)
        removed = asyncio.get_running_loop().create_future()
        bench.storage.remove_group(OTHER, done=lambda: removed.set_result(None))
        await removed
        await bench.rounds(2)
        assert not bench.told

    run(scenario)
