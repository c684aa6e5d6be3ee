"""Files that are damaged while their node is down: found by the node, or not; and it runs again in any case."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from seatrial.env import Rng
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.cluster.file_corruption import ConfigurationFiles, damaged
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.environments.spawn import spawn_cluster
from seatrial.harness.faults.base import Fault, injected
from seatrial.harness.faults.machine import BitFlip, Truncate

NOTEBOOK = Path(__file__).parent / "testdata" / "notebook.py"
CONTENT = b"written" + bytes(100)  # with room behind it


@pytest.mark.parametrize("cut", [False, True])
def test_what_is_written_is_damaged_and_can_be_repaired(cut: bool, tmp_path: Path) -> None:
    file, other = tmp_path / "a" / "log", tmp_path / "other"
    file.parent.mkdir()
    for path in (file, other):
        path.write_bytes(CONTENT)
    for seed in range(50):
        damage = damaged(tmp_path, "*/log", Rng(seed), cut=cut)
        found = file.read_bytes()
        if cut:
            assert len(found) < 7 and CONTENT.startswith(found)
        else:
            assert sum((a ^ b).bit_count() for a, b in zip(found, CONTENT, strict=True)) == 1
            assert found[7:] == bytes(100)
        assert damage.repair()
        assert file.read_bytes() == other.read_bytes() == CONTENT


def test_where_no_file_matches_that_is_told(tmp_path: Path) -> None:
    (tmp_path / "empty").touch()
    with pytest.raises(ClusterError, match="no file below"):
        damaged(tmp_path, "*", Rng(1), cut=False)


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(
    ("fault", "seed", "refused"), [(BitFlip(), 0, False), (BitFlip(), 11, True), (Truncate(files="no*"), 0, False)]
)
def test_a_node_that_refuses_its_damaged_file_is_given_it_back(fault: Fault, seed: int, refused: bool) -> None:
    async def run() -> None:
        async with spawn_cluster(ClusterSpec(system=f"{NOTEBOOK}:Careful", nodes=1, links=False)) as cluster:
            notes = cluster.data_directory(1) / "notes"
            notes.write_text("x=1\n" * 10)
            async with injected(fault, cluster, [1], Rng(seed)) as injection:
                assert cluster.node_state(1).state == "down"
            assert cluster.node_state(1).state == "running"
            assert injection.bit and injection.evidence["files_damaged"] == 1
            assert injection.evidence.get("damages_refused", 0) == refused == (notes.read_text() == "x=1\n" * 10)
            assert cluster.crashes() == []

    asyncio.run(run())


def test_configuration_is_never_damaged(tmp_path: Path) -> None:
    configuration = ConfigurationFiles()
    with configuration.recording(tmp_path):
        (tmp_path / "settings").write_text("port 7000\n")
        (tmp_path / "formatted").write_bytes(CONTENT)
    (tmp_path / "generated.conf").write_text("port 7000\n")
    chosen = {damaged(tmp_path, "*", Rng(seed), cut=False, spared=configuration.paths).file.name for seed in range(20)}
    assert chosen == {"formatted"}


def test_a_file_is_chosen_in_proportion_to_its_written_size(tmp_path: Path) -> None:
    (tmp_path / "log").write_bytes(b"x" * 9000)
    (tmp_path / "vote").write_bytes(b"x" * 1000 + bytes(100_000))
    chosen = [damaged(tmp_path, "*", Rng(seed), cut=False).file.name for seed in range(100)]
    assert 2 <= chosen.count("vote") <= 20
