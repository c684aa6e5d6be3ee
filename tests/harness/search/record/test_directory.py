"""The commands that take a run find it in the directory of a search."""

import json

import pytest

from seatrial.checkers.problems import Signature
from seatrial.harness.search.record.directory import ListedFinding, Listing, only_run_in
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


def listed(signature):
    return (ListedFinding(signature.anomaly, "seed-1", place=signature.place),)


@pytest.mark.parametrize(
    ("fixed", "other", "is_excused"),
    [
        (LOST, STALE, False),
        (HANG, OTHER_HANG, False),
        (LOST, HANG, True),
        (CRASH, OTHER_CRASH, True),
        (CRASH, Signature("process-crashed"), False),
    ],
)
def test_a_fix_has_to_end_the_like_findings_and_those_of_its_own_run(fixed, other, is_excused):
    listing = Listing(findings=listed(fixed) + listed(other))
    assert listing.excused_beside(fixed, [fixed]) == ({other} if is_excused else set())
    assert not listing.excused_beside(fixed, [fixed, other])
    assert Listing(accepted=listed(fixed) + listed(other)).excused_beside(fixed, [fixed, other]) == {other}


@pytest.mark.parametrize(("after", "is_beside"), [(("isolate",), True), (("cut", "kill"), True), (("kill",), False)])
def test_a_finding_that_needs_the_faults_of_another_may_be_the_same_bug(after, is_beside):
    findings = (
        ListedFinding("lost-write", "seed-1", after=("cut",)),
        ListedFinding("unavailable", "seed-2", after=after),
    )
    assert (Signature("unavailable") in Listing(findings=findings).needing_faults_of(LOST, 3)) == is_beside
