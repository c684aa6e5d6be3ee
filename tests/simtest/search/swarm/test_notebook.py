"""A search of many nights: no seed twice, a file for each failure."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from seatrial.cli.parser import run_arguments
from seatrial.sim.case import Case, Violation
from seatrial.simtest.search.campaign import Draw, Failing, Report
from seatrial.simtest.search.checkpoint import Checkpoint

CORE = Draw(level="core")


def report(next_seed: int, *failing: int) -> Report:
    found = [
        Failing(
            seed=seed,
            violation=Violation(name="lost-write", message="w 1 is gone", at_us=5),
            digest="d",
            replay=CORE.command(seed),
        )
        for seed in failing
    ]
    return Report(level="core", first_seed=0, seeds=1 << 40, next_seed=next_seed, failing=found)


def test_the_next_search_goes_on_and_has_each_failure_as_a_case(tmp_path: Path) -> None:
    checkpoint = Checkpoint(tmp_path / "nightly", CORE)
    assert checkpoint.next_seed() == 0
    checkpoint.record(report(3, 7))
    checkpoint.record(report(9, 7, 8), last=True)
    assert [Case.load_file(Path(path)) for path in checkpoint.saved] == [CORE.case(7), CORE.case(8)]
    assert Checkpoint(tmp_path / "nightly", CORE).next_seed() == 9
    assert Checkpoint(tmp_path / "nightly", Draw(level="core", nodes=5)).next_seed() == 0, "other cases, other seeds"


def test_a_directory_with_another_file_of_that_name_is_refused(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "next-seeds.json").write_text("[1, 2]")
    assert run_arguments(["sim", "--level", "core", "--budget", "1s", "--save", str(tmp_path)]) == 64
    assert "next-seeds.json" in capsys.readouterr().err
    assert (tmp_path / "next-seeds.json").read_text() == "[1, 2]"


@pytest.mark.slow
@pytest.mark.full
def test_a_budget_ends_the_search_and_the_second_repeats_no_seed(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    told = []
    for _ in range(2):
        asked = ["--budget", "1s", "--save", str(tmp_path), "--json"]
        assert run_arguments(["sim", "--level", "core", "--duration", "500ms", *asked]) == 0
        told.append(json.loads(capsys.readouterr().out))
    first, second = told
    assert first["first_seed"] == 0 and first["done"] == first["seeds"] == first["next_seed"] > 0
    assert second["first_seed"] == first["next_seed"] and second["done"] > 0
