"""The files of a search are complete while it runs."""

import io

from tests.harness.search.simulated import SimulatedPool, loses_after_kill, search_in

from seatrial.harness.search.record.directory import Listing


def test_a_finding_is_in_both_directories_before_it_is_announced(tmp_path):
    seen = []

    class Log(io.StringIO):
        def write(self, text):
            if text.startswith("found lost-write with"):
                seen.append(Listing.of(tmp_path / "next").reported[0].anomaly)
                seen.append(any("lost-write" in path.read_text() for path in tmp_path.glob("first/journals/*")))

    search_in(tmp_path / "first", SimulatedPool(), runs=1)
    search_in(tmp_path / "next", SimulatedPool(loses_after_kill), runs=1, resume=tmp_path / "first", log=Log())
    assert seen == ["lost-write", True]
