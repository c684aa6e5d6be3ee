"""A check is made only if its assumption is declared or observed, and is otherwise reported as not tested."""

from dataclasses import dataclass

import pytest

from seatrial.assumptions import Assumption, Check, how_to_set
from seatrial.checkers.base import Anomaly, Evidence, Validity
from seatrial.checkers.findings import Findings
from seatrial.harness.trial.judge.checking import Checks, judge
from seatrial.harness.trial.judge.run_record import RunRecord
from seatrial.history import History


@dataclass
class Reports:
    """A checker that reports the anomalies `found`, and has one check."""

    found: list[str]
    its_check: Check | None
    name = "reports"

    def checks(self, evidence):
        return [self.its_check] if self.its_check else []

    def check(self, evidence):
        return Findings(self.name, [Anomaly(name=name, message=f"saw {name}") for name in self.found]).verdict({})


def result_of(found, anomalies, **known):
    assumption = Assumption(statement="it has a quorum", otherwise="it may have none", advice="set quorum", **known)
    checker = Reports(found, Check("service", assumption, anomalies))
    return judge(RunRecord(Evidence(history=History())), Checks(cluster=[checker]))


@pytest.mark.parametrize("anomalies", [(), ("outage",)])
@pytest.mark.parametrize("observed", [True, False])
@pytest.mark.parametrize("declared", [True, False, None])
def test_a_declaration_decides_and_otherwise_the_observation(declared, observed, anomalies):
    result = result_of(["outage"], anomalies, declared=declared, observed=lambda: observed)
    is_made = observed if declared is None else declared
    assert [signature.anomaly for signature in result.problems] == ["outage"] * is_made
    omissions = [omission.text for omission in result.not_tested]
    assert omissions == ([] if is_made else ["not tested: service, because it may have none (set quorum)"])


def test_a_skipped_check_leaves_a_note_and_hides_no_other_anomaly():
    (verdict,) = result_of(["outage", "lost-write"], ["outage"]).verdicts
    assert (verdict.validity, [anomaly.name for anomaly in verdict.anomalies]) == (Validity.INVALID, ["lost-write"])
    assert verdict.stats["anomalies"] == {"lost-write": 1}
    assert verdict.stats["notes"] == ["saw outage; not tested: service, because it may have none (set quorum)"]


def test_a_checker_of_the_cluster_needs_an_assumption():
    with pytest.raises(TypeError, match="the checker reports must return its checks"):
        Checks(cluster=[Reports([], None)])


def test_a_finding_names_the_key_that_disables_its_check():
    assumption = Assumption(statement="it has a quorum", otherwise="it has none", declared=True)
    check = Check("service", assumption, ["outage"], switch=how_to_set("quorum", "[2, 3]"))
    result = judge(RunRecord(Evidence(history=History())), Checks(cluster=[Reports(["outage", "lost-write"], check)]))
    assert {problem.message for problem in result.problems.values()} == {
        "saw outage (if this is intended, set quorum = [2, 3], or pass --option 'quorum=[2, 3]')",
        "saw lost-write",
    }
