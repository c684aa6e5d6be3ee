"""`--coverage` and `--lcov` without a program to examine. The engine's tests compare the lines with gcov's."""

import platform

import pytest

from seatrial.engine.coverage import Coverage, ProgramCoverage
from seatrial.harness.trial.runners.coverage_command import (
    coverage_command,
    coverage_field,
    require_coverage,
    write_lcov,
)
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.table import BadTrial


def test_a_directory_without_coverage_is_rejected(tmp_path):
    with pytest.raises(BadTrial, match=r"has no coverage\.json"):
        coverage_command(tmp_path, None)


def test_a_file_that_could_not_be_written_is_refused_before_the_run(tmp_path):
    require_coverage(tmp_path / "lcov.info", "exact")
    with pytest.raises(BadTrial, match="requires --env exact"):
        require_coverage(tmp_path / "lcov.info", "local")
    with pytest.raises(BadTrial, match="there is no directory"):
        require_coverage(tmp_path / "missing" / "lcov.info", "exact")


def test_damaged_coverage_is_reported_and_does_not_fail_the_run_that_has_ended(tmp_path, capsys):
    (tmp_path / "coverage.json").write_text("{")
    assert write_lcov(tmp_path, tmp_path / "lcov.info") is None
    printed = capsys.readouterr()
    assert not printed.out and "lcov.info was not written: cannot read" in printed.err


@pytest.mark.skipif(platform.machine() != "x86_64", reason="coverage needs x86-64")
@pytest.mark.parametrize(("system", "is_reported"), [("store.toml", True), ("etcd", False)])
def test_code_that_was_not_counted_is_named_but_only_for_a_program_of_the_user(system, is_reported, tmp_path):
    gone = ProgramCoverage(hash="a", path=str(tmp_path / "gone"), blocks=1, reached={0: 0})
    Coverage(programs=[gone], interpreters=["Python"]).save(tmp_path)
    field = coverage_field(tmp_path, Trial(system=system), None, code_bytes_max=100)
    skipped = field.get("source_coverage", {}).get("skipped", ())
    assert [text.partition(":")[0] for text in skipped] == [gone.path, "the code in Python"] * is_reported
