"""Known bugs: each entry can be built, and one bug is found again. `benchmarks/known_bugs.py` finds them all."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from seatrial.cli.parser import run_arguments
from seatrial.cli.zoo.entry import KnownBug, entries
from seatrial.cli.zoo.page import Figures, write
from seatrial.harness.drivers.packages import installer
from seatrial.harness.drivers.packages.installer import CannotInstall, Packages, environment
from seatrial.harness.environments.local.linux.disk_faults import unavailable
from seatrial.harness.faults.plan import FaultPlan, parse_kinds
from seatrial.inputs.plugins import file_of

QUICKEST = "redis-everysec"


@pytest.mark.parametrize("entry", entries().values(), ids=lambda entry: entry.name)
def test_the_control_differs_from_the_trial_and_both_can_be_built(entry: KnownBug) -> None:
    (bug, packages), (control, others) = entry.trials().values()
    assert (bug, packages) != (control, others)
    for trial in (bug, control):
        parse_kinds(",".join(trial.faults))
        FaultPlan.from_data(trial.plan)
        files = [file_of(name) for name in (trial.system, trial.client or "")]
        assert all(file.is_file() for file in files if file)


def test_a_row_is_replaced_when_its_bug_is_measured_again(tmp_path: Path) -> None:
    page, both = tmp_path / "zoo.md", list(entries().values())[:2]
    figures = Figures(found=4, of=5, seconds=9, clean=5, of_controls=5)
    write(page, both, {both[0].name: figures, both[1].name: figures})
    page.write_text(before := page.read_text() + "\n## Found by exploration\n\nText.\n")
    write(page, both, {both[1].name: Figures(found=1, of=5, seconds=9, clean=5, of_controls=5)})
    assert page.read_text() == before[::-1].replace("4 of 5"[::-1], "1 of 5"[::-1], 1)[::-1]


@pytest.mark.slow
@pytest.mark.full
def test_a_package_that_does_not_exist_is_told_and_leaves_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    with pytest.raises(CannotInstall, match="pip install"):
        environment(Packages(pip=(str(tmp_path / "no-such-package"),)), print)
    assert list((tmp_path / "seatrial" / "zoo").iterdir()) == []


def test_an_unknown_bug_is_refused_with_those_that_there_are(capsys: pytest.CaptureFixture[str]) -> None:
    assert run_arguments(["zoo", "etdc-14370"]) == 64
    assert "did you mean 'etcd-14370'" in capsys.readouterr().err


def test_no_seeds_are_refused(capsys: pytest.CaptureFixture[str]) -> None:
    assert run_arguments(["zoo", "etcd-14370", "--seeds", "0"]) == 64
    assert "--seeds must be 1 or more" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.external
@pytest.mark.skipif(unavailable() is not None, reason=str(unavailable()))
def test_a_known_bug_is_found_again_and_its_control_is_clean(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    for _, packages in entries()[QUICKEST].trials().values():
        if reason := installer.unavailable(packages):
            pytest.skip(reason)
    monkeypatch.chdir(tmp_path)
    assert run_arguments(["zoo", QUICKEST, "--json"]) == 0
    told = json.loads(capsys.readouterr().out)
    assert told["found"] == 1 and told["clean"] == told["of_controls"] == 1
