"""The commands that take a run find it in the directory of a search."""

import json

import pytest

from seatrial.checkers.problems import Signature
from seatrial.harness.search.record.directory import only_run_in
from seatrial.harness.trial.settings.model import BadTrial


def searched(root, *runs):
    findings = [{"anomaly": "lost", "title": f"bug {run}", "run_directory": f"elsewhere/{run}"} for run in runs]
    (root / "search.json").write_text(json.dumps({"findings": findings}))
    for run in runs:
        (root / run).mkdir(parents=True)
    return root


def test_the_only_finding_is_opened_even_after_a_move(tmp_path):
    assert only_run_in(tmp_path, "debug") is None
    assert only_run_in(searched(tmp_path, "retry-2/seed-1"), "debug").root == tmp_path / "retry-2/seed-1"


@pytest.mark.parametrize(
    ("runs", "message"),
    [((), "has no finding"), (("seed-1", "seed-2"), r"seatrial debug \S+/seed-1  # bug seed-1\n.*/seed-2  # bug")],
)
def test_several_findings_are_listed(runs, message, tmp_path):
    with pytest.raises(BadTrial, match=message):
        only_run_in(searched(tmp_path, *runs), "debug")


LOST, STALE = Signature("lost-write"), Signature("nonlinearizable")
HANG, OTHER_HANG = (Signature("no-recovery", place=place) for place in ("apply", "send"))
CRASH, OTHER_CRASH = (Signature("process-crashed", place=place) for place in ("apply", "send"))
