"""The record of an item's run keeps apart what the judge treats differently."""

import pytest
from msgspec import structs
from tests.harness.search.made_up import failure, finished, problem

from seatrial.checkers.problems import READ_NEEDS_WRITE, Doubt, DoubtKind
from seatrial.checkers.recovery_audit import ACKNOWLEDGED_BY
from seatrial.harness.output.report.summary import CheckerSummary, RunSummary
from seatrial.harness.search.checklist.item_runs import NO_RECORDS, ItemRun
from seatrial.harness.search.findings.examination import Examination
from seatrial.harness.trial.judge.conditions import NOTHING_ACKNOWLEDGED


def test_failures_documented_problems_and_warnings_stay_apart():
    run = finished(failure("isolate", name="stale-read"), documented="see the manual")
    summary = structs.replace(run.summary, edition_warnings=(problem(READ_NEEDS_WRITE), problem("majority-stalls")))
    of_item = ItemRun.of(summary, run.examination, nodes=3)
    kinds = (of_item.failures, of_item.documented, of_item.warnings)
    assert [[one.signature.anomaly for one in kind] for kind in kinds] == [
        ["stale-read"],
        ["lost"],
        ["majority-stalls"],
    ]
    assert (of_item.effects, of_item.evidence) == ({"partition"}, NO_RECORDS)


@pytest.mark.parametrize("writers", [[], [1]])
def test_a_write_of_the_audit_counts_as_accepted(writers):
    audit = CheckerSummary(checker="audit", validity="VALID", stats={ACKNOWLEDGED_BY: writers})
    summary = RunSummary(doubts=(Doubt(DoubtKind.CONDITION, "none", NOTHING_ACKNOWLEDGED),), checkers=(audit,))
    assert ItemRun.of(summary, Examination(), nodes=3).has_accepted_no_write == (not writers)
