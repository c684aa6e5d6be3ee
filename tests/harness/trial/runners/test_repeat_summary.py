"""The text, the JSON and the JUnit XML of `seatrial run --repeat`."""

from xml.etree import ElementTree

import pytest
from msgspec.structs import replace

from seatrial.checkers import assertions
from seatrial.harness.output.report.summary import AnomalySummary, CheckerSummary, RunSummary
from seatrial.harness.trial.runners.repeat_summary import RepeatedRuns

LOST = CheckerSummary(checker="kv", validity="INVALID", anomalies=(AnomalySummary(name="lost", message="a\n\x1b[2J"),))
VALID = RunSummary(validity="VALID", seed=1, run_directory="/nowhere/seed-1")
INVALID = RunSummary(validity="INVALID", seed=2, checkers=(LOST,), replay="seatrial run --seed 2")
NOT_RUN = replace(RunSummary.not_run("no leader"), seed=3)


@pytest.mark.parametrize(
    ("runs", "problem", "headline", "failures", "errors"),
    [
        ([VALID, VALID], "", "VALID  2 runs: 2 VALID", 0, 0),
        ([VALID, NOT_RUN], "", "UNKNOWN  2 runs: 1 UNKNOWN, 1 VALID", 0, 1),
        ([VALID, VALID], "interrupted", "UNKNOWN  2 runs: 2 VALID", 0, 1),
        ([NOT_RUN, INVALID], "interrupted", "INVALID  2 runs: 1 INVALID, 1 UNKNOWN", 1, 2),
        ([], "interrupted", "UNKNOWN  0 runs: none ended", 0, 1),
    ],
)
def test_the_worst_result_counts_in_every_format_and_an_early_end_is_no_pass(runs, problem, headline, failures, errors):
    outcome = RepeatedRuns(runs, problem)
    assert outcome.describe().splitlines()[0] == headline
    assert outcome.to_data()["validity"] == headline.split()[0]
    suite = ElementTree.fromstring(outcome.to_junit())
    assert (suite.get("failures"), suite.get("errors")) == (str(failures), str(errors))


def test_each_run_that_is_not_valid_has_one_line_and_only_a_report_that_exists_is_named(tmp_path):
    (tmp_path / "report.html").touch()
    runs = [
        VALID,
        replace(INVALID, run_directory=str(tmp_path)),
        replace(NOT_RUN, run_directory=str(tmp_path / "gone")),
    ]
    text = RepeatedRuns(runs).describe()
    assert "seed 1" not in text and "\x1b" not in text and text.count("  report  ") == 1
    assert "INVALID  seed 2  lost: a " in text and "  replay  seatrial run --seed 2" in text
    assert "UNKNOWN  seed 3  no leader" in text
    assert [run["report"] for run in RepeatedRuns(runs).to_data()["runs"]] == [None, f"{tmp_path}/report.html", None]


def test_an_assertion_is_not_reached_only_if_no_run_reached_it():
    def run(held, not_reached):
        stats = {"held": held, "failed": [], "excused": [], "not_reached": not_reached}
        return replace(VALID, checkers=(CheckerSummary(checker=assertions.NAME, validity="VALID", stats=stats),))

    outcome = RepeatedRuns([run(["a"], ["b", "c"]), run(["b"], ["a", "c"])])
    assert outcome.describe().endswith("assertions in all runs: 2 held, 1 not reached ('c')")
