"""A check is made only if its assumption is declared or observed, and is otherwise reported as not tested."""

from dataclasses import dataclass

import pytest

from seatrial.assumptions import Assumption, Check, Edition, given_by
from seatrial.checkers.base import Anomaly, Evidence, Validity
from seatrial.checkers.findings import Findings
from seatrial.harness.trial.judge.checking import Checks, judge
from seatrial.harness.trial.judge.run_record import Observations, RunRecord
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
    checker = Reports(found, Check("service", assumption, anomalies, edition=Edition.BASE))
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


def judged_in(edition, found, anomalies=("outage",), declared=True):
    assumption = Assumption(statement="it has a quorum", otherwise="it has none", declared=declared)
    check = Check("service", assumption, anomalies, edition=Edition.V0_7, switch="set quorum = false")
    record = RunRecord(Evidence(history=History()), observed=Observations(edition=edition))
    return judge(record, Checks(cluster=[Reports(found, check)]))


@pytest.mark.parametrize("declared", [True, False])
@pytest.mark.parametrize("is_named", [True, False])
def test_a_named_system_gets_no_advice_on_its_description(is_named, declared):
    assumption = Assumption(statement="a quorum", otherwise="it has none", advice="set quorum", declared=declared)
    check = Check("service", assumption, edition=Edition.BASE, switch="set quorum = false")
    record = RunRecord(Evidence(history=History()), observed=Observations(is_named=is_named))
    result = judge(record, Checks(cluster=[Reports(["outage"], check)]))
    (text,) = [*(one.message for one in result.problems.values()), *(one.text for one in result.not_tested)]
    assert ("set quorum" in text) is not is_named


@pytest.mark.parametrize("anomalies", [(), ("outage",)])
def test_a_check_of_a_later_edition_only_warns_and_names_the_line(anomalies):
    result = judged_in(Edition.BASE, ["outage", "outage"], anomalies)
    assert (result.validity, result.problems) == (Validity.VALID, {})
    (warning,) = result.warnings
    assert warning.message.startswith('saw outage; to fail on this, add edition = "0.9" to')


def test_a_warning_hides_no_other_anomaly():
    result = judged_in(Edition.BASE, ["outage", "lost-write"])
    assert [problem.message for problem in result.problems.values()] == ["saw lost-write"]


def test_under_its_edition_a_finding_names_the_key_that_disables_the_check():
    result = judged_in(Edition.V0_7, ["outage", "lost-write"])
    messages = {problem.message for problem in result.problems.values()}
    assert messages == {"saw outage (if this is intended, set quorum = false)", "saw lost-write"}
    assert not result.warnings


@pytest.mark.parametrize("edition", Edition)
def test_a_disabled_check_neither_fails_nor_warns(edition):
    result = judged_in(edition, ["outage"], declared=False)
    assert (result.validity, result.warnings) == (Validity.VALID, [])


def test_a_check_needs_an_edition_and_a_new_one_needs_a_switch():
    with pytest.raises(TypeError, match="edition"):
        Check("service", given_by("it serves"))
    with pytest.raises(TypeError, match="must name the key"):
        Check("service", given_by("it serves"), edition=Edition.V0_7)
